"""Servers with a memory limit: `ulimit -d`, or a control group that they only see.

A real control group needs privileges. So the kernel does not enforce this one: use `enforced`, or compare `peak_bytes` with it.
"""

import contextlib
import shlex
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.harness.paths import LARDER
from tests.harness.server import Server, ServerDied
from tests.harness.threads import Background

HAS_NAMESPACES = subprocess.run(["unshare", "--map-root-user", "--mount", "true"], check=False).returncode == 0
WATCH_SECONDS = 0.01


def _confine(group_bytes: int) -> list[str]:
    """Returns the words that go before a command."""
    script = (
        "mount -t tmpfs none /sys/fs/cgroup && cd /sys/fs/cgroup && mkdir memory && "
        f'echo {group_bytes} | tee memory.max > memory/memory.limit_in_bytes && cd - > /dev/null && exec "$@"'
    )
    return ["unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh"]


def confined_program(directory: Path, group_bytes: int) -> Path:
    """Writes a program that runs a confined server. Use it for clusters: `start_cluster(program=…)`."""
    program = directory / "confined-larder"
    program.write_text(f'#!/bin/sh\nexec {shlex.join([*_confine(group_bytes), str(LARDER.resolve())])} "$@"\n')
    program.chmod(0o755)
    return program


def peak_bytes(server: Server) -> int:
    """Returns the most memory that the process has had, without its code, which the system can drop."""
    return server.rss_bytes("VmHWM") - server.rss_bytes("RssFile")


@contextlib.contextmanager
def enforced(server: Server, limit_bytes: int) -> Iterator[None]:
    """Kills a running server once it has exceeded a limit, as the kernel would, and then raises `ServerDied`.

    The kernel records the peak, so not even the shortest excess passes.
    """
    process, has_ended = server.process, threading.Event()
    assert process is not None, "the server is running"

    def watch() -> int:
        while True:
            is_last = has_ended.wait(WATCH_SECONDS)
            try:
                peak = peak_bytes(server)
            except (OSError, ServerDied, AssertionError):  # It has ended, or is being restarted.
                return 0
            if limit_bytes < peak:
                process.kill()
            if limit_bytes < peak or is_last:
                return peak

    watcher = Background(watch)
    try:
        yield
    finally:
        has_ended.set()
        if limit_bytes < (peak := watcher.result()):
            raise ServerDied(f"it was killed at {peak >> 20} MiB, with a limit of {limit_bytes >> 20} MiB")


class Mapped(Server):
    """A server under `ulimit -d`. Use `start_server(kind=Mapped, limit_bytes=…)`."""

    def __init__(self, *flags: object, limit_bytes: int = 256 << 20, **options: Any) -> None:
        super().__init__(*flags, **options)
        self.limit_bytes = limit_bytes

    def command(self) -> list[str]:
        return ["prlimit", f"--data={self.limit_bytes}", *super().command()]


class Confined(Server):
    """Use `start_server(kind=Confined, group_bytes=…)`."""

    def __init__(self, *flags: object, group_bytes: int, **options: Any) -> None:
        super().__init__(*flags, **options)
        self.group_bytes = group_bytes

    def command(self) -> list[str]:
        return [*_confine(self.group_bytes), *super().command()]

    def peak_bytes(self) -> int:
        return peak_bytes(self)


def memory_parts(server: Server) -> dict[str, dict[str, int]]:
    """Returns the parts of `INFO memory`, such as `{"clients": {"used": 1, "limit": 2, "refused": 0}}`."""
    prefix = "larder_memory_"
    return {
        name.removeprefix(prefix): {key: int(value) for key, value in (pair.split("=") for pair in text.split(","))}
        for name, text in server.info("memory").items()
        if name.startswith(prefix)
    }
