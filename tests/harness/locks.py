"""Locks between test processes that run in parallel."""

import contextlib
import fcntl
from collections.abc import Iterator

from tests.harness.paths import ROOT


@contextlib.contextmanager
def locked(name: str) -> Iterator[None]:
    """Holds the lock with this name, for example while packages are installed."""
    (ROOT / "target").mkdir(exist_ok=True)
    with open(ROOT / "target" / f"{name}.lock", "w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield
