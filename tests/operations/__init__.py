"""Tests of installation, backup, import, TLS and monitoring."""
