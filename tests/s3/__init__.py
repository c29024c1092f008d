"""Tests of the S3 API."""
