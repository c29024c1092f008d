"""Functions shared by the tests of a standby, and of `restore-from`."""

import contextlib
import math
import random
import re
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from datetime import datetime
from pathlib import Path
from typing import Any, Self

from tests.harness import Background, Connection, Refused, Server, run_larder, wait_until

OFTEN = "--archive-interval 1"
# Larger than the blobs that are stored in the journal.
FILE_BYTES = 70_000
PACE_SECONDS = 0.05
COUNTERS = [f"counter-{number}" for number in range(8)]


def archiving(place: Path | str) -> list[object]:
    """Returns the flags of a primary that a standby can follow."""
    return [OFTEN, "--archive-format log --archive", place]


def new_standby(place: Path | str, *flags: object, of_cluster: bool = False, **options: Any) -> Server:
    """Returns a standby that is not started."""
    ports = ["cluster"] if of_cluster else []
    return Server(OFTEN, "--standby-of", place, *flags, http=True, admin=True, ports=ports, **options)


def now_ms(server: Server) -> int:
    seconds, microseconds = map(int, server.call("TIME"))
    return seconds * 1000 + microseconds // 1000


def wait_until_applied(standby: Server, time_ms: int) -> None:
    """Waits until the standby has all writes up to this time."""

    def has_applied() -> bool:
        assert standby.process and standby.process.poll() is None, "the standby has exited"
        fields = standby.info("replication")
        if int(fields["standby_time_ms"]) < time_ms:
            raise TimeoutError(fields)
        return True

    wait_until(has_applied, "the standby has caught up", ignore=(OSError, EOFError))


def catch_up(standby: Server, primary: Server) -> None:
    wait_until_applied(standby, now_ms(primary))


def site_tool(server: Server, *words: str) -> subprocess.CompletedProcess[str]:
    """Runs `larder promote` or `larder demote`."""
    env = {"LARDER_REQUIREPASS": server.password} if server.password else {}
    return run_larder(*words, "--host", server.host, "--port", server.port, env=env)


def promote(standby: Server, *flags: str) -> int:
    """Promotes a standby. Returns the time up to which it has all writes."""
    result = site_tool(standby, "promote", *flags)
    assert result.returncode == 0, result
    (printed,) = re.findall(r"up to (\S+)\.", result.stdout)
    return round(datetime.fromisoformat(printed).timestamp() * 1000)


def is_read_only(reply: object) -> bool:
    return isinstance(reply, Refused) and str(reply).startswith("READONLY")


def body_of(number: int) -> bytes:
    return random.Random(number).randbytes(FILE_BYTES)


class Orders:
    """Commits orders in a thread until the block ends. Each has a row, a job and a file, and raises all `COUNTERS`.

    It connects again if its connection ends. The first error reply ends the thread.
    """

    def __init__(self, server: Server | Callable[[], Server], db: int = 0) -> None:
        self._connect: Callable[[], Connection] = (
            server.connect if isinstance(server, Server) else lambda: server().connect()
        )
        self.db, self._is_over = db, threading.Event()
        # For each committed order, a time after its reply. It is infinite if there was none.
        self.times_ms: list[float] = []
        self.error: object = None

    def __enter__(self) -> Self:
        with self._connect() as client:
            assert not isinstance(client.call("BLOB", "CREATE", "orders"), Refused)
        self._thread = Background(self._write)
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.result()

    def commit(self, client: Connection, number: int) -> object:
        order: list[tuple[str | int | bytes, ...]] = [("SET", f"order:{number}", number), ("ADDJOB", "mail", number, 0)]
        order += [("BLOB", "PUT", "orders", number, body_of(number)), *(("INCR", key) for key in COUNTERS)]
        return client.pipeline([("SELECT", self.db), ("MULTI",), *order, ("EXEC",)])[-1]

    def _write(self) -> None:
        while not self._is_over.wait(PACE_SECONDS) and self.error is None:
            with contextlib.suppress(OSError, EOFError), self._connect() as client:
                self._write_with(client)

    def _write_with(self, client: Connection) -> None:
        stored = client.pipeline([("SELECT", self.db), ("GET", COUNTERS[0])])[-1]
        if isinstance(stored, Refused):
            return
        self.times_ms += [math.inf] * (int(stored or 0) - len(self.times_ms))
        while not self._is_over.wait(PACE_SECONDS):
            reply = self.commit(client, len(self.times_ms) + 1)
            if not isinstance(reply, list) or reply[-1] != len(self.times_ms) + 1:
                self.error = reply
                return
            # All servers have this machine's clock.
            self.times_ms.append(time.time() * 1000)

    def await_progress(self, count: int = 3) -> None:
        goal = len(self.times_ms) + count
        wait_until(lambda: goal <= len(self.times_ms) or self._thread.done(), "orders are committed")
        assert goal <= len(self.times_ms), self.error

    def check(self, server: Server, time_ms: float = sys.float_info.max) -> int:
        """Checks that `server` has whole orders, and all that were acknowledged up to `time_ms`. Returns their number."""
        with server.connect() as client:
            _, counters, job_count = client.pipeline([("SELECT", self.db), ("MGET", *COUNTERS), ("QLEN", "mail")])
            count = int(counters[0] or 0)
            assert len(set(counters)) == 1 and job_count == count, (counters, job_count)
            due = [number for number, acknowledged in enumerate(self.times_ms, 1) if acknowledged <= time_ms]
            assert max(due, default=0) <= count <= len(self.times_ms) + 1
            numbers = range(1, count + 2)
            assert client.pipeline([("GET", f"order:{n}") for n in numbers]) == [
                *(b"%d" % n for n in numbers[:-1]),
                None,
            ]
        with contextlib.closing(server.http()) as http:
            for number in numbers:
                response = http.request("GET", f"/v1/blobs/orders/{number}")
                assert response.body == body_of(number) if number <= count else response.status == 404, (
                    number,
                    response.status,
                    response.body[:200],
                )
        return count
