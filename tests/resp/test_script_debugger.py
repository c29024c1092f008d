"""The Lua debugger (SCRIPT DEBUG, `redis-cli --ldb`): the same output as Redis, isolation, and limits."""

import pathlib
import re
import subprocess

import pytest

from tests.harness import Closed, Connection, RedisServer, Refused, Server, StartServer, encode, wait_until
from tests.harness.files import of_threads

CLIENT_SECONDS_MAX = 60
# Long enough for a command that is not held back, on a busy machine.
HELD_SECONDS = 0.5
REPLY_SECONDS_MAX = 60
POINTER = re.compile(rb"@0x[0-9a-f]+")

STEPS = """local x = 1
local t = {1, 2, {a = "b"}}
local function double(n)
  local inner = n * 2.5
  redis.debug("in double", inner, t)
  return inner
end
redis.call('set', KEYS[1], ARGV[1])
local got = redis.call('get', KEYS[1])
redis.breakpoint()
local y = double(x)
local bad = redis.pcall('incr', KEYS[1])
local nocmd = redis.pcall('nosuch')
return {y, got}
"""
VALUES = """local none = nil
local yes, no = true, false
local whole, half, large, tiny, inf = 7, 0.5, 1e15, 1e-7, 1/0
local text = 'quote " back \\\\ line \\n tab \\t bell \\a zero \\0 high \\255'
local long = string.rep('x', 1000)
local empty, list, gap = {}, {1, 'two', {3}}, {1, nil, 3}
local map = {only = {deep = true}}
local deep = {}
deep[1] = deep
local f = function() end
local co = coroutine.create(f)
return redis.status_reply('end')
"""
NESTED = """local function third(n)
  local z = n + 1
  return z
end
local function second(n)
  local m = third(n)
  return m * 2
end
local first = function(n)
  return 1 + second(n)
end
local t = {method = function(self, k)
  return first(k)
end}
local result = t:method(20)
return result
"""
REPLIES = """redis.call('del', KEYS[1], KEYS[2])
redis.call('rpush', KEYS[1], 'a', 'b "c"', 'd')
redis.call('lrange', KEYS[1], 0, -1)
redis.call('get', KEYS[2])
redis.call('hset', KEYS[2], 'f', '1', 'g', '2')
redis.setresp(3)
redis.call('hgetall', KEYS[2])
redis.call('get', 'absent')
redis.call('smembers', 'absent')
redis.setresp(2)
redis.call('ping')
redis.call('mget', '1', '2', '3', '4', '5', '6', '7', '8', '9', '10', '11', '12')
redis.call('setrange', KEYS[1] .. 's', 300, 'end')
redis.call('get', KEYS[1] .. 's')
return redis.call('exists', KEYS[1])
"""
FAILS = """local ok, err = pcall(function() return redis.call('incr', KEYS[1]) end)
local list = redis.pcall('lpush', KEYS[1], 'x')
redis.log('wrong')
return 1
"""
COUNTS = """local sum = 0
for i = 1, 5 do
  sum = sum + i
  if i == 3 then
    redis.breakpoint()
  end
end
return sum
"""
OTHERS = """local c = coroutine.wrap(function(a)
  local b = a + 1
  coroutine.yield(b)
  return b + 1
end)
local one = c(1)
local two = c()
local loaded = loadstring('local q = 1 return q')()
return {one, two, loaded}
"""
HEADED = (
    "#!lua flags=no-writes\nlocal seen = redis.call('get', KEYS[1])\nreturn redis.pcall('set', KEYS[1], 'x')\n\n\r\n"
)
SCRIPT_KEYS = ("k1", "k2")

