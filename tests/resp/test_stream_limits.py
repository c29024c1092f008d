"""MAXCOUNT and MAXSIZE of XREAD and XREADGROUP, as in Redis 8.10."""

import pytest

from tests.harness import Refused, encode
from tests.harness.resp import Map
from tests.resp.test_list_batches import wait_for_blocked
from tests.resp.test_redis8_commands import check

KEYS = [b"a", b"b", b"c"]
GROUP = ("XREADGROUP", "GROUP", "MAXCOUNT", "1")
# The options, and how many entries they take from three streams with four entries. An entry takes about 1,030 bytes.
READS = [
    ("MAXCOUNT 3", [3]),
    ("MAXCOUNT 4", [4]),
    ("MAXCOUNT 7", [4, 3]),
    ("MAXCOUNT 99", [4, 4, 4]),
    ("COUNT 2 MAXCOUNT 5", [2, 2, 1]),
    ("MAXSIZE 1", [1]),
    ("MAXSIZE 5500", [4, 2]),
    ("maxsize 3500 count 3", [3, 1]),
    ("MAXCOUNT 2 MAXSIZE 5500", [2]),
    ("MAXCOUNT 9 MAXSIZE 2500 BLOCK 0", [3]),
]


def fill(client, keys):
    for key in keys:
        entries = [("XADD", key, number, "f", "v" * 1000) for number in range(1, 5)]
        client.pipeline([("DEL", key), *entries, ("XGROUP", "CREATE", key, GROUP[2], 0)])


def counts(reply, keys):
    """Returns the number of entries of each stream in a reply, which must begin with the first entries of the first keys."""
    streams = list(zip(reply[::2], reply[1::2], strict=True)) if isinstance(reply, Map) else reply
    assert [key for key, _ in streams] == keys[: len(streams)]
    for _, entries in streams:
        assert [entry[0] for entry in entries] == [b"%d-0" % (index + 1) for index in range(len(entries))]
    return [len(entries) for _, entries in streams]


def check_reads(client, keys, call):
    def read(*words, after):
        return counts(call(*words, "STREAMS", *keys, *[after] * len(keys)), keys)

    for options, expected in READS:
        words = options.split()
        fill(client, keys)
        assert read("XREAD", *words, after=0) == expected, options
        assert read(*GROUP, *words, after=">") == expected, options
        assert [client.call("XPENDING", key, GROUP[2])[0] for key in keys] == [*expected, 0, 0][:3], options
        client.call(*GROUP, "STREAMS", *keys, *[">"] * len(keys))
        assert read(*GROUP, *words, after=0) == expected, options
        deliveries = [[row[3] for row in client.call("XPENDING", key, GROUP[2], "-", "+", 9)] for key in keys]
        assert [row.count(2) for row in deliveries] == [*expected, 0, 0][:3], options
    fill(client, keys)
    client.call(*GROUP, "COUNT", 1, "STREAMS", *keys, *[">"] * len(keys))
    assert read(*GROUP, "CLAIM", 0, "MAXCOUNT", 5, after=">") == [4, 1]


def check_blocking(server, keys, add):
    for command, after in [(("XREAD",), "$"), (GROUP, ">")]:
        with server.connect() as client:
            for key in keys:
                client.pipeline([("DEL", key), ("XGROUP", "CREATE", key, GROUP[2], 0, "MKSTREAM")])
            client.send(encode(*command, "MAXCOUNT", 3, "BLOCK", 0, "STREAMS", *keys, *[after] * len(keys)))
            wait_for_blocked(server, 1)
            add([("XADD", key, number, "f", "v") for key in keys for number in (1, 2)])
            assert counts(client.read(), keys) == [2, 1]


@pytest.mark.parametrize("protocol", [2, 3])
def test_limits_cover_all_streams(server, protocol):
    with server.connect() as client:
        client.call("HELLO", protocol)
        check_reads(client, KEYS, client.call)
        assert counts(client.call("XREAD", "MAXCOUNT", 2, "STREAMS", "a", 0), KEYS) == [2]


def test_limits_hold_after_blocking(server):
    with server.connect() as writer:
        check_blocking(server, KEYS, lambda commands: writer.pipeline([("MULTI",), *commands, ("EXEC",)]))


@pytest.mark.parametrize("start", ["XREAD", "XREADGROUP GROUP g c"])
def test_bad_limits_are_refused(server, start):
    check(
        server,
        (f"{start} MAXCOUNT 0 STREAMS a 0", Refused("ERR MAXCOUNT must be a positive integer")),
        (f"{start} MAXSIZE -1 STREAMS a 0", Refused("ERR MAXSIZE must be a positive integer")),
        (f"{start} MAXSIZE x STREAMS a 0", Refused("ERR value is not an integer or out of range")),
        (f"{start} MAXCOUNT 1 COUNT 2 STREAMS a 0", Refused("ERR MAXCOUNT must be greater than or equal to COUNT")),
        (f"COMMAND GETKEYS {start} MAXCOUNT 1 MAXSIZE 1 STREAMS a b 0 0", [b"a", b"b"]),
    )
