"""After the reply to CLIENT KILL or CLIENT PAUSE, the clients concerned change no key, whichever worker serves them."""

import threading
from contextlib import suppress

import pytest

from tests.harness import wait_until
from tests.harness.resp import encode

WORKERS = "--io-threads 8"
WRITES = {
    "command": [("INCR", "n")],
    "transaction": [("MULTI",), ("INCR", "n"), ("EXEC",)],
    "script": [("EVAL", "return redis.call('INCR', KEYS[1])", 1, "n")],
}
# The command that blocks, the one that would serve it, and a command with the reply that shows that nothing was taken.
BLOCKED = {
    "list": (("BLPOP", "q", 0), ("RPUSH", "q", "job"), ("LLEN", "q"), 1),
    "sorted set": (("BZPOPMIN", "q", 0), ("ZADD", "q", 1, "job"), ("ZCARD", "q"), 1),
    "stream": (
        ("XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", "s", ">"),
        ("XADD", "s", "*", "f", "v"),
        ("XPENDING", "s", "g", "-", "+", 1),
        [],
    ),
    "queue": (("GETJOB", "FROM", "q"), ("ADDJOB", "q", "job", 0), ("QLEN", "q"), 1),
}


def await_blocked(admin, count):
    wait_until(lambda: b"blocked_clients:%d\r" % count in admin.call("INFO", "clients"), f"{count} clients are blocked")


@pytest.mark.parametrize("kind", BLOCKED)
def test_a_killed_client_that_was_blocked_takes_nothing(start_server, kind):
    blocks, serves, check, untaken = BLOCKED[kind]
    server = start_server(WORKERS)
    with server.connect() as admin, server.connect() as victim:
        admin.call("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
        victim_id = victim.call("CLIENT", "ID")
        victim.send(encode(*blocks))
        await_blocked(admin, 1)
        assert admin.pipeline([("MULTI",), ("CLIENT", "KILL", "ID", victim_id), serves, ("EXEC",)])[-1][0] == 1
        assert admin.call(*check) == untaken


def test_the_next_blocked_client_is_served_instead_of_a_killed_one(start_server):
    server = start_server(WORKERS)
    with server.connect() as admin, server.connect() as victim, server.connect() as other:
        victim_id = victim.call("CLIENT", "ID")
        for count, client in enumerate([victim, other], 1):
            client.send(encode("BLPOP", "q", 0))
            await_blocked(admin, count)
        assert admin.pipeline([("CLIENT", "KILL", "ID", victim_id), ("RPUSH", "q", "job")]) == [1, 1]
        assert other.read() == [b"q", b"job"]


def requests_of(kind, count):
    return b"".join(encode(*command) for command in WRITES[kind]) * count


@pytest.mark.parametrize("kind", WRITES)
def test_the_pipeline_of_a_killed_client_writes_no_more(start_server, kind):
    server = start_server(WORKERS)
    with server.connect() as admin:
        after_kill = None
        for _ in range(100):
            with server.connect() as victim:
                victim_id = victim.call("CLIENT", "ID")
                assert admin.call("GET", "n") == after_kill
                victim.send(requests_of(kind, 1000))
                _, after_kill = admin.pipeline([("CLIENT", "KILL", "ID", victim_id), ("GET", "n")])
                with suppress(ConnectionError):
                    while True:
                        victim.read()
        assert admin.call("GET", "n") == after_kill


@pytest.mark.parametrize("kind", WRITES)
def test_no_write_follows_the_reply_to_a_pause_and_each_runs_once(start_server, kind):
    server = start_server(WORKERS)
    batch, sent, stop = 500, [], threading.Event()

    def write():
        with server.connect() as client:
            while not stop.is_set():
                client.send(requests_of(kind, batch))
                replies = [client.read() for _ in range(batch * len(WRITES[kind]))]
                sent.append(sum(isinstance(reply, int | list) for reply in replies))

    writers = [threading.Thread(target=write) for _ in range(6)]
    with server.connect() as admin:
        for writer in writers:
            writer.start()
        try:
            for _ in range(100):
                _, first = admin.pipeline([("CLIENT", "PAUSE", 600_000, "WRITE"), ("GET", "n")])
                assert [admin.call("GET", "n") for _ in range(3)] == [first] * 3
                admin.call("CLIENT", "UNPAUSE")
        finally:
            stop.set()
            admin.call("CLIENT", "UNPAUSE")
            for writer in writers:
                writer.join()
        assert set(sent) == {batch}
        assert int(admin.call("GET", "n")) == sum(sent)
