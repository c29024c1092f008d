"""The seed of the randomized tests. It is 1 in the merge check; the long suite draws one, and sets `LARDER_SEED`."""

import os

SEED = int(os.environ.get("LARDER_SEED") or "1")
