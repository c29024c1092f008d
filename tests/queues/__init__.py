"""Tests of job queues, including gearman."""
