"""An ordinary day of a cluster, as one program. `__main__.py` describes it."""
