"""Databases with shards of their own."""
