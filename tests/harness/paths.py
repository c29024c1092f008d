"""Locations of the repository and of the program under test."""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# LARDER_BIN names the program. Without it, LARDER_BUILD selects the `release` (default) or `debug` build.
LARDER = Path(
    os.environ.get("LARDER_BIN") or ROOT / "target" / os.environ.get("LARDER_BUILD", "release") / "larder"
).absolute()
