"""No argument of a data command or of CONFIG SET stops the server."""

import re

import pytest

from tests.differential.commands import pairs
from tests.harness import Refused
from tests.harness.rdb_writer import crc64
from tests.resp import extreme_arguments

pytestmark = pytest.mark.long

# Settings that open or close ports, or concern other servers.
NETWORK = re.compile("port|cluster|repl|slave|master|primary|archive|backup|hust|kalavara|tls|protected")
WORK = """
    SET k v EX 100; GET k; XADD s MAXLEN ~ 1 * f v; ADDJOB q job 0; GETJOB NOHANG FROM q; EVAL return(1) 0; PFADD p a
    BLOB CREATE bucket; BLOB PUT bucket a b; OBJECT FREQ k; OBJECT ENCODING s; MEMORY STATS; HEALTH; INFO everything
"""
USES = {
    "stream": """
        XINFO STREAM k FULL; XINFO GROUPS k; XINFO CONSUMERS k g; XPENDING k g IDLE 1 - + 9; XADD k * f v
        XREADGROUP GROUP g a STREAMS k 0; XREADGROUP GROUP g b CLAIM 1 STREAMS k >; XAUTOCLAIM k g c 1 0
        XCLAIM k g a 1 1-1; XINFO GROUPS k; XTRIM k MAXLEN 1 ACKED; XDEL k 2-0; XINFO STREAM k FULL; XSETID k 9-9
    """,
    "fields": "HTTL k FIELDS 1 a; HEXPIRETIME k FIELDS 2 a b; HRANDFIELD k -3; HINCRBY k a 1; HEXPIRE k 9 GT FIELDS 1 b",
    "zset": "ZRANGE k 0 -1 WITHSCORES; ZINCRBY k 1 a; ZUNION 2 k k; GEOPOS k a b 1; GEORADIUSBYMEMBER k a 1 km",
    "hll": "PFCOUNT k hll; PFDEBUG DECODE k; PFADD k c d; PFCOUNT k; PFMERGE k hll; PFDEBUG GETREG k",
    "filter": "BF.MADD k c d e; BF.MEXISTS k a z; BF.INFO k; BF.DEBUG k; BF.SCANDUMP k 1; COPY k copy REPLACE",
    "ints": "SMEMBERS k; SADD k 5; SORT k; SPOP k",
}


def commands(text):
    return [line.split() for line in text.strip().replace("\n", ";").split(";")]


def test_server_survives_extreme_arguments():
    assert extreme_arguments.run(range(25)) is None


@pytest.mark.parametrize("key", USES)
def test_server_survives_extreme_numbers_at_every_place_of_a_payload(start_server, key):
    server = start_server(start=False)
    extreme_arguments.start(server)
    with server.connect() as client:
        client.pipeline(list(extreme_arguments.setup()))
        payload = client.call("DUMP", key)
        for at in range(1, len(payload) - 10):
            for number in (0, 2**48, 2**63 - 1, 2**63, 2**64 - 1):
                # A number is stored as a length, or as eight bytes.
                for replaced, data in ((1, b"\x81" + number.to_bytes(8)), (8, number.to_bytes(8, "little"))):
                    signed = payload[:at] + data + payload[at + replaced : -10] + payload[-10:-8]
                    if client.call("RESTORE", "k", 0, signed + crc64(signed), "REPLACE") == b"OK":
                        client.pipeline(commands(f"DUMP k; MEMORY USAGE k; {USES[key].strip()}; DUMP k"))
    server.restart(kill=True)


def test_server_survives_extreme_settings(start_server):
    server = start_server(start=False)
    extreme_arguments.start(server)
    with server.connect() as client:
        for name, default in pairs(client.call("CONFIG", "GET", "*")).items():
            if not default.lstrip(b"-").isdigit() or NETWORK.search(name):
                continue
            refusal = str(client.call("CONFIG", "SET", name, "-9223372036854775808"))
            for value in [*re.findall(r"-?\d+", refusal), -1, 0, 2**31 - 1, 2**63 - 1, 2**64 - 1, default]:
                if client.call("CONFIG", "SET", name, value) == b"OK":
                    client.pipeline(commands(WORK))
    assert server.call("PING") == b"PONG"


def test_small_request_cannot_ask_for_a_huge_reply(start_server):
    server, large = start_server(start=False), bytes(32 << 20)
    extreme_arguments.start(server)
    with server.connect() as client:
        client.pipeline([("SADD", "s", large), ("HSET", "h", "f", large), ("ZADD", "z", 1, large)])
        client.call("RPUSH", "l", *range(50_000))
        for command in [
            ("SRANDMEMBER", "s", -1_000_000),
            ("HRANDFIELD", "h", -1_000_000, "WITHVALUES"),
            ("ZRANDMEMBER", "z", -1_000_000),
            ("HMGET", "h", *["f"] * 10_000),
            ("SORT", "l", *["GET", "#"] * 50_000),
        ]:
            assert client.call(*command) == Refused("ERR the reply repeats values and would be larger than 1 GiB")
