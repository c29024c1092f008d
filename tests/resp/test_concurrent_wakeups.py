"""Blocked clients are served even if several connections change their key at the same time."""

import concurrent.futures

from tests.harness import wait_until
from tests.harness.resp import encode

CLIENTS, ELEMENTS = 4, 500


def test_concurrent_pushes_wake_blocked_clients(server):
    def push():
        connection = server.connect()
        for _ in range(ELEMENTS):
            connection.call("LPUSH", "key", "x")

    def pop():
        connection = server.connect()
        return all(connection.call("BRPOP", "key", 30) for _ in range(ELEMENTS))

    # A client that waits for another type keeps the key's list of waiters from being removed.
    bystander = server.connect()
    bystander.send(encode("BZPOPMIN", "key", 0))
    wait_until(lambda: b"blocked_clients:1" in server.call("INFO", "clients"))
    with concurrent.futures.ThreadPoolExecutor(2 * CLIENTS) as pool:
        consumers = [pool.submit(pop) for _ in range(CLIENTS)]
        for producer in [pool.submit(push) for _ in range(CLIENTS)]:
            producer.result()
        assert [consumer.result() for consumer in consumers] == [True] * CLIENTS
    # Another wakeup must work, too.
    assert server.call("ZADD", "key", 1, "member") == 1
    wait_until(lambda: server.call("EXISTS", "key") == 0, "the bystander is served", timeout=30)