# Name, script, and the debugger commands, one on each line.
SESSIONS = [
    (
        "steps",
        STEPS,
        "s\np\np x\ns\ns\np t\nl\nw\nb 5\nb\nb -5\nb 4\nc\ns\ns\ns\nt\np inner\np n\np KEYS\np ARGV\np nothing\ns\ns\ns\ns\ns",
    ),
    (
        "evaluates",
        STEPS,
        (
            "s\ns\ne x\ne 1 + 1\ne return 7\ne KEYS[1]\ne local a = 5 return a * 2\ne error('boom')\n"
            "e syntax error here(\ne nil\ne {1,{2}}\neval redis.call('set', 'k2', 'seen')\neval redis.call('get', 'k2')\nc\ne got\nc"
        ),
    ),
    (
        "asks redis",
        STEPS,
        "r\nr get k1\nr nosuch\nr incr k3\nredis set k3 abc\nr incr k3\nr get\nr lrange k1 0 -1\nr eval x 0\nc\nc",
    ),
    ("breaks", STEPS, "b\nb 8 9 99\nb 0\nb -3\nb x\nb 11\nb -11\nbreak 14 13\nb\nc\nl\nc\nc"),
    ("lists", STEPS, "l\nl 8\nl 8 1\nl 0\nlist 0 2\nl x\nl 99\nw\nwhole\nhelp\nh\nb 7\nl 7 0\nabort"),
    (
        "words",
        STEPS,
        "nosuch\np x y\nP x\nSTEP\nNEXT\nN\nm 10 20\nmaxlen\nM 61\nm 5\nm 0\nm -1\nm x\nt\nTRACE\nCONTINUE\nC",
    ),
    (
        "values",
        VALUES,
        "b 12\nc\np\np none\np yes\np whole\np half\np large\np tiny\np inf\np text\np long\np long\nm 0\np long\np gap\np deep\np f\nm 100\np long\nc",
    ),
    ("nested", NESTED, "b 2\nc\nt\np n\np z\ns\np\np z\np m\np result\nt\ns\ns\nt\nc"),
    ("replies", REPLIES, "s\n" * 20),
    ("replies whole", REPLIES, "m 0\n" + "s\n" * 20),
    ("fails", FAILS, "s\n" * 10),
    ("fails at once", FAILS, "c"),
    ("counts", COUNTS, "c\np sum\np i\nb 3\nc\np\nc\np\nb 0\nc"),
    ("others", OTHERS, "s\np\ns\ns\np\nt\ns\ns\ns\ns\ns\ns\ns\ns"),
    ("headed", HEADED, "l\ns\ns\nc"),
    ("aborts", STEPS, "s\ns\ns\na"),
    (
        "aborts in a call",
        "local ok, err = pcall(function()\n  local z = 1\n  return z\nend)\nreturn {tostring(ok)}",
        "s\na\ns\ns\ns",
    ),
    ("does not compile", "local = 1", ""),
    ("ends by an error", "local x = 1\nerror('an end')\nreturn 1", "s\ns\ns"),
    ("ends by a table", "local x = 1\nreturn redis.error_reply('MY end')", "s\ns"),
    ("unknown global", "local x = 1\nlocal y = nosuch\nreturn 1", "s\ns\ns"),
    ("empty", "", "s"),
    ("one line", "return {KEYS[1], ARGV[2], 3.7, false, true}", "p\ns"),
    ("carriage returns", "local x = 1\r\nlocal y = 2\r\nreturn x\r\n", "w\ns\ns\ns"),
]
SEEDED = [("set", "k1", "old"), ("set", "k3", "3"), ("rpush", "l", "a", "b")]


def command(port, *args):
    """One command on a connection of its own."""
    connection = Connection(port, timeout=REPLY_SECONDS_MAX)
    try:
        connection.send(encode(*args))
        return connection.read()
    finally:
        connection.socket.close()


def seed(port):
    """The same few keys on either server."""
    command(port, "flushall")
    for args in SEEDED:
        command(port, *args)


def transcript(port, mode, path, commands):
    """What redis-cli shows of a session."""
    args = ["redis-cli", "-p", str(port), mode, "--eval", str(path), *SCRIPT_KEYS, ",", "v1", "v2"]
    run = subprocess.run(
        args, input=commands.encode() + b"\n", capture_output=True, timeout=CLIENT_SECONDS_MAX, check=False
    )
    # After the session, redis-cli continues as an ordinary client.
    shown = run.stdout.split(b"(Lua debugging session ended")[0]
    return POINTER.sub(b"@0x", shown + run.stderr)


