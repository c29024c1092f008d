"""Finds a Redis 8 for tests that compare with it: the first one in `LARDER_TEST_PEERS`, or `redis-server` itself."""

import functools
import os
import re
import shutil
import subprocess

import pytest


@functools.cache
def _find() -> str | None:
    for program in filter(shutil.which, [*os.environ.get("LARDER_TEST_PEERS", "").split(":"), "redis-server"]):
        banner = subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout
        found = re.match(r"Redis server v=(\d+)\.(\d+)", banner)
        if found and tuple(map(int, found.groups())) >= (8, 4):
            return program
    return None


def redis8() -> str:
    """Returns the path of Redis 8.4 or later. Skips the test if there is none."""
    return _find() or pytest.skip("LARDER_TEST_PEERS names no Redis 8.4 or later")
