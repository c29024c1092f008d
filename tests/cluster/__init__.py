"""Tests of clusters and replication."""
