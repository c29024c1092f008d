"""The quota of a database judges real growth, lets workers drain it, and can evict."""

import os
import subprocess
import sys

import pytest
import redis
import rq

from tests.harness import Background, Refused, free_port, wait_until
from tests.harness.nodejs import node_program
from tests.harness.shards import spread
from tests.harness.waiting import WAIT_SECONDS

VALUE = "x" * 10_000


def used_bytes(server):
    [row] = server.call("QUOTA", "LIST")
    return dict(zip(row[::2], row[1::2], strict=True))[b"used"]


def test_a_script_that_deletes_first_cannot_exceed_the_quota(server):
    server.call("QUOTA", "SET", "database-bytes", 0, "1mb")
    source = "redis.call('del', 'first') redis.call('set', 'first', 1) return redis.call('set', KEYS[1], ARGV[1])"
    with server.connect() as client:
        client.call("SET", "first", 1)
        replies = client.pipeline([("EVAL", source, 1, number, VALUE) for number in range(300)])
    assert 80 < replies.count(b"OK") <= 105
    assert str(replies[-1]).startswith("QUOTA")
    assert server.call("DBSIZE") == replies.count(b"OK") + 1


def test_a_full_database_accepts_what_does_not_grow(server):
    with server.connect() as client:
        client.pipeline([("SET", number, VALUE) for number in range(20)])
        client.call("QUOTA", "SET", "database-bytes", 0, "100k")
        assert client.call("SET", 0, VALUE.upper()) == b"OK"
        assert client.pipeline([("MULTI",), ("DEL", 1, 2), ("SET", "new", VALUE), ("EXEC",)])[-1] == [2, b"OK"]
        for command in [("APPEND", 0, VALUE), ("SETRANGE", "gap", 10**6, "x"), ("COPY", 0, "copy")]:
            assert str(client.call(*command)).startswith("QUOTA"), command[0]
        assert (client.call("DBSIZE"), client.call("GET", 0)) == (19, VALUE.upper().encode())


@pytest.mark.crash
def test_a_cache_evicts_its_own_keys_and_spares_queues(server):
    with server.connect() as client:
        client.pipeline([("SET", "other", VALUE), ("SELECT", 5), ("ADDJOB", "jobs", VALUE, 0)])
        assert client.call("QUOTA", "SET", "database-bytes", 5, "1mb", "EVICT") == b"OK"
    server.restart(kill=True)
    with server.connect() as client:
        client.call("SELECT", 5)
        assert set(client.pipeline([("SET", number, VALUE) for number in range(1000)])) == {b"OK"}
        assert 50 < client.call("DBSIZE") < 110
        assert (client.call("EXISTS", 999), client.call("QLEN", "jobs"), server.call("EXISTS", "other")) == (1, 1, 1)
        assert int(server.info("stats")["evicted_keys"]) == 1001 - client.call("DBSIZE")
        wait_until(lambda: 500_000 < used_bytes(server) < 1_100_000, "the usage is at the limit")
        assert str(client.call("SET", "huge", VALUE * 200)).startswith("QUOTA")
        added = client.pipeline([("ADDJOB", "jobs", VALUE, 0)] * 200)
        assert str(added[-1]).startswith("QUOTA")
        assert client.call("QLEN", "jobs") == 1 + sum(not isinstance(reply, Refused) for reply in added)
    assert isinstance(server.call("QUOTA", "SET", "bucket-bytes", "files", 1, "EVICT"), Refused)


@pytest.mark.parametrize("change", ["DEL database-bytes 0", "SET database-bytes 0 1gb EVICT", "SET database-bytes 0 1"])
def test_a_change_of_the_quota_ends_an_eviction_in_progress(server, change):
    keys = [f"key:{number}" for number in range(100_000)]
    with server.connect() as client, server.connect() as writer:
        client.call("MSET", *(word for key in keys for word in (key, "value")))
        client.call("QUOTA", "SET", "database-bytes", 0, "100k", "EVICT")
        wait_until(lambda: used_bytes(server) > 100_000, "the usage is measured")
        write = Background(writer.call, "SET", "new", "value")
        wait_until(lambda: client.call("DBSIZE") < len(keys), "the eviction has begun")
        assert client.call("QUOTA", *change.split()) == b"OK"
        kept_count = client.call("EXISTS", *keys)
        write.result()
        assert client.call("EXISTS", *keys) == kept_count


