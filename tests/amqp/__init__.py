"""Tests of AMQP 0-9-1."""
