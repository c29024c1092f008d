"""Before the first write of its transaction, a script catches a full queue, a size or a quota. `lua-catch-limits` moves that border."""

import contextlib

import pytest

from tests.harness import Refused

LARGE = "x" * 200_000
# It runs the command in ARGV, and stores the code of its error instead.
FALLBACK = """local reply = redis.pcall(unpack(ARGV))
if type(reply) ~= 'table' or not reply.err then return 'ran' end
redis.call('SET', 'fallback', reply.err:match('%S+'))
return 'caught'"""
WRITE = "redis.call('INCR', 'counter') "
DATABASE_QUOTA = ("QUOTA", "SET", "database-bytes", 0, "100k")
BUCKET = ("BLOB", "CREATE", "box")
ADD = ("ADDJOB", "jobs", "job", 0)
# The code, the commands that set the limit up, and the command that meets it.
LIMITS = {
    "full queue": ("MAXLEN", [("QSET", "jobs", "MAXLEN", 1), ADD], ADD),
    "paused queue": ("PAUSED", [ADD, ("PAUSE", "jobs", "in")], ADD),
    "large blob": ("TOOLARGE", [BUCKET], ("BLOB", "PUT", "box", "name", LARGE)),
    "bucket": ("QUOTA", [BUCKET, ("QUOTA", "SET", "bucket-bytes", "box", 1)], ("BLOB", "PUT", "box", "name", "long")),
    "database": ("QUOTA", [DATABASE_QUOTA], ("SET", "large", LARGE)),
}


def multi(server, *commands):
    with server.connect() as client:
        return client.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]


def set_up(server, limit):
    code, commands, failing = LIMITS[limit]
    for command in commands:
        assert not isinstance(server.call(*command), Refused), command
    return code, failing


def assert_aborted(server, reply, code):
    assert isinstance(reply, Refused) and code in str(reply), reply
    assert server.call("EXISTS", "counter", "fallback", "large") == 0


@pytest.mark.parametrize("limit", LIMITS)
def test_the_fallback_runs_before_the_first_write(server, limit):
    code, failing = set_up(server, limit)
    library = f"#!lua name=limits\nredis.register_function('fall', function(KEYS, ARGV) {FALLBACK} end)"
    assert server.call("FUNCTION", "LOAD", library) == b"limits"
    no_change = "redis.call('GET', 'none') redis.call('DEL', 'none') redis.pcall(unpack(ARGV)) "
    for script in (("EVAL", FALLBACK), ("EVAL", no_change + FALLBACK), ("FCALL", "fall")):
        assert server.call(*script, 0, *failing) == b"caught"
        assert server.call("GETDEL", "fallback") == code.encode()
        assert multi(server, ("DEL", "none"), (*script, 0, *failing), ("INCR", "counter")) == [0, b"caught", 1]
        assert server.call("DEL", "fallback", "counter", "large") == 2
    assert server.call("EVAL", "return select(2, pcall(redis.call, unpack(ARGV)))", 0, *failing).startswith(
        code.encode()
    )
    returned, count = multi(server, ("EVAL", "return redis.pcall(unpack(ARGV))", 0, *failing), ("INCR", "counter"))
    assert (str(returned).split()[0], count) == (code, 1)


@pytest.mark.parametrize("limit", LIMITS)
def test_a_limit_aborts_after_the_first_write(server, limit):
    code, failing = set_up(server, limit)
    assert_aborted(server, server.call("EVAL", WRITE + FALLBACK, 0, *failing), code)
    assert_aborted(server, multi(server, ("INCR", "counter"), ("EVAL", FALLBACK, 0, *failing)), code)


@pytest.mark.parametrize("limit", LIMITS)
def test_a_limit_aborts_if_it_is_uncaught_or_atomic(server, limit):
    code, failing = set_up(server, limit)
    uncaught = "redis.pcall('PING') redis.call(unpack(ARGV))"
    for setting in ("before-write", "always"):
        assert server.call("CONFIG", "SET", "lua-catch-limits", setting) == b"OK"
        assert_aborted(server, server.call("EVAL", f"#!lua flags=atomic\n{FALLBACK}", 0, *failing), code)
        assert_aborted(server, multi(server, ("EVAL", FALLBACK, 0, *failing), ("ATOMIC",)), code)
        assert_aborted(server, multi(server, ("EVAL", uncaught, 0, *failing), ("INCR", "counter")), code)
        assert_aborted(server, server.call("EVAL", WRITE + uncaught, 0, *failing), code)