# In Lua: how job `n` is added to the key `jobs`, and how a worker takes it.
ZADD, SADD, RPUSH = "'ZADD', 'jobs', n, n", "'SADD', 'jobs', n", "'RPUSH', 'jobs', n"
HSET, XADD, ADDJOB = "'HSET', 'jobs', n, n", "'XADD', 'jobs', n, 'job', n", "'ADDJOB', 'jobs', n, 0"
TAKES = [
    (ZADD, "'ZREM', 'jobs', n"),
    (ZADD, "'ZREMRANGEBYSCORE', 'jobs', 0, n"),
    (ZADD, "'ZPOPMIN', 'jobs'"),
    (SADD, "'SPOP', 'jobs'"),
    (SADD, "'SPOP', 'jobs', 1"),
    (SADD, "'SREM', 'jobs', n"),
    (SADD, "'SMOVE', 'jobs', 'active', n"),
    (RPUSH, "'LTRIM', 'jobs', 1, -1"),
    (RPUSH, "'LREM', 'jobs', 1, n"),
    (RPUSH, "'LMPOP', 1, 'jobs', 'LEFT'"),
    (RPUSH, "'RPOPLPUSH', 'jobs', 'active'"),
    (RPUSH, "'LMOVE', 'jobs', 'jobs', 'LEFT', 'RIGHT'"),
    (RPUSH, "'LMOVE', 'jobs', 'jobs', 'LEFT', 'LEFT'"),
    (HSET, "'HDEL', 'jobs', n"),
    (HSET, "'HGETDEL', 'jobs', 'FIELDS', 1, n"),
    (XADD, "'XDEL', 'jobs', n"),
    (XADD, "'XTRIM', 'jobs', 'MINID', n + 1"),
    (XADD, "'XREADGROUP', 'GROUP', 'new', 'me', 'COUNT', 1, 'STREAMS', 'jobs', '>'"),
    (XADD, "'XREADGROUP', 'GROUP', 'new', 'me', 'COUNT', 1, 'NOACK', 'STREAMS', 'jobs', '>'"),
    (XADD, "'XCLAIM', 'jobs', 'read', 'me', 0, n"),
    (XADD, "'XACK', 'jobs', 'read', n"),
    (ADDJOB, "'GETJOB', 'NOHANG', 'FROM', 'jobs'"),
    (ADDJOB, "'ACKJOB', redis.call('QPEEK', 'jobs', 1)[1][2]"),
    ("'JSON.SET', 'jobs', '$', '[1,2,3]'", "'JSON.ARRPOP', 'jobs'"),
]


def fill(server, add, count):
    """Adds jobs, and leaves the database above its quota."""
    assert server.call("EVAL", f"for n = 1, {count} do redis.call({add}) end", 0) is None
    assert server.call("SET", "ballast", VALUE * 11) == b"OK"
    if add == XADD:
        assert [server.call("XGROUP", "CREATE", "jobs", group, 0) for group in ("new", "read")] == [b"OK"] * 2
        assert server.call("XREADGROUP", "GROUP", "read", "other", "STREAMS", "jobs", ">")
    assert server.call("QUOTA", "SET", "database-bytes", 0, "100k") == b"OK"


@pytest.mark.parametrize(("add", "take"), TAKES)
def test_a_worker_drains_a_full_database_with_any_command(server, add, take):
    fill(server, add, 3)
    steps = [f"redis.call({take})", "redis.call('RPUSH', 'done', ARGV[2])"]
    for number in (1, 2, 3):
        assert str(server.call("RPUSH", "done", VALUE)).startswith("QUOTA")
        assert server.call("EVAL", f"local n = ARGV[1] {' '.join(steps)}", 0, number, VALUE) is None
        steps.reverse()
    assert server.call("LLEN", "done") == 3


def test_a_worker_takes_and_stores_with_separate_commands(server):
    fill(server, SADD, 20)
    while job := server.call("SPOP", "jobs"):
        assert server.call("SADD", "done", job + VALUE.encode()) == 1
    assert server.call("SCARD", "done") == 20


def registers(server, name):
    """Whether a worker can write before it has taken a job."""
    with server.connect() as client:
        return client.pipeline([("MULTI",), ("SADD", "workers", name * 100), ("EXEC",)])[-1] == [1]


def wait_for_stored_loan(server):
    wait_until(lambda: (server.dir / "LOANS").read_text(), "the loan is stored", ignore=FileNotFoundError)


@pytest.mark.long
def test_a_loan_survives_a_restart_until_it_ends(server):
    fill(server, SADD, 3)
    assert not registers(server, "early")
    assert server.call("SPOP", "jobs")
    wait_for_stored_loan(server)
    for kill in (False, True):
        server.restart(kill=kill)
        wait_until(lambda kill=kill: registers(server, str(kill)), "the loan continues")
    assert server.call("QUOTA", "SET", "database-bytes", 0, "99k") == b"OK"
    wait_until(lambda: not (server.dir / "LOANS").read_text(), "the loan ends")
    server.restart()
    wait_until(lambda: used_bytes(server), "the usage is measured")
    assert not registers(server, "late")


@pytest.mark.long
@pytest.mark.elections
def test_a_loan_survives_a_failover(cluster):
    former = cluster.leader()
    fill(former, SADD, 3)
    assert former.call("SPOP", "jobs")
    for node in cluster.nodes:
        wait_for_stored_loan(node)
    former.kill()
    leader = cluster.leader()
    before = used_bytes(leader)
    assert leader.call("DEL", "jobs") == 1
    wait_until(lambda: used_bytes(leader) < before, "the new leader has measured")
    assert registers(leader, "new")