def arrays(port, mode, script, commands):
    """Everything the server sends in a session."""
    connection = Connection(port)
    connection.socket.settimeout(REPLY_SECONDS_MAX)
    connection.send(encode("script", "debug", mode))
    replies = [connection.read()]
    connection.send(encode("eval", script, 2, *SCRIPT_KEYS, "v1", "v2"))
    lines = iter(commands.split("\n"))
    try:
        while True:
            reply = connection.read()
            replies.append([POINTER.sub(b"@0x", line) for line in reply] if isinstance(reply, list) else reply)
            is_over = isinstance(reply, list) and b"<endsession>" in reply
            if is_over:
                replies.append(connection.read())
                replies.append(connection.read())
            line_sent = next((line for line in lines if line), "c")
            connection.send(encode(*line_sent.split(" ")))
    except Closed:
        pass
    connection.socket.close()
    return replies


@pytest.fixture
def port(server: Server) -> int:
    return server.port


@pytest.fixture(scope="module")
def both_ports():
    """The ports of Larder and of Redis. Every session resets their keys, so the sessions share the servers."""
    with Server() as larder, RedisServer() as redis:
        larder.start()
        redis.start()
        yield larder.port, redis.port


each_session = pytest.mark.parametrize(
    ("script", "commands"), [pytest.param(*rest, id=name) for name, *rest in SESSIONS]
)


@each_session
@pytest.mark.parametrize("mode", ["--ldb", "--ldb-sync-mode"])
def test_redis_cli_shows_the_same_as_with_redis(
    both_ports, tmp_path: pathlib.Path, mode: str, script: str, commands: str
):
    path = tmp_path / "script.lua"
    path.write_bytes(script.encode("latin-1"))
    transcripts, keys = [], []
    for port in both_ports:
        seed(port)
        transcripts.append(transcript(port, mode, path, commands).split(b"\n"))
        keys.append(read_keys(port))
    assert transcripts[0] == transcripts[1]
    assert keys[0] == keys[1]


@each_session
@pytest.mark.parametrize("mode", ["yes", "sync"])
def test_replies_are_the_same_as_those_of_redis(both_ports, mode: str, script: str, commands: str):
    replies = []
    for port in both_ports:
        seed(port)
        replies.append(arrays(port, mode, script, commands))
    assert replies[0] == replies[1]


def read_keys(port):
    """Returns all keys with their types and contents."""
    keys = sorted(command(port, "keys", "*"))
    return [(key, command(port, "type", key), command(port, "sort", key, "by", "none")) for key in keys] + [
        command(port, "mget", *keys)
    ]


class Session:
    """A debugging session that a test drives command by command."""

    def __init__(self, port, mode, script, *keys):
        self.connection = Connection(port)
        self.connection.socket.settimeout(REPLY_SECONDS_MAX)
        self.connection.send(encode("script", "debug", mode))
        assert self.connection.read() == b"OK"
        self.connection.send(encode("eval", script, len(keys), *keys))
        self.stopped = self.connection.read()

    def call(self, *args):
        """Sends a debugger command and returns its reply."""
        self.connection.send(encode(*args))
        return self.connection.read()

    def end(self):
        """Continues to the end and returns the reply of the script."""
        lines = self.call("c")
        assert lines[-1] == b"<endsession>", lines
        return self.connection.read()


CHANGES = """redis.call('set', KEYS[1], 'changed')
redis.call('expire', KEYS[2], 100)
redis.call('rpush', KEYS[3], 'c')
redis.call('del', KEYS[4])
redis.call('select', 3)
redis.call('set', 'elsewhere', 1)
redis.call('select', 0)
local all = redis.call('keys', '*')
table.sort(all)
local size, list = redis.call('dbsize'), redis.call('sort', KEYS[3], 'alpha', 'desc')
redis.call('flushall')
return {all, size, list, redis.call('dbsize'), redis.call('get', 'other')}
"""


