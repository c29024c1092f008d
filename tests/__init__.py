"""End-to-end tests of the server. Run them with `pytest`; see docs/testing.md."""
