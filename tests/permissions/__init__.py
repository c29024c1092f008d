"""Tests of users and their permissions in every protocol."""
