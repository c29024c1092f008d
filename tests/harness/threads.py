"""Threads whose exceptions fail the test."""

import threading
from collections.abc import Callable
from concurrent.futures import FIRST_EXCEPTION, Future, wait
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class Background(Generic[T]):
    """Calls `function(*args)` in a thread. Always call `result`, which raises what the function raised.

    The thread is a daemon, so a function that never returns cannot keep a failed test run alive.
    """

    def __init__(self, function: Callable[..., T], *args: Any) -> None:
        self.future: Future[T] = Future()
        threading.Thread(target=self._run, args=(function, args), daemon=True).start()

    def _run(self, function: Callable[..., T], args: tuple[Any, ...]) -> None:
        try:
            self.future.set_result(function(*args))
        except BaseException as error:  # pytest's own failures are not subclasses of Exception.
            self.future.set_exception(error)

    def done(self) -> bool:
        """Returns whether the function has returned. If it has failed, raises its exception."""
        if not self.future.done():
            return False
        self.future.result()
        return True

    def result(self, timeout: float | None = None) -> T:
        """Waits for the function and returns its result, or raises its exception."""
        return self.future.result(timeout)


def run_threads(*functions: Callable[[], T]) -> list[T]:
    """Calls each function in its own thread and returns the results in order. Raises as soon as one fails."""
    threads = [Background(function) for function in functions]
    finished, _ = wait([thread.future for thread in threads], return_when=FIRST_EXCEPTION)
    for future in finished:
        future.result()
    return [thread.result() for thread in threads]
