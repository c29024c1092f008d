"""Seeded programs that kill the server, and the tests that run them."""
