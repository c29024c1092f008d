"""SUNIONCARD and SDIFFCARD of Redis 8.10."""

from tests.harness import Refused
from tests.resp.test_redis8_commands import SYNTAX, WRONGTYPE, check


def test_unions_and_differences_are_counted_up_to_a_limit(server):
    check(
        server,
        ("SADD a 1 2 3 x", 4),
        ("SADD b 3 4 x", 3),
        ("SET text 1", b"OK"),
        ("SUNIONCARD 3 a b none", 5),
        ("SUNIONCARD 2 a b LIMIT 0", 5),
        ("SUNIONCARD 2 a b APPROX", 5),
        ("SUNIONCARD 2 a b APPROX LIMIT 3", 3),
        ("SUNIONCARD 2 a b limit 9 approx", 5),
        ("SUNIONCARD 1 none", 0),
        ("SDIFFCARD 3 a b none", 2),
        ("SDIFFCARD 2 b a", 1),
        ("SDIFFCARD 2 a b LIMIT 1", 1),
        ("SDIFFCARD 2 a a", 0),
        ("SDIFFCARD 2 none a", 0),
        ("SDIFFCARD 2 a b APPROX", SYNTAX),
        ("SINTERCARD 2 a b APPROX", SYNTAX),
    )
    for name in ("SUNIONCARD", "SDIFFCARD"):
        check(
            server,
            (f"{name} 2 none text", WRONGTYPE),
            (f"{name} 0 a", Refused("ERR numkeys should be greater than 0")),
            (f"{name} 3 a b", Refused("ERR Number of keys can't be greater than number of args")),
            (f"{name} 1 a LIMIT -1", Refused("ERR LIMIT can't be negative")),
            (f"{name} 1 a LIMIT", SYNTAX),
            (f"COMMAND GETKEYS {name} 2 a b LIMIT 1", [b"a", b"b"]),
        )