def test_debug_yes_is_isolated(port):
    """Other clients do not see the session's changes and do not wait for it."""
    seed(port)
    for args in (("set", "other", "theirs"), ("set", "gone", "here"), ("set", "ends", "x")):
        command(port, *args)
    session = Session(port, "yes", CHANGES, "k1", "ends", "l", "gone")
    # These would time out if the session blocked other clients.
    for number in range(100):
        assert command(port, "set", f"n{number}", number) == b"OK"
    for _ in range(4):
        session.call("s")
    assert session.call("r", "get", "k1") == [b"<redis> get k1", b'<reply> "changed"']
    assert command(port, "get", "k1") == b"old"
    assert command(port, "get", "gone") == b"here"
    all_keys, size, members, left, other = session.end()
    assert size == len(all_keys)
    assert {b"k1", b"l", b"n99", b"other"} <= set(all_keys) and b"gone" not in all_keys, all_keys
    assert (members, left, other) == ([b"c", b"b", b"a"], 0, None)
    assert (command(port, "get", "k1"), command(port, "ttl", "ends")) == (b"old", -1)
    assert (command(port, "lrange", "l", 0, -1), command(port, "get", "other")) == ([b"a", b"b"], b"theirs")
    assert command(port, "dbsize") == 106


KINDS = """local out = {}
local function note(...) out[#out + 1] = redis.call(...) end
for round = 1, 3 do
  note('append', 'string', 'more')
  note('setrange', 'string', 400, 'end')
  note('hset', 'hash', 'f' .. round, string.rep('v', 100))
  note('hdel', 'hash', 'old')
  note('rpush', 'list', 'x' .. round, string.rep('y', 100))
  note('lpop', 'list')
  note('sadd', 'set', 'x' .. round)
  note('spop', 'one')
  note('zadd', 'zset', round, 'm' .. round)
  note('zincrby', 'zset', 5, 'm1')
  note('xadd', 'stream', round .. '-0', 'f', 'v')
  note('incr', 'number')
  note('pfadd', 'hll', round)
  note('rename', 'list', 'renamed')
  note('rename', 'renamed', 'list')
  note('expire', 'hash', 1000)
  note('ttl', 'ends')
  note('setbit', 'bits', 70 * round, 1)
end
note('copy', 'set', 'copied', 'db', 2)
note('move', 'number', 2)
note('sort', 'set', 'alpha', 'store', 'sorted')
note('sunionstore', 'union', 'set', 'sorted2')
for _, key in ipairs({'string', 'list', 'set', 'zset', 'stream', 'sorted', 'union', 'hash'}) do
  note('type', key)
end
note('lrange', 'list', 0, -1)
note('zrange', 'zset', 0, -1, 'withscores')
note('xrange', 'stream', '-', '+')
note('get', 'string')
note('hgetall', 'hash')
note('select', 2)
note('get', 'number')
note('scard', 'copied')
note('swapdb', 2, 3)
note('dbsize')
note('select', 3)
note('dbsize')
note('flushdb')
note('dbsize')
return out
"""
FILLED = [
    ("set", "string", "s" * 300),
    ("hset", "hash", "old", "1", "kept", "2"),
    ("rpush", "list", "a", "b", "c", "d"),
    ("sadd", "set", "p", "q"),
    ("sadd", "one", "z"),
    ("zadd", "zset", "2", "m1"),
    ("xadd", "stream", "0-5", "f", "v"),
    ("set", "number", "41"),
    ("pfadd", "hll", "a", "b"),
    ("set", "ends", "x", "ex", "5000"),
    ("set", "bits", "b"),
]


def test_debug_yes_is_isolated_for_every_type(port):
    """The script returns the same result with and without the debugger."""

    def fill():
        command(port, "flushall")
        for args in FILLED:
            command(port, *args)

    def dumps():
        return [command(port, "dump", args[1]) for args in FILLED]

    fill()
    before = dumps()
    session = Session(port, "yes", KINDS)
    isolated = session.end()
    assert dumps() == before
    assert command(port, "dbsize") == len(FILLED)
    assert command(port, "eval", KINDS, 0) == isolated
    fill()
    session = Session(port, "sync", KINDS)
    assert session.end() == isolated
    assert dumps() != before


def is_blocked(connection):
    """Whether no reply comes for a while."""
    connection.socket.settimeout(HELD_SECONDS)
    try:
        connection.read()
    except (TimeoutError, Closed):
        return True
    finally:
        connection.socket.settimeout(REPLY_SECONDS_MAX)
    return False


