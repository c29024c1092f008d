"""A search sees all of a transaction or none of it, even if it takes several attempts."""

import json
import random
import threading

import pytest

from tests.harness import Background, wait_until
from tests.search.client import aggregate, fill, pairs, run, search

BALANCE, MARKED_COUNT, WRITER_COUNT = 100, 20, 2
SCRIPT = "for _, command in ipairs(cjson.decode(ARGV[1])) do redis.call(unpack(command)) end return {}"


def write(server, number, document_count, stop, commits):
    """Keeps the number of documents, the sum of their balances, and the number of marked ones.

    Each writer has its own documents. It also aborts transactions that would break these invariants.
    """
    own = range(1 + number, document_count + 1, WRITER_COUNT)
    marked = [f"doc:{n}" for n in own if n <= MARKED_COUNT]
    plain = [f"doc:{n}" for n in own if n > MARKED_COUNT]
    with server.connect() as client:
        while not stop.is_set():
            source, target = random.randrange(len(marked)), random.randrange(len(plain))
            amount = random.randint(1, 50)
            renamed = f"doc:{number}:{commits[number]}"
            commands = [
                ("HINCRBY", marked[source], "balance", str(-amount)),
                ("HSET", marked[source], "state", "plain"),
                ("HINCRBY", plain[target], "balance", str(amount)),
                ("HSET", plain[target], "state", "marked"),
                ("RENAME", marked[source], renamed),
            ]
            aborted = [("MULTI",), ("ATOMIC",), *commands[:2], ("INCR", plain[target]), ("EXEC",)]
            assert "WRONGTYPE" in str(client.pipeline(aborted)[-1])
            if commits[number] % 2:
                reply = client.call("EVAL", SCRIPT, 0, json.dumps(commands))
            else:
                reply = client.pipeline([("MULTI",), ("ATOMIC",), *commands, ("EXEC",)])[-1]
            assert isinstance(reply, list), reply
            marked[source], plain[target] = plain[target], renamed
            commits[number] += 1


def check(client, document_count):
    steps = "GROUPBY 1 @state REDUCE COUNT 0 AS count REDUCE SUM 1 @balance AS sum TIMEOUT 0"
    groups = {row["state"]: row for row in aggregate(client, "*", steps)}
    counts = {state: int(row["count"]) for state, row in groups.items()}
    assert counts == {b"marked": MARKED_COUNT, b"plain": document_count - MARKED_COUNT}
    assert sum(int(row["sum"]) for row in groups.values()) == BALANCE * document_count

    total, *rows = search(client, "@state:{marked}", "RETURN 1 state LIMIT 0 100 TIMEOUT 0")
    assert (total, rows[1::2]) == (MARKED_COUNT, [[b"state", b"marked"]] * MARKED_COUNT)

    # The order comes from the index, and the values from the documents.
    total, *rows = search(client, "account", f"SORTBY balance RETURN 1 balance LIMIT 0 {document_count} TIMEOUT 0")
    balances = [int(balance) for _, balance in pairs(rows).values()]
    assert (total, len(balances), sum(balances)) == (document_count, document_count, BALANCE * document_count)
    assert balances == sorted(balances)

    # The writers keep changing the first page.
    total, *rows = search(client, "account", "SORTBY state RETURN 1 state LIMIT 0 30 TIMEOUT 0")
    states = [state for _, state in pairs(rows).values()]
    assert (total, states) == (document_count, [b"marked"] * MARKED_COUNT + [b"plain"] * (30 - MARKED_COUNT))


@pytest.mark.parametrize(
    ("document_count", "spills"),
    [
        (1000, False),
        pytest.param(30_000, False, marks=pytest.mark.long),
        pytest.param(3000, True, marks=pytest.mark.long),
    ],
)
def test_searches_see_the_invariants_of_concurrent_transactions(start_server, document_count, spills):
    server = start_server("--partitions 8", "--maxmemory 1" if spills else "")
    run(server, "FT.CREATE idx PREFIX 1 doc: SCHEMA balance NUMERIC state TAG text TEXT")
    state = f"n <= {MARKED_COUNT} and 'marked' or 'plain'"
    padding = f"string.rep('x', {1000 if spills else 0})"
    fill(server, document_count, f"'balance', {BALANCE}, 'state', {state}, 'text', 'account ' .. n, 'pad', {padding}")
    if spills:
        wait_until(lambda: int(server.info("everything")["spilled_values"]) > 1000, "the values spill")
    stop, commits = threading.Event(), [0] * WRITER_COUNT
    writers = [Background(write, server, number, document_count, stop, commits) for number in range(WRITER_COUNT)]
    try:
        with server.connect() as client:
            for _ in range(5):
                goal = sum(commits) + 5
                wait_until(lambda goal=goal: goal < sum(commits) or any(map(Background.done, writers)), "commits")
                check(client, document_count)
    finally:
        stop.set()
        for writer in writers:
            writer.result()
    assert min(commits) > 0


def test_another_connection_finds_every_acknowledged_write(shared, client):
    run(client, "FT.CREATE idx SCHEMA n NUMERIC")
    with shared.connect() as reader:
        for n in range(200):
            run(client, f"HSET doc:{n % 7} n {n}")
            assert search(reader, f"@n:[{n} +inf]", "NOCONTENT") == [1, b"doc:%d" % (n % 7)]