@pytest.mark.parametrize("limit", LIMITS)
def test_the_setting_moves_the_border(start_server, limit):
    server = start_server("--lua-catch-limits never")
    code, failing = set_up(server, limit)
    assert_aborted(server, server.call("EVAL", FALLBACK, 0, *failing), code)
    assert server.call("CONFIG", "SET", "lua-catch-limits", "always") == b"OK"
    reply = server.call("EVAL", WRITE + FALLBACK, 0, *failing)
    assert (reply, server.call("MGET", "counter", "fallback", "large")) == (b"caught", [b"1", code.encode(), None])
    assert multi(server, ("INCR", "counter"), ("EVAL", FALLBACK, 0, *failing), ("INCR", "counter")) == [2, b"caught", 3]
    server.restart(kill=True)
    assert server.call("MGET", "counter", "large") == [b"3", None]


@pytest.mark.parametrize("setting", ["before-write", "always"])
def test_memory_is_never_caught(start_server, setting):
    server = start_server(f"--lua-catch-limits {setting} --maxmemory-clients 16mb")
    assert_aborted(server, server.call("EVAL", FALLBACK, 0, "SETRANGE", "large", 100_000_000, "x"), "OOM")


def test_a_command_that_fails_halfway_is_undone_or_reports_its_items(server):
    assert server.call("BF.RESERVE", "filter", "1e-300", 1, "EXPANSION", 1) == b"OK"
    failing = ("BF.MADD", "filter", *range(200))
    assert server.call("EVAL", FALLBACK, 0, *failing) == b"caught"
    assert server.call("BF.CARD", "filter") == 0
    assert server.call("CONFIG", "SET", "lua-catch-limits", "always") == b"OK"
    *added, error = server.call("EVAL", WRITE + "return redis.pcall(unpack(ARGV))", 0, *failing)
    assert isinstance(error, Refused) and 0 < sum(added) == server.call("BF.CARD", "filter")


def test_a_first_write_is_admitted_if_a_later_one_makes_room(server):
    assert [server.call("SET", "a", LARGE), server.call(*DATABASE_QUOTA)] == [b"OK"] * 2
    replace = "redis.pcall('SET', 'b', ARGV[1]) return redis.pcall('DEL', 'a')"
    assert server.call("EVAL", replace, 0, LARGE) == 1
    assert multi(server, ("EVAL", FALLBACK, 0, "SET", "c", LARGE), ("DEL", "b")) == [b"ran", 1]


def test_the_first_run_under_a_quota_leaves_no_trace(server):
    _, failing = set_up(server, "database")
    server.call(*BUCKET)
    script = ("EVAL", "redis.call('PUBLISH', 'news', 'once') " + FALLBACK, 0, *failing)
    with server.connect() as listener:
        listener.call("SUBSCRIBE", "news")
        assert server.call(*script) == b"caught"
        assert multi(server, script, ("BLOB", "PUT", "box", "name", LARGE), ("SELECT", 1))[0] == b"caught"
        server.call("PUBLISH", "news", "end")
        assert [listener.read()[-1] for _ in range(3)] == [b"once", b"once", b"end"]
    [row] = server.call("QUOTA", "LIST")
    assert row[row.index(b"refused") + 1] == 2
    server.restart()
    assert server.call("MGET", "fallback", "large") == [b"QUOTA", None]
    with contextlib.closing(server.http()) as api:
        assert api.request("GET", "/v1/blobs/box/name").body == LARGE.encode()


def test_what_cannot_catch_or_be_undone_runs_once(server):
    code, failing = set_up(server, "database")
    assert_aborted(server, server.call("EVAL", "redis.call('ECHO', 1) redis.call(unpack(ARGV))", 0, *failing), code)
    assert_aborted(
        server, multi(server, ("ECHO", 2), ("CLIENT", "SETNAME", "x"), ("EVAL", FALLBACK, 0, *failing)), code
    )
    assert server.info("commandstats")["cmdstat_echo"].startswith("calls=2,")


def test_a_limit_that_is_raised_again_aborts(server):
    code, failing = set_up(server, "full queue")
    script = "local reply = redis.pcall(unpack(ARGV)) redis.call('GET', 'none') error(reply)"
    assert_aborted(server, multi(server, ("EVAL", script, 0, *failing), ("INCR", "counter")), code)
