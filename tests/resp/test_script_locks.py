"""Locks never make a script fail, and a script that can reach only its declared keys does not lock the others."""

import random
import threading

import pytest

from tests.harness import Server, encode, run_threads, wait_until

# Without ARGV[1], it uses only its declared key. The loop gives other clients time to lock the second key.
BODY = """
redis.call('INCR', KEYS[1])
if ARGV[1] then
  for _ = 1, 20000 do end
  redis.call('INCR', ARGV[1])
end
return 'done'
"""
LIBRARY = f"#!lua name=l\nredis.register_function('f', function(KEYS, ARGV) {BODY} end)"
SCRIPT_CLIENTS = 3


def run_rounds(server: Server, rounds: int, forget: list[object], run: list[object]) -> None:
    """Each client's undeclared key is in the partition of another client's declared key."""
    finished = [threading.Event() for _ in range(SCRIPT_CLIENTS)]

    def run_scripts(number: int) -> None:
        own, other = f"{{{number}}}own", f"{{{(number + 1) % SCRIPT_CLIENTS}}}other"
        try:
            with server.connect() as client:
                for _ in range(rounds):
                    assert client.pipeline([forget, [*run, 1, own], [*run, 1, own, other]])[1:] == [b"done", b"done"]
        finally:
            finished[number].set()

    def write_several_keys() -> None:
        mset = ["MSET", *(word for number in range(SCRIPT_CLIENTS) for word in (f"{{{number}}}mset", 1))]
        with server.connect() as client:
            while not all(event.is_set() for event in finished):
                assert client.pipeline([mset] * 20) == [b"OK"] * 20

    run_threads(write_several_keys, *(lambda number=number: run_scripts(number) for number in range(SCRIPT_CLIENTS)))
    for number in range(SCRIPT_CLIENTS):
        assert server.call("MGET", f"{{{number}}}own", f"{{{number}}}other") == [b"%d" % (2 * rounds), b"%d" % rounds]


@pytest.mark.long
@pytest.mark.parametrize("rounds", [300, pytest.param(20_000, marks=[pytest.mark.slow, pytest.mark.timeout(1800)])])
def test_a_script_that_writes_and_then_uses_an_undeclared_key_never_fails(start_server, rounds):
    run_rounds(start_server(env={"TOKIO_WORKER_THREADS": "4"}), rounds, ["SCRIPT", "FLUSH"], ["EVAL", BODY])


def test_a_function_that_writes_and_then_uses_an_undeclared_key_never_fails(start_server):
    server = start_server(env={"TOKIO_WORKER_THREADS": "4"})
    run_rounds(server, 300, ["FUNCTION", "LOAD", "REPLACE", LIBRARY], ["FCALL", "f"])


def test_scripts_that_lock_undeclared_keys_late_are_atomic_and_act_once(start_server):
    server = start_server(env={"TOKIO_WORKER_THREADS": "4"})
    accounts, rounds = [f"account:{number}" for number in range(4)], 200
    transfer = """
    redis.call('RPUSH', KEYS[1], 'x')
    redis.call('PUBLISH', 'transfers', 'x')
    redis.call('DECR', ARGV[1])
    for _ = 1, 2000 do end
    redis.call('INCR', ARGV[2])
    """
    total = "local sum = 0 for _, key in ipairs(ARGV) do sum = sum + (redis.call('GET', key) or 0) end return sum"

    dice, done, script_count = random.Random(1), [f"done:{number}" for number in range(SCRIPT_CLIENTS)], 0

    def run_scripts(own: str) -> None:
        reads = [["EVAL", total, 1, own, *accounts], ["MGET", *accounts]]
        commands = [
            one for _ in range(rounds) for one in (["EVAL", transfer, 1, own, *dice.sample(accounts, 2)], *reads)
        ]
        with server.connect() as client:
            replies = client.pipeline(commands)
        assert (replies[::3], replies[1::3]) == ([None] * rounds, [0] * rounds)
        assert all(sum(int(value or 0) for value in values) == 0 for values in replies[2::3])

    def second_attempt_count() -> int:
        calls = server.info("commandstats").get("cmdstat_rpush", "calls=0").split(",")[0]
        return int(calls.removeprefix("calls=")) - script_count

    with server.connect() as subscriber:
        subscriber.call("SUBSCRIBE", "transfers")
        while second_attempt_count() < 20:
            run_threads(*(lambda own=own: run_scripts(own) for own in done))
            script_count += SCRIPT_CLIENTS * rounds
            server.call("PUBLISH", "transfers", "end")
            assert len(list(iter(lambda: subscriber.read()[2], b"end"))) == SCRIPT_CLIENTS * rounds
    assert sum(server.call("LLEN", own) for own in done) == script_count


def test_a_script_with_only_declared_keys_leaves_other_partitions_free(start_server):
    server = start_server("--busy-reply-threshold 0", env={"TOKIO_WORKER_THREADS": "2"})
    sha = server.call("SCRIPT", "LOAD", "redis.call('GET', KEYS[1]) while true do end")
    with server.connect() as script, server.connect() as monitor, server.connect() as other:
        assert monitor.call("MONITOR") == b"OK"
        script.send(encode("EVALSHA", sha, 1, "held"))
        while not monitor.read().endswith(b'"GET" "held"'):
            pass
        assert other.call("SET", "free", 1) == b"OK"
        assert other.call("CONFIG", "SET", "busy-reply-threshold", 1) == b"OK"
        wait_until(lambda: other.call("SCRIPT", "KILL") == b"OK", "the script is killed")
        assert "Script killed" in str(script.read())
