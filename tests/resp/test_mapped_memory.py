"""Under `ulimit -d`, memory that is reserved or freed counts towards the limit. That must not stop the process."""

import contextlib
import os

import pytest

from tests.harness import Closed, Refused, wait_until
from tests.harness.confined import Mapped

pytestmark = [pytest.mark.long, pytest.mark.serial]

ADD_JOBS = "for i = 1, 5000 do redis.call('ADDJOB', KEYS[1], 'body', 0) end"


def test_a_large_pop_from_a_set_of_small_members_fits_or_changes_nothing(start_server):
    server, count = start_server(kind=Mapped), 700_000
    with server.connect() as client:
        for start in range(0, count, 10_000):
            members = (word for number in range(start, start + 10_000) for word in (number, f"m{number}"))
            assert client.call("ZADD", "k", *members) == 10_000
        reply = client.call("ZPOPMAX", "k", 200_000)
        popped_count = 0 if isinstance(reply, Refused) else len(reply) // 2
        assert popped_count == 200_000 or "OOM" in str(reply)
        assert client.call("ZCARD", "k") == count - popped_count


def test_a_scan_of_a_million_jobs_is_refused(start_server):
    server = start_server(kind=Mapped)
    with server.connect() as client:
        assert {client.call("EVAL", ADD_JOBS, 1, "k") for _ in range(200)} == {None}
        assert "OOM" in str(client.call("JSCAN", 0, "QUEUE", "k", "BUSYLOOP", "REPLY", "all"))
        assert len(client.call("JSCAN", 0, "QUEUE", "k", "COUNT", 1000, "REPLY", "all")[1]) == 1000


def test_a_transaction_beyond_the_output_limit_is_undone_if_a_write_does_not_fit(start_server):
    server = start_server("--client-output-buffer-limit 'normal 1mb 0 0'", kind=Mapped)
    with server.connect() as client:
        for _ in range(1200):
            assert not isinstance(client.call("APPEND", "source", os.urandom(100_000)), Refused)
        assert client.call("RPUSH", "list", *(os.urandom(1000) for _ in range(3000))) == 3000
        steps = [("LRANGE", "list", 0, -1), ("GETSET", "source", "new"), ("SET", "done", 1)]
        with contextlib.suppress(Closed):
            client.pipeline([("MULTI",), *steps, ("EXEC",)])
    assert (server.call("STRLEN", "source"), server.call("EXISTS", "done")) == (120_000_000, 0)


def test_memory_that_was_freed_serves_large_commands_again(start_server):
    server, piece = start_server(kind=Mapped, sync="os"), os.urandom(100_000)
    add_delayed = "for i = 1, 5000 do redis.call('ADDJOB', KEYS[1], 'body', 0, 'DELAY', 100000) end"
    with server.connect() as client:
        replies = (client.call("EVAL", add_delayed, 1, "k") for _ in range(1000))
        assert "OOM" in str(next(filter(None, replies), None))
        assert client.call("FLUSHALL") == b"OK"
        wait_until(lambda: client.call("SET", "string", "") == b"OK", "writes resume")
        for _ in range(600):
            assert not isinstance(client.call("APPEND", "string", piece), Refused)
        wait_until(lambda: client.call("GETDEL", "string") == piece * 600, "the reply fits", timeout=20)
