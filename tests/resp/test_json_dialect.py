"""`json-dialect redis` gives the results of RedisJSON 8.8, and the default keeps Larder's."""

import shlex

import pytest

from tests.harness import Refused, run_larder

I64_MAX = 2**63 - 1
# A document, some commands, and the last reply in each dialect.
CASES = [
    ('{"a":1}', "JSON.DEL k $.a; EXISTS k", 1, 0),
    ("[1,2]", "JSON.DEL k $[*]; EXISTS k", 1, 0),
    ('{"a":{"b":1}}', "JSON.DEL k $.a.b; JSON.GET k", b'{"a":{}}', b'{"a":{}}'),
    ("[1.10,1e2]", "JSON.ARRAPPEND k $ -0; JSON.GET k", b"[1.10,1e2,-0]", b"[1.1,100.0,-0.0]"),
    (f"{I64_MAX}", "JSON.NUMINCRBY k . 1", b"%d" % 2**63, Refused("ERR numeric overflow")),
    (f"[{I64_MAX}]", "JSON.NUMINCRBY k [0] 1; JSON.TYPE k [0]", b"number", b"integer"),
    (f"{2**63}", "JSON.NUMINCRBY k . 1", b"%d" % (2**63 + 1), b"9.223372036854776e18"),
    ("[1,2]", "JSON.GET k $[-5]", b"[]", b"[1]"),
    ("[{}]", "JSON.GET k $[?(@.a==@.b)]", b"[{}]", b"[]"),
    ("[false,true]", "JSON.GET k $[?(@<true)]", b"[]", b"[false]"),
    ("[1,2]", "JSON.ARRPOP k . x", Refused("ERR value is not an integer or out of range"), b"2"),
]


@pytest.mark.parametrize("dialect", ["larder", "redis"])
def test_results_follow_the_dialect(server, dialect):
    assert server.call("CONFIG", "GET", "json-dialect") == [b"json-dialect", b"larder"]
    assert server.call("CONFIG", "SET", "json-dialect", dialect) == b"OK"
    for document, commands, *expected in CASES:
        server.call("JSON.SET", "k", "$", document)
        replies = [server.call(*shlex.split(command)) for command in commands.split("; ")]
        assert replies[-1] == expected[dialect == "redis"], (document, commands)


@pytest.mark.long
def test_a_filter_may_exceed_one_gibibyte(server):
    assert server.call("BF.RESERVE", "f", 0.000001, 300_000_000) == b"OK"
    assert server.call("BF.INFO", "f", "SIZE")[0] > 1 << 30
    assert server.call("BF.MADD", "f", *range(100)) == [1] * 100
    assert server.call("RENAME", "f", "g") == b"OK"
    for kill in (True, False):
        server.restart(kill=kill)
        assert server.call("BF.MEXISTS", "g", *range(101)) == [1] * 100 + [0]


@pytest.mark.long
# So many bytes take a minute, and several as JSON.
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("kind", ["rdb", pytest.param("json", marks=pytest.mark.slow)])
def test_a_filter_above_one_gibibyte_is_exported_and_imported(server, tmp_path, kind):
    server.call("BF.RESERVE", "f", 0.000001, 300_000_000)
    server.call("BF.MADD", "f", *range(100))
    done = run_larder("export", tmp_path / "dump", "--format", kind, "--port", server.port, timeout=None)
    assert done.returncode == 0, done.stderr
    server.call("DEL", "f")
    server.stop()
    done = run_larder("import", tmp_path / "dump", "--data-dir", server.dir, timeout=None)
    (tmp_path / "dump").unlink()
    assert done.returncode == 0, done.stderr
    server.start()
    assert server.call("BF.MEXISTS", "f", *range(101)) == [1] * 100 + [0], done.stdout