@pytest.mark.long
@pytest.mark.parametrize(("source", "target"), ["ab", "ba"])
def test_a_transaction_takes_in_one_shard_and_pushes_in_another(start_cluster, source, target):
    cluster = start_cluster("--partitions 4", size=1)
    spread(cluster, 0, 2)
    (node,), queue = cluster.nodes, "{" + source + "}queue"
    assert node.call("CLUSTER", "KEYSLOT", "b") < 8192 <= node.call("CLUSTER", "KEYSLOT", "a")
    assert (node.call("ZADD", source, 1, 1, 2, 2, 3, 3), node.call("SET", "{" + target + "}", VALUE * 11)) == (3, b"OK")
    job = node.call("ADDJOB", queue, "body", 0)
    assert node.call("QUOTA", "SET", "database-bytes", 0, "100k") == b"OK"
    wait_until(lambda: 100_000 < used_bytes(node), "the usage is measured")
    with node.connect() as client:

        def promote(*take, value=VALUE):
            return client.pipeline([("MULTI",), take, ("RPUSH", target, value), ("EXEC",)])[-1]

        assert "pushes may fill 90%" in str(promote("ZREM", source, "none"))
        assert promote("ZREM", source, 1) == [1, 1]
        assert client.call("WATCH", "a", "b") == b"OK"
        assert promote("ZREM", source, 2) == [1, 2]
        assert promote("GETJOB", "NOHANG", "FROM", queue) == [[[queue.encode(), job, b"body"]], 3]
        assert "QUOTA" in str(promote("ZREM", source, 3, value=VALUE * 120)), "the loan has a limit"
        assert (client.call("ZCARD", source), client.call("LLEN", target)) == (1, 3)


def test_each_element_of_a_batch_lends_room(server):
    fill(server, ZADD, 30)
    with server.connect() as client:
        promote = [("MULTI",), ("ZREMRANGEBYRANK", "jobs", 0, -1), ("RPUSH", "ready", *[VALUE] * 30), ("EXEC",)]
        assert client.pipeline(promote)[-1] == [30, 30]


@pytest.mark.parametrize(
    ("add", "command"),
    [(ZADD, ("ZREM", "jobs", "none")), (ZADD, ("DEL", "jobs")), (XADD, ("XADD", "jobs", "MAXLEN", 1, "*", "a", "b"))],
)
def test_a_producer_that_takes_nothing_is_refused(server, add, command):
    fill(server, add, 3)
    with server.connect() as client:
        assert "QUOTA" in str(client.pipeline([("MULTI",), command, ("SET", "more", VALUE), ("EXEC",)])[-1])


def test_an_aborted_pop_lends_no_room(server):
    with server.connect() as client:
        client.call("RPUSH", "list", *[os.urandom(10_000) for _ in range(12)])
        client.call("QUOTA", "SET", "database-bytes", 0, "100k")
        for _ in range(5):
            client.pipeline([("MULTI",), ("ATOMIC",), ("LPOP", "list"), ("GET", "list"), ("EXEC",)])
        assert str(client.call("SET", "more", VALUE)).startswith("QUOTA")


def test_a_replica_evicts_nothing(server):
    with server.connect() as client:
        client.pipeline([("SET", number, VALUE) for number in range(100)])
        client.call("QUOTA", "SET", "database-bytes", 0, "100k", "EVICT")
        assert client.call("REPLICAOF", "127.0.0.1", free_port(), "REPLACE") == b"OK"
        assert str(client.call("SET", "key", 1)).startswith("READONLY")
        assert client.call("DBSIZE") == 100


@pytest.mark.long
def test_rq_finishes_many_small_jobs_of_a_full_database(server):
    server.call("QUOTA", "SET", "database-bytes", 0, "200k")
    queue = rq.Queue(connection=redis.Redis(port=server.port, socket_timeout=WAIT_SECONDS))
    with pytest.raises(redis.ResponseError, match="QUOTA"):
        for _ in range(1000):
            queue.enqueue(len, "job")
    jobs, url = queue.jobs, f"redis://127.0.0.1:{server.port}"
    worker = ["worker", "--burst", "--quiet", "--worker-class", "rq.SimpleWorker", "-u", url]
    subprocess.run([sys.executable, "-c", "from rq.cli import main; main()", *worker], check=True)
    assert len(jobs) > 100
    assert [job.return_value() for job in jobs] == [3] * len(jobs)


@pytest.mark.long
def test_bullmq_drains_a_full_database(server):
    server.call("QUOTA", "SET", "database-bytes", 0, "500k")
    command = [*node_program("drain.js"), str(server.port)]
    count = int(subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=120).stdout)
    assert 100 < count == server.call("ZCARD", "bull:drain:completed")
