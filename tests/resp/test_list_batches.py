"""LMOVEM and BLMOVEM of Redis 8.10."""

import pytest

from tests.harness import Refused, encode, wait_until
from tests.resp.test_redis8_commands import SYNTAX, WRONGTYPE, check

# The arguments; from the source `abcd` and the target `xy`: the reply, the source and the target; the source as its own target.
MOVES = [
    ("LEFT RIGHT", "a", "bcd", "xya", "bcda"),
    ("LEFT LEFT COUNT 2 OBO", "ba", "cd", "baxy", "bacd"),
    ("LEFT LEFT COUNT 2 BULK", "ab", "cd", "abxy", "abcd"),
    ("LEFT RIGHT COUNT 2 OBO", "ab", "cd", "xyab", "cdab"),
    ("LEFT RIGHT EXACTLY 3 BULK", "abc", "d", "xyabc", "dabc"),
    ("RIGHT LEFT COUNT 2 OBO", "cd", "ab", "cdxy", "cdab"),
    ("RIGHT LEFT COUNT 9 BULK", "abcd", "", "abcdxy", "abcd"),
    ("RIGHT RIGHT COUNT 2 BULK", "cd", "ab", "xycd", "abcd"),
    ("RIGHT RIGHT COUNT 2 OBO", "dc", "ab", "xydc", "abdc"),
    ("right right exactly 4 obo", "dcba", "", "xydcba", "dcba"),
]


def letters(text):
    return [letter.encode() for letter in text]


def fill(source, target):
    return [("DEL", source), ("DEL", target), ("RPUSH", source, *"abcd"), ("RPUSH", target, *"xy")]


def wait_for_blocked(server, count):
    wait_until(lambda: server.info("clients")["blocked_clients"] == str(count), f"{count} clients are blocked")


def check_moves(call, source, target):
    for words, moved, left, arrived, _ in MOVES:
        for command in fill(source, target):
            call(*command)
        assert call("LMOVEM", source, target, *words.split()) == letters(moved), words
        assert [call("LRANGE", key, 0, -1) for key in (source, target)] == [letters(left), letters(arrived)], words
    assert call("LMOVEM", target, source, "LEFT", "LEFT", "EXACTLY", 7, "BULK") is None
    assert call("LMOVEM", source, target, "LEFT", "LEFT", "COUNT", 7, "BULK") is None
    call("SET", source, "text")
    assert call("LMOVEM", target, source, "LEFT", "LEFT", "COUNT", 2, "BULK") == WRONGTYPE
    assert call("LMOVEM", source, target, "LEFT", "LEFT") == WRONGTYPE
    assert call("LLEN", target) == 6


def check_blocking(server, source, target):
    """A client that needs three elements waits for them, and does not hold up one that takes any number."""
    with server.connect() as three, server.connect() as some:
        three.send(encode("BLMOVEM", source, target, "LEFT", "RIGHT", 0, "EXACTLY", 3, "BULK"))
        wait_for_blocked(server, 1)
        some.send(encode("BLMOVEM", source, target, "LEFT", "RIGHT", 0, "COUNT", 5, "BULK"))
        wait_for_blocked(server, 2)
        server.call("RPUSH", source, "a", "b")
        assert some.read() == letters("ab")
        server.call("RPUSH", source, "c", "e")
        assert some.call("BLMOVEM", source, target, "LEFT", "RIGHT", 0.05, "EXACTLY", 3, "OBO") is None
        server.call("LINSERT", source, "AFTER", "c", "d")
        assert three.read() == letters("cde")
    assert server.call("LRANGE", target, 0, -1) == letters("abcde")


def test_elements_arrive_in_the_requested_order(server):
    check_moves(server.call, "source", "target")


def test_a_list_that_is_its_own_target_keeps_its_expiry_time(server):
    for words, moved, *_, rotated in MOVES:
        with server.connect() as client:
            client.pipeline([*fill("list", "other"), ("EXPIRE", "list", 9000)])
            assert client.call("LMOVEM", "list", "list", *words.split()) == letters(moved), words
            assert client.call("LRANGE", "list", 0, -1) == letters(rotated), words
            assert client.call("TTL", "list") > 0


def test_blmovem_waits_for_enough_elements(server):
    check_blocking(server, "source", "target")


@pytest.mark.parametrize("start", ["LMOVEM a b LEFT LEFT", "BLMOVEM a b LEFT LEFT 0"])
def test_bad_options_are_refused(server, start):
    not_positive = Refused("ERR count should be greater than 0")
    check(
        server,
        *((f"{start} {words}", SYNTAX) for words in ("COUNT 2", "OBO", "COUNT 2 OBO x", "ALL 2 OBO", "COUNT 2 ANY")),
        *((f"{start} {words} BULK", not_positive) for words in ("COUNT 0", "EXACTLY -1", "COUNT x")),
    )


def test_a_move_publishes_one_push_and_one_pop(start_server):
    server = start_server("--notify-keyspace-events KA")
    with server.connect() as client, server.connect() as subscriber:
        client.pipeline(fill("a", "b"))
        subscriber.call("PSUBSCRIBE", "__keyspace@0__:*")
        client.call("LMOVEM", "a", "b", "LEFT", "RIGHT", "COUNT", 9, "OBO")
        events = [subscriber.read()[2:] for _ in range(3)]
    assert [(channel[-1:], name) for channel, name in events] == [(b"b", b"rpush"), (b"a", b"lpop"), (b"a", b"del")]
