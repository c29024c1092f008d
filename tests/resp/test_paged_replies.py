"""Replies that span many pages of a collection."""

import socket

import pytest

from tests.harness import Refused, wait_until
from tests.harness.files import contents
from tests.harness.health import wait_for_finding
from tests.harness.resp import encode

COUNT = 3000
ADDS = {
    "hash": "HSET k {}",
    "set": "SADD k",
    "zset": "ZADD k {}",
    "list": "RPUSH k",
    "stream": "XADD k 1-{} field",
}
READS = {
    "hash": ["HKEYS k", "HVALS k"],
    "set": ["SMEMBERS k"],
    "zset": ["ZRANGE k 0 -1", "ZREVRANGE k 0 -1", "ZRANGEBYSCORE k -inf +inf"],
    "list": ["LRANGE k 0 -1"],
    "stream": ["XRANGE k - +", "XREVRANGE k + -"],
}
# Further commands that need the page of the middle element.
OTHERS = {
    "hash": ["SORT empty BY nosort GET k*->1500"],
    "set": ["SUNION k", "SINTER small k", "SDIFFSTORE to small k", "SINTERCARD 1 k", "ZUNION 1 k", "SORT k ALPHA"],
    "zset": [
        "ZUNIONSTORE to 1 k",
        "ZINTERCARD 2 small k",
        "ZRANGESTORE to k 0 -1",
        "ZRANGE k 1500 1500 BYSCORE",
        "ZREVRANGEBYLEX k + -",
        "ZRANGEBYLEX k - +",
        "ZREMRANGEBYSCORE k 1 2000",
        "ZPOPMAX k 2000",
    ],
    "list": ["LREM k 0 x", "LPOS k x", "LINSERT k AFTER x y", "LPOP k 2000", "LTRIM k 1501 -1", "SORT k ALPHA"],
    "stream": [],
}
COUNTS = {"hash": "HLEN", "set": "SCARD", "zset": "ZCARD", "list": "LLEN", "stream": "XLEN"}


def element(number):
    return f"element:{number:05}:".ljust(2000, "x").encode()


def start_paged(start_server, kind):
    """Starts a server with a paged collection of 6 MB, none of which is in memory."""
    server = start_server("--partitions 1 --compression none", http=True)
    with server.connect() as client:
        client.pipeline([(*ADDS[kind].format(number).split(), element(number)) for number in range(COUNT)])
    server.call("CONFIG", "SET", "maxmemory", 1)
    wait_until(lambda: int(server.info("memory")["used_memory"]) < 1 << 20, "the collection is paged")
    assert server.call("SAVE") == b"OK"
    server.restart()
    return server


def replies(server, command):
    """Returns the replies to a command alone and in a transaction, where it is not sliced."""
    with server.connect() as client:
        executed = client.pipeline([("MULTI",), tuple(command.split()), ("EXEC",)])[2]
        # If the page is among those that are read ahead, the transaction fails before it begins.
        return [client.call(*command.split()), executed if isinstance(executed, Refused) else executed[0]]


@pytest.mark.long
@pytest.mark.parametrize("kind", ADDS)
def test_a_whole_collection_is_returned_with_every_element(start_server, kind):
    server = start_paged(start_server, kind)
    for command in READS[kind]:
        assert server.call("EVAL", "return #redis.call(unpack(ARGV))", 1, "k", *command.split()) == COUNT, command
        assert list(map(len, replies(server, command))) == [COUNT, COUNT], command


def damage(server, number):
    """Damages every copy of an element."""
    for path, content in contents(server.dir, "journal/*").items():
        offset = -1
        while (offset := content.find(element(number)[:20], offset + 1)) >= 0:
            with path.open("r+b") as segment:
                segment.seek(offset)
                segment.write(b"damage")


def test_a_list_is_not_changed_next_to_a_damaged_page(start_server):
    server = start_paged(start_server, "list")
    damage(server, COUNT - 1)
    commands = [("LINSERT", "k", "AFTER", element(COUNT - 4), "x"), ("LMOVE", "k", "k", "LEFT", "RIGHT")]
    for command in commands:
        assert "could not be read" in str(server.call(*command)), command[0]
    assert server.call("LLEN", "k") == COUNT


@pytest.mark.parametrize("kind", ADDS)
def test_a_damaged_page_fails_only_the_command(start_server, kind):
    server = start_paged(start_server, kind)
    # A hash or a set has any order.
    for number in range(0, COUNT, 100) if kind in ("hash", "set") else [COUNT // 2]:
        damage(server, number)
    server.call("RPUSH", "empty", "")
    server.call("SADD", "small", element(COUNT // 2))
    for command in [*READS[kind], *OTHERS[kind], "DUMP k"]:
        for reply in replies(server, command):
            assert isinstance(reply, Refused), command
            assert "could not be read" in str(reply), command
    if kind in ("hash", "set", "zset"):
        reply = server.call(f"{kind[0]}SCAN", "k", 0, "COUNT", 500)
        while not isinstance(reply, Refused):
            assert reply[0] != b"0", "the scan has skipped the page"
            reply = server.call(f"{kind[0]}SCAN", "k", reply[0], "COUNT", 500)
    assert (server.call(COUNTS[kind], "k"), server.call("EXISTS", "to")) == (COUNT, 0)
    wait_for_finding(server, "requests-failing")
    assert (server.call("RENAME", "k", "to"), server.call(COUNTS[kind], "to")) == (b"OK", COUNT)


def test_damage_late_in_a_long_reply_is_an_error(start_server):
    server, number = start_paged(start_server, "list"), COUNT - 10
    damage(server, number)
    with server.connect() as client:
        assert "could not be read" in str(client.call("LRANGE", "k", 0, -1))
        assert client.call("LRANGE", "k", 0, number - 100) == [*map(element, range(number - 99))]


def test_a_reply_shows_one_moment_while_its_key_is_replaced(start_server):
    server = start_paged(start_server, "list")
    with server.connect() as client:
        client.send(encode("LRANGE", "k", 0, -1))
        client.socket.recv(1, socket.MSG_PEEK)
        assert [server.call(*command.split()) for command in ("LSET k -1 x", "DEL k", "SAVE")] == [b"OK", 1, b"OK"]
        assert client.read() == [*map(element, range(COUNT))]