def test_debug_sync_blocks_others_and_keeps_changes(port):
    seed(port)
    waiter, other, reader = Connection(port), Connection(port), Connection(port)
    waiter.send(encode("blpop", "queue", 0))
    for connection in (other, reader):
        connection.send(encode("ping"))
        assert connection.read() == b"PONG"
    session = Session(
        port, "sync", "redis.call('set', KEYS[1], 'changed')\nredis.call('lpush', 'queue', 'job')\nreturn 1", "k1"
    )
    other.send(encode("incr", "k3"))
    reader.send(encode("get", "k1"))
    session.call("s")
    session.call("s")
    assert is_blocked(other), "a write did not wait"
    assert session.call("r", "get", "k3") == [b"<redis> get k3", b'<reply> "3"']
    assert session.end() == 1
    assert (other.read(), reader.read(), waiter.read()) == (4, b"changed", [b"queue", b"job"])
    # An abort leaves what was done.
    session = Session(port, "sync", "redis.call('set', KEYS[1], 'again')\nreturn 1", "k1")
    session.call("s")
    assert session.call("a") == [b"<endsession>"]
    assert "script aborted" in str(session.connection.read())
    assert command(port, "get", "k1") == b"again"


def test_client_disconnects_during_a_session(server):
    """Its script runs to the end and others continue. The server can stop while sessions are open."""
    port = server.port
    seed(port)
    session = Session(port, "sync", "local x = 1\nredis.call('set', KEYS[1], 'to the end')\nreturn 1", "k1")
    session.connection.socket.close()
    assert command(port, "get", "k1") == b"to the end"
    session = Session(port, "yes", "local x = 1\nredis.call('set', KEYS[1], 'not seen')\nreturn 1", "k1")
    session.connection.socket.close()
    # One that would never end by itself is ended once it takes too long.
    command(port, "config", "set", "busy-reply-threshold", 200)
    session = Session(port, "sync", "while true do pcall(function() redis.call('incr', KEYS[1]) end) end", "turns")
    session.connection.socket.close()
    assert command(port, "ping") == b"PONG"
    turns = int(command(port, "get", "turns"))
    assert int(command(port, "get", "turns")) == turns
    # One that takes long while its client is there stops and says so.
    session = Session(port, "yes", "local n = 0\nwhile true do n = n + 1 end", "k1")
    assert b"timeout reached" in session.call("c")[0]
    session.call("p", "n")
    session.connection.socket.close()
    wait_until(lambda: "debugged\n" not in of_threads(server.pid, "comm"), "the threads of the sessions exit")
    assert command(port, "get", "k1") == b"to the end"
    # The SYNC session starts last, because it blocks all other clients.
    others = [Session(port, "yes", "return 1") for _ in range(3)]
    killed = Session(port, "sync", "return 1")
    assert server.stop() == 0
    for session in [killed, *others]:
        try:
            session.call("s")
        except Closed:
            pass
    server.start()
    assert command(port, "get", "k1") == b"to the end"


ENDLESS = [
    "while true do redis.breakpoint() end",
    "loadstring('while true do end')()",
    "loadstring('while true do end', '=sandbox')()",
    "while true do pcall(function() while true do redis.breakpoint() end end) end",
    "xpcall(function() while true do redis.breakpoint() end end, function() while true do end end)",
    "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
]

SLOW = [
    "while true do end",
    "while true do pcall(function() while true do end end) end",
    "xpcall(function() while true do end end, function() while true do end end)",
    "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
]

# As deep as functions of C go in Lua, with a large buffer in each.
DEEP = "local function f(n) if n == 0 then return {last} end return ('x'):gsub('x', function() return f(n - 1) end) end {do_it}"


