"""Tests of REPLICAOF and `larder verify`."""
