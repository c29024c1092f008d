"""A node that cannot write names the cause, hands over its leaderships, and resumes by itself."""

import contextlib
import errno
import itertools
import os
import resource
import shutil
import struct

import pytest

from tests.harness import LARDER, Cluster, Http, Refused, wait_until
from tests.harness.amqp import (
    ACK,
    AUTO_DELETE,
    CHANNEL_CLOSE,
    CHANNEL_CLOSE_OK,
    CHANNEL_OPEN,
    CHANNEL_OPEN_OK,
    DELIVER,
    EXCLUSIVE,
    Wire,
    message,
    method,
)
from tests.harness.buckets import configure
from tests.harness.disk import Disk, run
from tests.harness.files import sizes, undisturbed
from tests.harness.health import QUIET_DISK, findings
from tests.harness.releases import RELEASE_360AD26, needs_360ad26
from tests.harness.shards import groups, key_in, shards_of, spread

FLAGS = f"{QUIET_DISK} --segment-bytes 1mb --partitions 4 --blob-free-min 0"
DISK_BYTES = 96 << 20
LARGE = os.urandom(300_000)
HAND_OVER_SECONDS, RESUME_SECONDS = 15, 30
needs_disk = pytest.mark.skipif(not os.access("/dev/loop-control", os.W_OK), reason="loop devices need root")


def fill(server):
    server.disk.fill_beside_reserve(server.pid)


@contextlib.contextmanager
def no_space(server):
    fill(server)
    yield
    server.disk.repair()


@contextlib.contextmanager
def no_inodes(server):
    filler = server.dir / ".inodes"
    filler.mkdir()
    with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
        for number in itertools.count():
            os.mknod(f"{filler}/{number}")
    yield
    shutil.rmtree(filler)


@contextlib.contextmanager
def limited(server, kind, limit):
    before = resource.prlimit(server.pid, kind)
    resource.prlimit(server.pid, kind, (limit, before[1]))
    yield
    resource.prlimit(server.pid, kind, before)


def no_descriptors(server):
    return limited(server, resource.RLIMIT_NOFILE, 3)


@contextlib.contextmanager
def read_only(server):
    """Makes the directories immutable, because permissions do not apply to root."""
    directories = [directory for directory, _, _ in os.walk(server.dir)]
    run("chattr", "+i", *directories)
    try:
        yield
    finally:
        run("chattr", "-i", *directories)


# The finding of each fault, and what replies and the log say.
CAUSES = {
    no_space: ("disk-full", "no space left"),
    no_inodes: ("disk-full", "inodes"),
    no_descriptors: ("descriptors-exhausted", "no file descriptors"),
    read_only: ("disk-unwritable", "not writable"),
}


@contextlib.contextmanager
def on_own_disk(start_server, flags=FLAGS, **options):
    server = start_server(flags, http=True, admin=True, start=False, **options)
    with contextlib.closing(Disk(server.dir, server.home / "disk.img", DISK_BYTES)) as server.disk:
        server.start()
        assert request(server, "PUT", "") < 300
        yield server


def request(server, method, name, body=None):
    with contextlib.closing(server.http()) as client:
        return client.request(method, f"/v1/blobs/box{name}", body).status


