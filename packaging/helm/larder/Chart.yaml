apiVersion: v2
name: larder
description: A durable Redis-compatible database with queues and blobs
type: application
version: 0.5.0
appVersion: 0.5.0
