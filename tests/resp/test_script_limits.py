"""No script and no reply of a script stops the server, in any protocol."""

import json
import os
import random
from urllib.parse import quote

import pytest

from tests.harness import Connection, Refused
from tests.harness.seed import SEED

SCRIPT_COUNT = int(os.environ.get("LARDER_SCRIPTS", "150"))
NEST = "local function nest(n, v) for _ = 1, n do v = {v} end return v end "
DEEP_JSON = "cjson.decode_max_depth(1e6) cjson.encode_max_depth(1e6) "
DOUBLING = "local t = {} t[1], t[2] = t, t "
# Runs `work` below as many nested calls through C as Lua allows. `gsub` has the largest frame.
BELOW_GSUB = """
local function below(n, work)
  if n == 0 then return work() end
  local result
  string.gsub('x', 'x', function() result = below(n - 1, work) end)
  return result
end
"""


class LenientConnection(Connection):
    """Reads a big number as text, because a script can return any text as one."""

    def _read_resp3(self, kind, rest):
        return rest if kind == b"(" else super()._read_resp3(kind, rest)


@pytest.fixture
def reader(start_server):
    """A server whose default user may only read."""
    server = start_server(http=True)
    assert server.call("ACL", "SETUSER", "default", "-@all", "+@read", "+@connection", "+@transaction", "+eval_ro")
    return server


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        (DEEP_JSON + "return #cjson.decode(('['):rep(4000) .. (']'):rep(4000))", 1),
        (DEEP_JSON + "return cjson.decode(('['):rep(1e5))", "too many nested"),
        (DEEP_JSON + "return cjson.decode(('{\"a\":'):rep(1e5))", "too many nested"),
        (DEEP_JSON + NEST + "return cjson.encode(nest(1e5, 1))", "excessive nesting"),
        (DEEP_JSON + "local t = {} t.a = t return cjson.encode(t)", "ERR"),
        (BELOW_GSUB + "return below(1000, type)", "C stack overflow"),
        (BELOW_GSUB + DEEP_JSON + "return below(190, function() cjson.decode(('{\"a\":'):rep(1e5)) end)", "nested"),
        (BELOW_GSUB + DEEP_JSON + NEST + "return below(190, function() return #cjson.encode(nest(4000, 1)) end)", 8001),
        (BELOW_GSUB + "return below(190, function() return #(('a'):rep(2000)):match(('a?'):rep(2000)) end)", 2000),
        (BELOW_GSUB + "return below(190, function() return cmsgpack.unpack(('\\145'):rep(1e5)) end)", "Bad data"),
        ("local function f() return coroutine.wrap(f)() end return f()", "ERR"),
        ("return assert(loadstring(('('):rep(1e5)))", "too many syntax levels"),
        ("return #{cmsgpack.unpack(('\\161a'):rep(1e5))}", "ERR"),
        ("return #{struct.unpack(('c1'):rep(1e5), ('a'):rep(1e5))}", "ERR"),
        ("return struct.unpack('b', 'a', -2^63)", "offset must be"),
        (DOUBLING + "return t", "too large"),
        ("local t = 1 for _ = 1, 60 do t = {t, t} end return cjson.encode(t)", "too large"),
        ("local t = {} for i = 1, 100 do t[i] = t end return cmsgpack.pack(t)", "too large"),
        ("local j = cjson.new() j.encode_sparse_array(false, 0) return j.encode({[2^50] = 1})", "too large"),
    ],
)
def test_a_script_at_a_limit_gets_a_reply(reader, script, expected):
    reply = reader.call("EVAL_RO", script, 0)
    assert expected in str(reply) if isinstance(expected, str) else reply == expected
    assert isinstance(reply, Refused) == isinstance(expected, str)
    assert reader.call("EVAL_RO", "return cjson.encode({1})", 0) == b"[1]"


def test_a_finalizer_cannot_reenter_a_library(start_server):
    server = start_server("--lua-enable-insecure-api yes")
    script = """
    for _ = 1, 1000 do getmetatable(newproxy(true)).__gc = function() pcall(cjson.encode_max_depth, 1000) end end
    return #cjson.decode('[' .. ('{},'):rep(1e5) .. '1]')
    """
    assert server.call("EVAL", script, 0) == 100_001


