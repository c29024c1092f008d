"""Redis 8 and Valkey, for tests that compare with them. `LARDER_TEST_PEERS` names the programs, separated by colons."""

import functools
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

PEERS = list(filter(None, os.environ.get("LARDER_TEST_PEERS", "").split(":")))
# The parameters of a test that runs with the system's Redis and with each peer.
PROGRAMS = [
    "redis-server",
    *(pytest.param(program, id=f"peer-{Path(program).name}") for program in PEERS),
    *([] if PEERS else [pytest.param(None, id="peers", marks=pytest.mark.skip("LARDER_TEST_PEERS is not set"))]),
]


@functools.cache
def _find() -> str | None:
    for program in filter(shutil.which, [*PEERS, "redis-server"]):
        banner = subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout
        found = re.match(r"Redis server v=(\d+)\.(\d+)", banner)
        if found and tuple(map(int, found.groups())) >= (8, 4):
            return program
    return None


def redis8() -> str:
    """Returns the path of Redis 8.4 or later. Skips the test if there is none."""
    return _find() or pytest.skip("LARDER_TEST_PEERS names no Redis 8.4 or later")


def valkey() -> str:
    """Returns the path of Valkey. Skips the test if there is none."""
    found = [program for program in PEERS if Path(program).name == "valkey-server"]
    return found[0] if found else pytest.skip("LARDER_TEST_PEERS names no Valkey")
