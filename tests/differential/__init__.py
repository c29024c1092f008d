"""Seeded programs that compare Larder with other servers, and the tests that run them."""