def wait_for_writes(server, timeout, keys=("key",)):
    def succeed():
        replies = {str(server.call("SET", key, value)) for key in keys for value in ("small", LARGE)}
        assert (replies, request(server, "PUT", "/blob", LARGE) // 100) == ({"b'OK'"}, 2)
        return True

    wait_until(succeed, "all writes succeed", timeout=timeout, ignore=(OSError, AssertionError))


def wait_until_healthy(server):
    def is_healthy():
        assert [finding for finding in findings(server).values() if finding["severity"] != "notice"] == []
        return True

    wait_until(is_healthy, "the findings clear", timeout=RESUME_SECONDS, ignore=(OSError, AssertionError))


def write_until_refused(client):
    """Returns the acknowledged keys and the error."""
    keys = []
    while (reply := client.call("SET", key := os.urandom(8), LARGE)) == b"OK":
        keys.append(key)
    return keys, reply


def check_single_node(server, fault):
    code, cause = CAUSES[fault]
    with server.connect() as client, contextlib.closing(server.http()) as http:

        def codes():
            return [finding["code"] for finding in http.request("GET", "/v1/health").json()["findings"]]

        assert client.call("PING") == b"PONG" and code not in codes()
        with fault(server):
            wait_until(lambda: codes()[:1] == [code], "an idle node finds the fault", timeout=HAND_OVER_SECONDS)
            keys, refusal = write_until_refused(client)
            assert isinstance(refusal, Refused) and cause in str(refusal)
            wait_until(lambda: cause in server.log(), "the log names the cause")
    wait_for_writes(server, RESUME_SECONDS)
    wait_until_healthy(server)
    return keys


@pytest.mark.long
@needs_disk
@pytest.mark.netns
def test_a_single_node_names_each_cause_and_resumes(start_server):
    with on_own_disk(start_server) as server:
        keys = [key for fault in CAUSES for key in check_single_node(server, fault)]
        server.restart(kill=True)
        assert server.call("MGET", *keys) == [LARGE] * len(keys)


@pytest.mark.long
@needs_disk
@pytest.mark.netns
@pytest.mark.parametrize("fault", [no_space, pytest.param(no_inodes, marks=pytest.mark.slow)])
def test_flushall_frees_a_full_disk(start_server, fault):
    with on_own_disk(start_server) as server, server.connect() as client:
        assert {client.call("SET", number, LARGE) for number in range(60)} == {b"OK"}
        with fault(server):
            write_until_refused(client)
            if fault is no_space:
                # Sealing a segment has freed its unused end.
                fill(server)
            assert client.call("FLUSHALL") == b"OK"
            wait_for_writes(server, RESUME_SECONDS)


@pytest.mark.long
@needs_disk
@pytest.mark.netns
def test_a_disk_that_is_filled_all_the_time_leaves_the_server_its_reserve(start_server):
    with on_own_disk(start_server) as server, server.connect() as client:
        assert {client.call("SET", number, LARGE) for number in range(60)} == {b"OK"}
        fill(server)
        write_until_refused(client)
        assert client.call("FLUSHALL") == b"OK"

        def has_freed_segments():
            for _ in range(100):
                fill(server)
            return len(sizes(server.dir, "journal/*.seg")) < 10

        wait_until(has_freed_segments, "a checkpoint succeeds", timeout=RESUME_SECONDS)


def is_ready(server):
    """Runs the readiness probe of `packaging/kubernetes.yaml`."""
    with contextlib.closing(Http(server.admin_port, host=server.host)) as client:
        return client.request("GET", "/health/ready").status == 200


REPLACE = "redis.call('DEL', KEYS[1]) return redis.call('SET', KEYS[1], string.rep(ARGV[1], 1000))"
PROLONG = "return redis.call('PEXPIRE', KEYS[1], ARGV[1])"
LONG_KEY = "k" * 4000


def replace_by_script(client, number):
    return client.call("EVAL", REPLACE, 1, "replaced", f"{number:0100}")


def replace_by_script_in_transaction(client, number):
    return client.pipeline([("MULTI",), ("EVAL", REPLACE, 1, "replaced", f"{number:0100}"), ("EXEC",)])[-1]


def prolong_by_script(client, number):
    return client.call("EVAL", PROLONG, 1, LONG_KEY, 10**9 + number)


def prolong_by_script_in_transaction(client, number):
    return client.pipeline([("MULTI",), ("EVAL", PROLONG, 1, LONG_KEY, 10**9 + number), ("EXEC",)])[-1]


def prolong_in_transaction(client, number):
    prolongs = [("PEXPIRE", LONG_KEY, 10**9 + 6 * number + step) for step in range(6)]
    return client.pipeline([("MULTI",), *prolongs, ("EXEC",)])[-1]


def repeat_until_refused(client, write):
    """Returns how often it succeeded."""
    count = next(number for number in range(1000) if "no space left" in str(write(client, number)))
    assert "no space left" in str(write(client, count))
    return count


@pytest.mark.long
@needs_disk
@pytest.mark.netns
@pytest.mark.parametrize(
    "write",
    [
        replace_by_script,
        replace_by_script_in_transaction,
        prolong_by_script,
        prolong_by_script_in_transaction,
        prolong_in_transaction,
    ],
)
def test_scripts_and_transactions_leave_the_reserve_to_deletions(start_server, write):
    with on_own_disk(start_server) as server, server.connect() as client:
        assert client.call("MSET", "replaced", "old", LONG_KEY, 1, "deleted", 1) == b"OK"
        assert {client.call("SET", number, LARGE) for number in range(60)} == {b"OK"}
        with no_space(server):
            write_until_refused(client)
            fill(server)
            # SET is refused early in the last segment. Only a script can fill it up to the reserve.
            repeat_until_refused(client, lambda *_: client.call("EVAL", REPLACE, 1, "ballast", "b" * 100))
            count = repeat_until_refused(client, write)
            assert (0 < count) == write.__name__.startswith("prolong"), "what adds no data runs while there is room"
            both = [("MULTI",), ("DEL", "deleted"), ("EVAL", REPLACE, 1, "replaced", "new" * 40), ("EXEC",)]
            assert str(client.pipeline(both)[-1]).startswith("EXECABORT")
            read = ("EVAL", "return redis.call(ARGV[1], KEYS[1])", 1, "replaced", "GET")
            assert client.call(*read) == client.call("GET", "replaced") == b"old", "nothing was applied in part"
            assert client.pipeline([("MULTI",), read, ("EXEC",)])[-1] == [b"old"]
            assert is_ready(server)
            assert client.call("DEL", "deleted") == 1
            assert client.call("FLUSHALL") == b"OK"
            wait_for_writes(server, RESUME_SECONDS)


@pytest.mark.long
@needs_disk
@pytest.mark.netns
@pytest.mark.parametrize("in_cluster", [False, True])
def test_a_burst_of_small_writes_leaves_the_reserve_to_deletions(start_server, in_cluster):
    with contextlib.ExitStack() as stack:
        if in_cluster:
            server = stack.enter_context(Cluster("--segment-bytes 1mb", size=1, elections=True)).leader()
        else:
            server = stack.enter_context(on_own_disk(start_server))
        client = stack.enter_context(server.connect())
        assert client.call("SET", "deleted", 1) == b"OK"
        fill(server)
        for size, count in (1 << 13, 16), (1, 100):
            burst = [("SET", "ballast", os.urandom(size)) for _ in range(count)]
            assert any(isinstance(client.pipeline(burst)[-1], Refused) for _ in range(5000))
        assert client.call("DEL", "deleted") == 1


def add_lasting(client):
    assert client.call("RPUSH", "lasting", *range(5000)) == 5000


def use_up_the_reserve(server, client):
    """Writes to a full disk until even a pop from the list of `add_lasting` is refused."""
    write_until_refused(client)
    fill(server)
    for command in ("EXPIRE", "lasting", 1_000_000), ("LPOP", "lasting"):
        assert any(isinstance(client.pipeline([command] * 200)[-1], Refused) for _ in range(5000))


@pytest.mark.long
@needs_disk
@pytest.mark.netns
@pytest.mark.parametrize("disconnects", [False, True])
def test_amqp_messages_are_settled_when_the_disk_has_room_again(start_server, disconnects):
    with (
        on_own_disk(start_server, amqp=True) as server,
        server.connect() as client,
        contextlib.closing(Wire(server.amqp_port)) as consumer,
    ):
        consumer.declare("q")
        consumer.consume("q")
        consumer.socket.sendall(message("q", b"x") * 20)
        for _ in range(20):
            consumer.wait(DELIVER)
        add_lasting(client)
        with no_space(server):
            use_up_the_reserve(server, client)
            # The first 10 are acknowledged. Closing the channel requeues the others.
            consumer.socket.sendall(method(1, ACK, struct.pack(">QB", 10, 1)))
            consumer.call(CHANNEL_CLOSE, bytes(7), CHANNEL_CLOSE_OK)
            if disconnects:
                consumer.close()
                wait_until(lambda: len(client.call("CLIENT", "LIST").splitlines()) == 1, "the connection has ended")
            assert client.call("AMQP", "LEASES", "q")
        wait_until(lambda: client.call("AMQP", "LEASES", "q") == [], "all are settled", timeout=RESUME_SECONDS)
        assert client.call("QLEN", "q") == 10


@pytest.mark.long
@needs_disk
@pytest.mark.netns
@pytest.mark.parametrize("flags", [EXCLUSIVE, AUTO_DELETE], ids=["exclusive", "auto-delete"])
def test_a_temporary_amqp_queue_is_deleted_when_the_disk_has_room_again(start_server, flags):
    with (
        on_own_disk(start_server, amqp=True) as server,
        server.connect() as client,
        contextlib.closing(Wire(server.amqp_port)) as consumer,
    ):
        consumer.declare("q", flags)
        consumer.consume("q")
        consumer.socket.sendall(message("q", b"x"))
        consumer.wait(DELIVER)
        add_lasting(client)
        with no_space(server):
            use_up_the_reserve(server, client)
            consumer.close()
            wait_until(lambda: "AMQP: cannot delete" in server.log(), "the deletion has failed")
        wait_until(lambda: client.call("EXISTS", "q") == 0, "the queue is deleted", timeout=RESUME_SECONDS)


@pytest.mark.long
@needs_disk
@pytest.mark.netns
def test_an_amqp_queue_that_is_declared_again_outlives_its_failed_deletion(start_server):
    with (
        on_own_disk(start_server, amqp=True) as server,
        server.connect() as client,
        contextlib.closing(Wire(server.amqp_port)) as owner,
    ):
        for queue in ("kept", "lost"):
            owner.declare(queue, EXCLUSIVE | AUTO_DELETE)
            owner.consume(queue)
            owner.socket.sendall(message(queue, b"x"))
            owner.wait(DELIVER)
        add_lasting(client)
        with no_space(server):
            use_up_the_reserve(server, client)
            owner.call(CHANNEL_CLOSE, bytes(7), CHANNEL_CLOSE_OK)
            owner.call(CHANNEL_OPEN, b"\0", CHANNEL_OPEN_OK)
            owner.declare("kept", EXCLUSIVE | AUTO_DELETE)
        wait_until(lambda: client.call("EXISTS", "lost") == 0, "the other queue is deleted", timeout=RESUME_SECONDS)
        wait_until(lambda: client.call("QLEN", "kept") == 1, "the message is requeued", timeout=RESUME_SECONDS)


@pytest.mark.long
@needs_disk
@pytest.mark.netns
def test_writes_that_exceed_their_arguments_leave_the_reserve(start_server):
    with on_own_disk(start_server) as server, server.connect() as client:
        # A string keeps its segment alive. Those of a list would be freed at some time, and then the commands would fit.
        client.pipeline([("SET", "large", LARGE * 10), ("SET", "first", 1)])
        with no_space(server):
            write_until_refused(client)
            fill(server)
            source = "redis.call('del', 'first') redis.call('rename', 'large', 'moved')"
            for commands in (
                [("RENAME", "large", "moved")],
                [("EVAL", source, 0)],
                [("MULTI",), ("DEL", "first"), ("RENAME", "large", "moved"), ("EXEC",)],
            ):
                assert "no space left" in str(client.pipeline(commands)[-1]), commands
                assert client.pipeline([("GET", "first"), ("STRLEN", "large")]) == [b"1", 10 * len(LARGE)]
            assert client.call("FLUSHALL") == b"OK"


@pytest.mark.long
@needs_disk
@pytest.mark.netns
def test_flushall_works_after_other_commands_have_used_the_reserve(start_server):
    with on_own_disk(start_server) as server, server.connect() as client:
        assert client.call("MSET", LONG_KEY, 1, "k", 1) == b"OK"
        with no_space(server):
            write_until_refused(client)
            fill(server)
            for key in (LONG_KEY, "k"):
                repeat_until_refused(client, lambda client, number, key=key: client.call("EXPIRE", key, 10**6 + number))
            assert client.call("FLUSHALL") == b"OK"


@pytest.mark.long
@needs_disk
@pytest.mark.netns
def test_any_script_runs_on_a_full_disk_while_the_journal_has_much_room(start_server):
    with on_own_disk(start_server, FLAGS.replace("1mb", "16mb")) as server, server.connect() as client:

        def has_begun_a_full_size_segment():
            # Segments grow. Their sizes depend on how much was written when each was allocated.
            assert client.call("SET", f"early:{client.call('DBSIZE')}", LARGE) == b"OK"
            return list(sizes(server.dir, "journal/*.seg").values()).count(16 << 20) == 2

        wait_until(has_begun_a_full_size_segment)
        fill(server)
        # These reach the beginning of the second segment.
        client.pipeline([("SET", number, LARGE) for number in range(60)])
        wait_until(lambda: server.info("persistence")["aof_last_write_status"] == "err", "there is no third segment")
        assert 0 < repeat_until_refused(client, replace_by_script)
        assert len(client.call("GET", "replaced")) == 100_000
        assert client.call("FLUSHALL") == b"OK"


@pytest.mark.long
@needs_disk
@pytest.mark.netns
@pytest.mark.elections
def test_every_node_stays_ready_when_all_disks_are_full(start_cluster):
    cluster = start_cluster(FLAGS, "--admin-bind *", disk_bytes=DISK_BYTES)
    node = cluster.leader()
    assert node.call("MSET", "replaced", "old", "deleted", 1) == b"OK"
    for member in cluster.nodes:
        fill(member)
    wait_until(lambda: "no space left" in str(node.try_call("SET", os.urandom(8), LARGE[:20_000])))
    wait_until(lambda: all(map(is_ready, cluster.nodes)), "all nodes are ready", timeout=HAND_OVER_SECONDS)
    wait_until(lambda: "no space left" in str(node.try_call("EVAL", REPLACE, 1, "replaced", "v" * 100)))
    assert sum(member.call("DEL", "deleted") for member in cluster.nodes) == 1
    assert cluster.follower().call("FLUSHALL") == b"OK"


@pytest.mark.long
@needs_disk
@pytest.mark.netns
def test_a_leader_with_room_leaves_the_space_of_full_followers_to_deletions(start_cluster):
    cluster = start_cluster(FLAGS, disk_bytes=DISK_BYTES)
    leader = cluster.leader()
    assert request(leader, "PUT", "") < 300
    assert {leader.call("SET", number, LARGE) for number in range(40)} == {b"OK"}
    for follower in set(cluster.nodes) - {leader}:
        fill(follower)
    for follower in set(cluster.nodes) - {leader}:
        wait_until(lambda follower=follower: "no space left" in follower.log(), "the follower finds the fault")
    wait_until(
        lambda: "no space left" in str(leader.call("SET", "small", 1)), "the leader refuses", timeout=HAND_OVER_SECONDS
    )
    assert (leader.call("GET", 0), leader.call("DEL", 0), leader.call("FLUSHALL")) == (LARGE, 1, b"OK")
    wait_for_writes(leader, RESUME_SECONDS)


def fill_followers(cluster, leader, key="small"):
    """Returns when the leader, which serves `key`, refuses to add data."""

    def is_refused():
        # A follower may have freed space since the last time, as after a checkpoint.
        for follower in set(cluster.nodes) - {leader}:
            fill(follower)
        return "no space left" in str(leader.call("SET", key, 1))

    wait_until(is_refused, "the leader refuses", timeout=RESUME_SECONDS)


def has_spare_segment(node):
    return undisturbed(lambda: max(node.dir.glob("journal/*.seg")).read_bytes())[64:] == bytes((1 << 20) - 64)


def use_up_room(cluster, leader, write):
    """Repeats a write until the followers have no room for it. What they free meanwhile is taken from them."""

    def is_refused(client, number):
        for follower in set(cluster.nodes) - {leader}:
            fill(follower)
        return "no space left" in str(write(client, number))

    with leader.connect() as client:
        # A burst can be refused until the followers have reported their room again.
        count = next(number for number in range(2000) if is_refused(client, number) and is_refused(client, number))
    assert count, "what adds no data runs while there is room"


def prolong_in_pipeline(client, number):
    return client.pipeline([("PEXPIRE", "kept", 10**9 + 4000 * number + step) for step in range(4000)])[0]


@pytest.mark.long
@needs_disk
@pytest.mark.netns
@pytest.mark.parametrize("write", [prolong_in_pipeline, prolong_by_script, prolong_in_transaction])
def test_a_leader_accepts_only_what_its_full_followers_can_store(start_cluster, write):
    cluster = start_cluster(FLAGS, disk_bytes=DISK_BYTES)
    leader = cluster.leader()
    assert request(leader, "PUT", "") < 300
    assert leader.call("MSET", "kept", "old", LONG_KEY, 1, "deleted", 1) == b"OK"
    assert {leader.call("SET", number, LARGE) for number in range(40)} == {b"OK"}
    fill_followers(cluster, leader)
    use_up_room(cluster, leader, write)
    assert [node.call("GET", "kept") for node in cluster.nodes] == [b"old"] * 3
    assert leader.call("DEL", "deleted") == 1, "what frees nothing leaves half of the reserve"
    assert leader.call("FLUSHALL") == b"OK"
    wait_for_writes(leader, RESUME_SECONDS)


# Writes that free nothing, and can be repeated. The last one has a record only if another node has sent it.
FUTILE_WRITES = [
    [("EXPIRE", "lasting", 1_000_000)],
    [("GETEX", "kept", "EX", 1_000_000), ("PERSIST", "kept")],
    [("RENAME", "kept", "moved"), ("RENAME", "moved", "kept")],
    [("SMOVE", "set", "other", "a"), ("SMOVE", "other", "set", "a")],
    [("XCLAIM", "stream", "group", "consumer", 0, "1-1", "FORCE", "JUSTID")],
    [("BLOB", "DEL", "box", "blob", "WITHVERSION")],
    [("MULTI",), ("DEL", "absent"), ("EXPIRE", "lasting", 1_000_000), ("EXEC",)],
    [("EVAL", "return redis.call('PUBLISH', 'channel', 'message')", 0)],
]
REMOVALS = [
    [("DEL", "deleted:0")],
    [("GETDEL", "deleted:1")],
    [("MULTI",), ("UNLINK", "deleted:2"), ("EXEC",)],
    [("EVAL", "return redis.call('DEL', KEYS[1])", 1, "deleted:3")],
    [("BZPOPMIN", "deleted:4", 1)],
]


def check_only_removals_use_up_the_reserve(leader, entry, full_nodes):
    """Sends the commands to `entry`."""

    def is_refused(commands):
        return any("no space left" in str(reply) for reply in client.pipeline(commands))

    configure(leader, "box", "versioning", {"Status": "Enabled"})
    with entry.connect() as client:
        add_lasting(client)
        setup = [("SET", key, 1) for key in ("kept", *(f"deleted:{number}" for number in range(4)))]
        setup += [("ZADD", "deleted:4", 1, "a"), ("SADD", "set", "a"), ("XADD", "stream", "1-1", "a", 1)]
        setup += [("XGROUP", "CREATE", "stream", "group", 0), *itertools.chain(*FUTILE_WRITES)]
        assert not any(isinstance(reply, Refused) for reply in client.pipeline(setup))
        for node in full_nodes:
            fill(node)
        wait_until(lambda: is_refused([("SET", "ballast", LARGE[:20_000])]), "growth is refused")
        for commands in FUTILE_WRITES:
            # Each of these would take more than the reserve.
            for _ in range(400 if commands is FUTILE_WRITES[0] else 20):
                for node in full_nodes:
                    fill(node)
                client.pipeline(commands * 100)
        assert is_refused(FUTILE_WRITES[0])
        assert [commands for commands in REMOVALS if is_refused(commands)] == []
        assert client.call("EXISTS", *(f"deleted:{number}" for number in range(5))) == 0
        assert any(is_refused([("LPOP", "lasting")]) for _ in range(5000))
        assert "Deletes succeed only while they fit" in str(client.call("DEL", "lasting", LONG_KEY))
        assert client.call("FLUSHALL") == b"OK"


@pytest.mark.long
@needs_disk
@pytest.mark.netns
def test_only_removals_use_up_the_reserve_of_a_single_node(start_server):
    with on_own_disk(start_server) as server:
        check_only_removals_use_up_the_reserve(server, server, [server])


@pytest.mark.long
@needs_disk
@pytest.mark.netns
def test_only_removals_use_up_the_reserve_of_full_followers(start_cluster):
    cluster = start_cluster(FLAGS, disk_bytes=DISK_BYTES)
    leader = cluster.leader()
    assert request(leader, "PUT", "") < 300
    check_only_removals_use_up_the_reserve(leader, cluster.follower(), set(cluster.nodes) - {leader})


@pytest.mark.long
@needs_disk
@pytest.mark.netns
def test_a_shard_accepts_only_what_its_full_followers_can_store(start_cluster):
    cluster = start_cluster(FLAGS, disk_bytes=DISK_BYTES)
    spread(cluster, 0, 2)
    shard = shards_of(cluster.leader(), 0)[-1]
    leader, key = next(node for node in cluster.nodes if cluster.member_id(node) == shard["leader"]), key_in(shard)
    long_key = "{" + key + "}" + LONG_KEY
    assert leader.call("MSET", key, "old", long_key, 1) == b"OK"
    fill_followers(cluster, leader, "{" + key + "}small")
    use_up_room(cluster, leader, lambda client, number: client.call("EXPIRE", long_key, 10**6 + number))
    assert [node.call("GET", key) for node in cluster.nodes] == [b"old"] * 3
    for node in cluster.nodes:
        node.disk.repair()
    wait_until(lambda: leader.call("SET", key, "new") == b"OK", "writes resume", timeout=RESUME_SECONDS)


def leave_free(node, free_bytes):
    spared = node.dir / ".spared"
    with open(spared, "wb") as file:
        os.posix_fallocate(file.fileno(), 0, free_bytes)
    node.disk.fill()
    spared.unlink()


@pytest.mark.long
@needs_disk
@pytest.mark.netns
@pytest.mark.elections
@pytest.mark.parametrize("is_spread", [False, True])
@pytest.mark.parametrize("value_count", [1, 2000])
def test_a_write_that_no_majority_can_store_is_discarded(start_cluster, is_spread, value_count):
    cluster = start_cluster(FLAGS, disk_bytes=DISK_BYTES)
    leader, key = cluster.leader(), "kept"
    if is_spread:
        spread(cluster, 0, 2)
        shard = shards_of(leader, 0)[-1]
        leader, key = next(node for node in cluster.nodes if cluster.member_id(node) == shard["leader"]), key_in(shard)
    assert leader.call("SET", key, "old") == b"OK"
    # The followers are not full yet, so the leader accepts the write.
    for follower in set(cluster.nodes) - {leader}:
        leave_free(follower, 3 << 20)
    values = {f"{{{key}}}{number}": os.urandom((20 << 20) // value_count) for number in range(value_count)}
    with leader.connect() as client, contextlib.suppress(OSError):
        assert isinstance(client.call("MSET", key, "new", *itertools.chain(*values.items())), Refused)
    for node in cluster.nodes:
        wait_until(lambda node=node: node.call("GET", key) == b"old", "reads go on", timeout=RESUME_SECONDS)
    wait_until(lambda: leader.call("DEL", key) == 1, "deletes go on", timeout=RESUME_SECONDS)
    for node in cluster.nodes:
        node.disk.repair()
    wait_until(lambda: leader.call("SET", key, LARGE) == b"OK", "writes resume", timeout=RESUME_SECONDS)
    assert leader.call("EXISTS", *values) == 0


@pytest.mark.long
@needs_disk
@pytest.mark.netns
def test_a_follower_takes_the_write_that_it_has_declined_when_it_has_space(start_cluster):
    cluster = start_cluster(FLAGS, disk_bytes=DISK_BYTES)
    leader, follower, term = cluster.leader(), cluster.follower(), cluster.term()
    leave_free(follower, 3 << 20)
    with leader.connect() as client:
        assert client.call("SET", "large", os.urandom(20 << 20)) == b"OK"
        wait_until(lambda: "no space left" in follower.log(), "the follower reports the fault")
        assert 1 << 20 < shutil.disk_usage(follower.dir).free, "no part of the value takes space"
        follower.disk.repair()
        wait_until(lambda: client.call("WAIT", 2, 100) == 2, "the follower catches up", timeout=RESUME_SECONDS)
    assert cluster.term() == term


@pytest.mark.long
@needs_disk
@pytest.mark.netns
def test_expiry_leaves_the_space_of_full_followers_to_deletions(start_cluster):
    cluster = start_cluster(FLAGS, disk_bytes=DISK_BYTES)
    leader = cluster.leader()
    assert leader.call("DEBUG", "SET-ACTIVE-EXPIRE", 0) == leader.call("MSET", "kept", "old", "deleted", 1) == b"OK"
    with leader.connect() as client:
        # The records that remove these keys exceed the two segments that a follower has.
        keys = [os.urandom(2000) for _ in range(2000)]
        assert set(client.pipeline([("SET", key, 1, "PX", 1) for key in keys])) == {b"OK"}
        assert client.call("WAIT", 2, 0) == 2
    # These writes have just begun a segment, and the next one is allocated in the background.
    wait_until(lambda: all(map(has_spare_segment, cluster.nodes)), "each node has a spare segment")
    fill_followers(cluster, leader)
    assert leader.call("DEBUG", "SET-ACTIVE-EXPIRE", 1) == b"OK"
    wait_until(
        lambda: int(leader.info("stats")["expired_keys"]), "expiry runs while the followers have a spare segment"
    )
    for number in range(20):
        assert (leader.call("EXPIRE", "kept", 10**6 + number), leader.call("GET", "kept")) == (1, b"old")
    assert leader.call("DEL", "deleted") == 1
    for node in cluster.nodes:
        node.disk.repair()
    wait_until(lambda: int(leader.info("stats")["expired_keys"]) == len(keys), "expiry resumes", timeout=RESUME_SECONDS)


@pytest.mark.long
@needs_disk
@needs_360ad26
@pytest.mark.netns
@pytest.mark.parametrize("is_leader_old", [False, True])
def test_full_followers_of_another_release_serve_reads_and_deletions(start_cluster, is_leader_old):
    cluster = start_cluster(FLAGS, disk_bytes=DISK_BYTES, program=RELEASE_360AD26)
    leader = cluster.leader()
    for node in set(cluster.nodes) - {leader} if is_leader_old else {leader}:
        node.program = LARDER
        node.restart()
    cluster.make_leader(leader)
    assert leader.call("MSET", "kept", "old", "deleted", 1) == b"OK"
    fill_followers(cluster, leader)
    assert (leader.call("GET", "kept"), leader.call("DEL", "deleted"), leader.call("FLUSHALL")) == (b"old", 1, b"OK")


@pytest.mark.long
@needs_disk
@pytest.mark.netns
def test_deleting_a_blob_needs_no_inode(start_server):
    with on_own_disk(start_server) as server:
        assert request(server, "PUT", "/blob", LARGE) < 300
        with no_inodes(server):
            assert request(server, "DELETE", "/blob") < 300
            wait_until(lambda: not server.blob_files(), "the file is removed", timeout=RESUME_SECONDS)


@pytest.mark.parametrize("sync", ["always", "os"])
def test_a_deleted_journal_stops_the_server(start_server, sync):
    server = start_server(FLAGS, sync=sync)
    wait_until(lambda: len(list(server.dir.glob("journal/*"))) == 2, "the next segment exists")
    assert server.call("SET", "key", "kept") == b"OK"
    shutil.rmtree(server.dir / "journal")
    if sync == "always":
        # The error is sent only if the process has not exited yet.
        with contextlib.suppress(ConnectionError):
            assert "MISCONF the journal cannot be written" in str(server.call("SET", "key", "lost"))
    assert server.wait() == 8
    assert "journal/00000001.seg: the file was deleted" in server.log()


@pytest.mark.long
@pytest.mark.elections
def test_followers_resume_after_they_could_not_write_large_values(start_cluster):
    cluster = start_cluster(FLAGS)
    leader = cluster.leader()
    assert request(leader, "PUT", "") < 300
    for follower in set(cluster.nodes) - {leader}:
        # The second follower's fault leaves a majority only if the first has resumed.
        with limited(follower, resource.RLIMIT_FSIZE, 1):
            for _ in range(5):
                wait_for_writes(leader, HAND_OVER_SECONDS)
    for node in cluster.nodes:
        wait_for_writes(node, RESUME_SECONDS)
        wait_until_healthy(node)


def refused_writes(server):
    """Even allocated space cannot be written, as on a full copy-on-write file system."""
    return limited(server, resource.RLIMIT_FSIZE, 100)


@pytest.mark.long
@needs_disk
@pytest.mark.netns
@pytest.mark.parametrize(
    ("fault", "shard_count"),
    [
        (read_only, 0),
        *(pytest.param(fault, 2, marks=pytest.mark.slow) for fault in (*CAUSES, refused_writes)),
    ],
)
@pytest.mark.elections
def test_a_leader_that_cannot_write_hands_over_and_resumes(start_cluster, fault, shard_count):
    cluster, keys = start_cluster(FLAGS, disk_bytes=4 * DISK_BYTES), ["key"]
    if shard_count:
        spread(cluster, 0, shard_count)
        keys = [key_in(shard) for shard in shards_of(cluster.leader(), 0)]
    victim = cluster.leader()
    member, (healthy, other) = cluster.member_id(victim), set(cluster.nodes) - {victim}
    assert request(victim, "PUT", "") < 300

    def has_handed_over():
        return not {shard["leader"] for shard in groups(healthy)["shards"]} & {member, None}

    with fault(victim):
        for _ in range(10):
            wait_for_writes(healthy, HAND_OVER_SECONDS, keys)
        wait_until(has_handed_over, "other nodes lead", timeout=HAND_OVER_SECONDS, ignore=(OSError, AssertionError))
    wait_until_healthy(victim)
    other.kill()
    wait_until(lambda: [victim.call("GET", key) for key in keys] == [LARGE] * len(keys), timeout=RESUME_SECONDS)
    wait_for_writes(victim, RESUME_SECONDS, keys)


@needs_disk
@pytest.mark.netns
@pytest.mark.slow
@pytest.mark.elections
def test_flushall_frees_the_full_disks_of_a_cluster(start_cluster):
    cluster = start_cluster(FLAGS, disk_bytes=DISK_BYTES)
    node = cluster.leader()
    assert request(node, "PUT", "") < 300
    assert {node.call("SET", number, LARGE) for number in range(60)} == {b"OK"}
    for member in cluster.nodes:
        fill(member)
    wait_until(lambda: "no space left" in str(node.try_call("SET", os.urandom(8), LARGE[:20_000])))
    wait_until(lambda: node.try_call("FLUSHALL") == b"OK", timeout=HAND_OVER_SECONDS)
    wait_for_writes(node, RESUME_SECONDS)


@pytest.mark.slow
@pytest.mark.elections
def test_the_open_file_limit_grows_with_the_replicas(start_cluster):
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, before[1]))
    try:
        cluster = start_cluster(FLAGS, "--maxclients 1000")
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)
    spread(cluster, 0, 2)
    wait_until(lambda: 1000 + 3 * 256 < resource.prlimit(cluster.nodes[0].pid, resource.RLIMIT_NOFILE)[0], timeout=10)
