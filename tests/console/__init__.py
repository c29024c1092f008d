"""Tests of the web console in a browser."""
