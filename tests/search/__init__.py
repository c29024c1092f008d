"""Search indexes and the FT.* commands."""
