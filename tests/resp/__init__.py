"""Tests of the Redis protocol and its clients."""
