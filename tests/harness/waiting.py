"""Waiting for a condition. Tests never wait for a fixed time."""

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

WAIT_SECONDS = 60.0


def wait_until(
    condition: Callable[[], T | None],
    what: str = "",
    *,
    timeout: float = WAIT_SECONDS,
    ignore: type[Exception] | tuple[type[Exception], ...] = (),
) -> T:
    """Polls `condition` until it returns a true value, and returns that value.

    Exceptions of the types in `ignore` count as false. After `timeout` seconds the test fails with `what`.
    """
    __tracebackhide__ = True
    deadline, pause = time.monotonic() + timeout, 0.005
    while True:
        last: object
        try:
            if value := condition():
                return value
            last = value
        except ignore as error:
            last = error
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out after {timeout:g} s: {what or 'condition'} (last result: {last!r})")
        time.sleep(pause)
        pause = min(pause * 1.5, 0.1)