@pytest.mark.long
def test_endless_scripts_are_stopped(port):
    """This applies after the client disconnects, and to code that the client evaluates."""
    seed(port)
    command(port, "config", "set", "busy-reply-threshold", 200)
    for source in ENDLESS:
        for parting in (b"", encode("c"), b"no command\r\n"):
            session = Session(port, "sync", f"local x = 1\n{source}", "k1")
            session.connection.socket.sendall(parting)
            session.connection.socket.close()
            assert command(port, "ping") == b"PONG"
    session = Session(port, "yes", "local x = 1\nreturn x", "k1")
    for code in SLOW:
        assert b"takes too long" in session.call("e", *code.split())[0], code
    assert session.call("e", "1", "+", "1") == [b"<retval> 2"]
    assert session.end() == 1
    # An abort is met in a function whose errors are handled by what does not end.
    session = Session(
        port, "yes", "xpcall(function()\nreturn 1\nend, function() while true do end end)\nreturn 2", "k1"
    )
    session.call("b", "2")
    assert b"Stopped at 2" in session.call("c")[0]
    assert session.call("a") == [b"<endsession>"]
    assert session.connection.read() == 2
    script = "local function g()\nreturn ''\nend\n" + DEEP.format(last="g()", do_it="return f(150)")
    session = Session(port, "yes", script, "k1")
    session.call("b", "2")
    assert b"break point" in session.call("c")[0]
    code = DEEP.format(last="''", do_it="return f(150)")
    assert b"<retval>" in session.call("e", *code.split())[0]
    session.connection.socket.close()


@pytest.mark.long
def test_large_values_produce_bounded_output(port):
    session = Session(
        port,
        "yes",
        "local s = string.rep('x', 3e7); local t = {}; for i = 1, 1e5 do t[i] = s end\n"
        "redis.debug(t, t, t)\nredis.breakpoint()\nreturn redis.call('ECHO', s):len()",
    )
    for args in (("m", "0"), ("c",), ("p", "t"), ("p",), ("e", "string.rep('x',", "1e8)"), ("r", "echo", "x" * 1000)):
        lines = session.call(*args)
        assert 0 < sum(map(len, lines)) < 20 << 20, args
    session.connection.send(encode("r", "ping", *["x" * 1000] * 1000) + encode("p", "KEYS"))
    session.connection.read()
    assert session.connection.read() == [b"<value> {}"]
    assert session.end() == 30_000_000


@pytest.mark.parametrize("kind", [Server, RedisServer])
def test_invalid_uses_fail_as_in_redis(start_server: StartServer, kind: type[Server]):
    connection = start_server(kind=kind).connect()

    def call(*args):
        connection.send(encode(*args))
        return connection.read()

    assert call("script", "debug", "maybe") == Refused("ERR Use SCRIPT DEBUG YES/SYNC/NO")
    assert call("script", "debug") == Refused("ERR wrong number of arguments for 'script|debug' command")
    connection.send(encode("ping") + encode("script", "debug", "yes"))
    assert (connection.read(), connection.read()) == (
        b"PONG",
        Refused("ERR SCRIPT DEBUG must be called outside a pipeline"),
    )
    assert (call("multi"), call("script", "debug", "yes")) == (b"OK", b"QUEUED")
    assert call("exec") == [Refused("ERR SCRIPT DEBUG must be called outside a pipeline")]
    assert "not allowed from script" in str(call("eval", "return redis.call('script', 'debug', 'yes')", 0))
    sha = call("script", "load", "return 1").decode()
    assert call("script", "debug", "yes") == b"OK"
    assert call("evalsha", sha, 0) == Refused("ERR Please use EVAL instead of EVALSHA for debugging")
    assert str(call("evalsha", "short", 0)).startswith("NOSCRIPT")
    assert call("script", "debug", "no") == b"OK"
    assert call("evalsha", sha, 0) == 1
    assert call("eval", "return {redis.breakpoint(), redis.debug('x')}", 0) == [None]
    if kind is Server:
        call("script", "debug", "yes")
        call("multi")
        call("eval", "return 1", 0)
        assert call("exec") == [Refused("ERR a script is not debugged within MULTI")]
        assert call("reset") == b"RESET"
        assert call("eval", "return 1", 0) == 1


@pytest.mark.long
def test_session_that_copies_too_many_keys_fails(port):
    command(port, "flushall")
    command(port, "eval", "for n = 1, 100001 do redis.call('set', n, n) end", 0)
    session = Session(port, "yes", "return redis.pcall('dbsize')")
    reply = session.end()
    assert "SCRIPT DEBUG SYNC" in str(reply), reply
    session = Session(port, "yes", "return {redis.call('get', '7'), redis.call('del', '7'), redis.call('exists', '7')}")
    assert session.end() == [b"7", 1, 0]
    assert (command(port, "get", "7"), command(port, "dbsize")) == (b"7", 100001)