def text(rng: random.Random) -> str:
    return rng.choice(
        ["''", "'OK'", "'-'", "'+007'", "'12'", "'1\\r\\n2'", "'\\0\\255\"'", "('9'):rep(7e4)", "('x y'):rep(5e4)"]
    )


def value(rng: random.Random, depth: int = 0) -> str:
    """Returns a Lua expression."""
    scalars = [
        lambda: text(rng),
        lambda: rng.choice(["nil", "true", "false", "0", "-1.5", "2^63", "0/0", "1/0", "cjson.null", "type"]),
        lambda: f"{{{rng.choice(['ok', 'err', 'big_number'])} = {text(rng)}}}",
        lambda: f"{{double = {rng.choice(['0.1', '0/0', '-1/0', '1e308'])}}}",
        lambda: f"{{verbatim_string = {{format = {text(rng)}, string = {text(rng)}}}}}",
        lambda: "redis.pcall('GET')",
        lambda: "cycle",
    ]
    aggregates = [
        lambda: "{" + ", ".join(value(rng, depth + 1) for _ in range(rng.randrange(4))) + "}",
        lambda: f"{{map = {{[{text(rng)}] = {value(rng, depth + 1)}}}}}",
        lambda: f"{{set = {{[{{{value(rng, depth + 1)}}}] = true}}}}",
        lambda: f"nest({rng.choice([1, 127, 129, 255, 256, 257, 3000])}, {value(rng, depth + 1)})",
    ]
    return rng.choice(scalars + aggregates * (2 if depth < 3 else 0))()


def as_json(reply):
    """Returns what the HTTP API shows for a RESP2 reply."""
    if isinstance(reply, list):
        return [as_json(element) for element in reply]
    if isinstance(reply, Refused):
        return {"error": str(reply)}
    if isinstance(reply, bytes):
        return reply.decode() if b"\xff" not in reply else "binary"
    return reply


def without_binary(shown):
    if isinstance(shown, list):
        return [without_binary(element) for element in shown]
    return "binary" if isinstance(shown, dict) and "base64" in shown else shown


@pytest.mark.long
def test_generated_replies_are_the_same_in_every_protocol(reader):
    rng, http = random.Random(SEED), reader.http()
    resp2, resp3 = LenientConnection(reader.port), LenientConnection(reader.port)
    resp3.call("HELLO", 3)
    for _ in range(SCRIPT_COUNT):
        script = f"{NEST} local cycle = {{}} cycle[1] = cycle redis.setresp({rng.choice([2, 3])}) return {value(rng)}"
        command = ["EVAL_RO", script, "0"]
        reply = resp2.call(*command)
        assert isinstance(resp3.call(*command), Refused) == isinstance(reply, Refused), script
        assert resp3.pipeline([["MULTI"], command, ["EXEC"], ["PING"]])[-1] == b"PONG", script
        results = [
            http.request("POST", "/v1/command", command).json(),
            http.request("POST", "/v1", command).json(),
            http.request("GET", f"/v1/eval_ro/{quote(script, safe='')}/0").json(),
            http.request("POST", "/v1/pipeline", [command]).json()[0],
            http.request("POST", "/v1/multi-exec", [command]).json()[0],
        ]
        for result in results:
            if isinstance(reply, Refused):
                assert "error" in result, script
            else:
                assert without_binary(result["result"]) == as_json(reply), script
        # A batch shows the types of RESP3.
        batches = [{"commands": [command], "atomic": is_atomic} for is_atomic in (False, True)]
        bodies = [http.request("POST", "/v1/batch", batch).body for batch in batches]
        separate, atomic = (json.loads(body, parse_int=str)["results"][0] for body in bodies)
        assert separate == atomic and ("error" in separate) == isinstance(reply, Refused), script


@pytest.mark.long
def test_a_deep_reply_passes_through_every_node_of_a_cluster(start_cluster):
    cluster = start_cluster(http=True)
    for node in cluster.nodes:
        reply = node.http().request("POST", "/v1/command", ["EVAL_RO", "local t = {} t[1] = t return t", "0"])
        assert reply.status == 200 and b"reached lua stack limit" in reply.body
