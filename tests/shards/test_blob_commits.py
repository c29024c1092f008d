"""One commit stores rows and jobs of a spread or detached database together with blobs."""

import contextlib
import json
import uuid

import pytest

from tests.blobs.test_large_put import SMALLEST, download
from tests.crash.order_clients import Orders, audit_orders
from tests.crash.transaction_clients import atomically
from tests.harness import Background, Cluster, encode, run_threads, wait_until
from tests.harness.broker import open_channel
from tests.harness.catalog import change
from tests.harness.shards import detach, node_of, request, shards_of, spread, wait_for_shards
from tests.operations.recovery import mark, restored, wait_until_archived
from tests.shards.test_backup import back_up
from tests.shards.test_routing import connect, is_error
from tests.shards.test_transactions import wait_for_info

SPREAD, DETACHED, WHOLE = 0, 1, 2
SLOW = """
local function now() local time = redis.call('TIME') return time[1] * 1000 + time[2] / 1000 end
local deadline = now() + ARGV[1]
repeat until deadline < now()"""
KINDS = pytest.mark.parametrize("db", [SPREAD, DETACHED], ids=["spread", "detached"])


@pytest.fixture(scope="module")
def shared():
    with Cluster("--partitions 4", amqp=True) as cluster:
        spread(cluster, SPREAD, 2)
        detach(cluster, DETACHED)
        assert cluster.leader().call("BLOB", "CREATE", "box") == b"OK"
        yield cluster


@pytest.fixture
def name():
    return uuid.uuid4().hex


def put(name, body="body"):
    return ("BLOB", "PUT", "box", name, body)


def wait_until_clean(cluster, file_count):
    for node in cluster.nodes:
        wait_for_info(node, "locking_transactions", 0)
    wait_until(lambda: len(cluster.leader().blob_files()) == file_count, f"{file_count} files are left")


@KINDS
def test_a_row_a_job_and_a_file_commit_through_every_node(sharded, db, name):
    for node in sharded.nodes:
        blob = f"{name}-{node.number}"
        with connect(node, db) as client, connect(sharded.nodes[0], db) as worker:
            taken = Background(worker.call, "GETJOB", "FROM", f"{name}-mail")
            commit = [
                ("ATOMIC",),
                ("HINCRBY", name, "total", 1),
                put(blob, SMALLEST),
                ("ADDJOB", f"{name}-mail", blob, 0),
            ]
            ok, total, etag, job = atomically(client, *commit)
            assert (ok, total) == (b"OK", node.number) and etag in client.call("BLOB", "HEAD", "box", blob)
            assert taken.result()[0][1:] == [job, blob.encode()]
        assert download(node, blob) == SMALLEST


@KINDS
def test_an_error_in_either_shard_undoes_both_and_leaves_no_file(sharded, db, name):
    file_count = len(sharded.leader().blob_files())
    with connect(sharded.follower(), db) as client:
        client.call("SET", f"{name}-text", "text")
        for failing, code in (
            (("INCR", f"{name}-text"), "not an integer"),
            (("BLOB", "PUT", "none", "a", "b"), "NOBUCKET"),
        ):
            reply = atomically(client, ("ATOMIC",), ("SET", name, 1), put(name, SMALLEST), failing)
            assert is_error(reply, "EXECABORT", code), reply
            assert (client.call("EXISTS", name), download(sharded.leader(), name)) == (0, None)
        wait_until_clean(sharded, file_count)
        stored, refused = atomically(client, put(name), ("INCR", f"{name}-text"))
        assert isinstance(stored, bytes) and is_error(refused, "ERR value")


@KINDS
def test_a_changed_watched_key_keeps_the_blob_from_being_stored(sharded, db, name):
    with connect(sharded.nodes[1], db) as client, connect(sharded.nodes[2], db) as other:
        client.call("WATCH", name)
        other.call("SET", name, 1)
        assert atomically(client, put(name)) is None and download(sharded.leader(), name) is None
        client.call("WATCH", name)
        assert atomically(client, put(name)) and download(sharded.leader(), name) == b"body"


@KINDS
def test_scripts_and_commands_on_several_keys_or_the_database_take_part(sharded, db, name):
    script = ("EVAL", "return redis.call('INCR', ARGV[1])", 0, f"{name}-counter")
    with connect(sharded.nodes[1], WHOLE) as client, sharded.nodes[2].connect() as listener:
        listener.call("SUBSCRIBE", name)
        replies = atomically(
            client, ("SELECT", db), ("SET", name, 1), put(name), ("RENAME", name, f"{name}-new"), ("PUBLISH", name, "x")
        )
        assert [replies[1], *replies[3:]] == [b"OK", b"OK", 1] and listener.read()[2] == b"x"
        assert atomically(client, ("ATOMIC",), script, ("BLOB", "GET", "box", name), ("GET", f"{name}-new")) == [
            b"OK",
            1,
            b"body",
            b"1",
        ]
        assert atomically(client, ("KEYS", f"{name}-n*"), ("BLOB", "DEL", "box", name)) == [
            [b"%s-new" % name.encode()],
            1,
        ]
        assert is_error(atomically(client, script, put(name), ("ADDJOB", name, "job", 0)), "CROSSSHARD", "job queues")
        both = "redis.call('SET', KEYS[1], 1) return redis.call('BLOB', 'PUT', 'box', 'a', 'b')"
        assert is_error(client.call("EVAL", both, 1, name), "CROSSSHARD", "A script cannot")
        assert (client.call("EXISTS", name), download(sharded.leader(), name)) == (0, None)


@KINDS
def test_no_reader_sees_the_blob_and_the_row_differ(sharded, db, name):
    def work(index):
        with connect(sharded.nodes[index % 3], db) as client:
            for number in range(25):
                text = b"%d-%d" % (index, number)
                blob, row, *_ = atomically(
                    client,
                    ("BLOB", "GET", "box", name),
                    ("GET", name),
                    *([put(name, text), ("SET", name, text)] if index < 3 else []),
                )
                assert blob == row

    with connect(sharded.nodes[0], db) as client:
        atomically(client, put(name, "first"), ("SET", name, "first"))
    run_threads(*(lambda index=index: work(index) for index in range(6)))


def test_every_kind_of_command_waits_for_a_locked_key_of_a_detached_database(sharded, name):
    target, source = f"{name}-target", f"{name}-source"
    main = sharded.leader()
    leader = node_of(sharded, shards_of(main, DETACHED)[0]["leader"])

    def call(*command):
        with connect(leader, DETACHED) as client:
            return client.call(*command)

    moved = Background(call, "BLMOVE", source, target, "LEFT", "RIGHT", 0)
    wait_until(lambda: any(node.info("clients")["blocked_clients"] == "1" for node in sharded.nodes), "it is blocked")
    with connect(leader, DETACHED) as client, connect(main, WHOLE) as blocker:
        # The script keeps the partition of the bucket, so shard 0 cannot decide.
        blocker.send(encode("EVAL", SLOW, 1, "box", 1500))
        committed = Background(atomically, client, put(name), ("RPUSH", target, "first"))
        wait_until(
            lambda: (
                1 < sum(int(node.info("clients")["locking_transactions"]) for node in sharded.nodes) or committed.done()
            ),
            "the key is locked",
        )
        readers = [
            Background(call, *command)
            for command in (
                ("EVAL", "return redis.call('LINDEX', ARGV[1], 0)", 0, target),
                ("KEYS", target),
                ("LINDEX", target, 0),
            )
        ]
        assert call("RPUSH", source, "second") == 1
        assert committed.result()[1] == 1
        assert [reader.result() for reader in readers] == [b"first", [target.encode()], b"first"]
        assert moved.result(timeout=30) == b"second"


def test_work_on_copies_cannot_take_the_name_of_an_empty_amqp_queue(sharded, name):
    with open_channel(sharded.leader(), str(DETACHED)) as channel, connect(sharded.leader(), DETACHED) as client:
        channel.queue_declare(name)
        assert is_error(
            atomically(client, put(name), ("EVAL", "return 1", 0), ("SET", name, 1)), "CROSSSHARD", "queues"
        )
        assert client.call("EXISTS", name) == 0


def test_the_event_of_a_bucket_is_in_the_commit_and_wakes_its_worker(sharded, name):
    node, rules = sharded.nodes[1], [{"QueueArn": f"arn:larder:sqs::{WHOLE}:{name}", "Events": ["s3:ObjectCreated:*"]}]
    assert node.call("BLOB", "CREATE", name) == b"OK"
    assert node.call("BLOB", "SETCONFIG", name, "NOTIFICATION", json.dumps({"QueueConfigurations": rules})) == b"OK"
    with connect(node, SPREAD) as client, connect(sharded.leader(), WHOLE) as worker:
        taken = Background(worker.call, "GETJOB", "FROM", name)
        wait_for_info(sharded.leader(), "blocked_clients", 1)
        assert atomically(client, ("SET", name, 1), ("BLOB", "PUT", name, "photo", "body"))[0] == b"OK"
        assert b'"photo"' in taken.result(timeout=30)[0][2]


def test_permissions_policies_and_quotas_apply_in_shard_0(sharded, name):
    leader = sharded.leader()
    change(leader, "ACL", "SETUSER", name, "on", ">pw", f"~{name}*", "+@all")
    assert leader.call("BLOB", "CREATE", name) == b"OK"
    change(leader, "QUOTA", "SET", "bucket-bytes", name, 10)
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": f"arn:aws:s3:::{name}/denied"}
    assert leader.call("BLOB", "SETCONFIG", name, "POLICY", json.dumps({"Statement": [deny]})) == b"OK"
    with connect(sharded.follower(), SPREAD, name, "pw") as client:
        for blob, code in (
            (("box", "a", "x"), "previous errors"),
            ((name, "denied", "x"), "NOPERM"),
            ((name, "a", "x" * 11), "QUOTA"),
        ):
            reply = atomically(client, ("ATOMIC",), ("INCR", name), ("BLOB", "PUT", *blob))
            assert is_error(reply, "EXECABORT", code), reply
        assert atomically(client, ("INCR", name), ("BLOB", "PUT", name, "a", "x"))[0] == 1


def test_the_records_of_shard_0_are_no_part_of_the_catalog(sharded, name):
    with connect(sharded.follower(), SPREAD) as client, contextlib.closing(sharded.follower().http()) as api:
        atomically(client, put(name), ("SET", name, 1))
        change(sharded.leader(), "ACL", "SETUSER", name, "on")
        results = api.request("POST", "/v1/multi-exec?atomic=true", [put(name, "new"), ("INCR", name)]).json()
        assert results[1] == {"result": 2}
    assert b"tx:" not in (sharded.leader().dir / "CATALOG").read_bytes()


@pytest.mark.long
@pytest.mark.elections
def test_orders_stay_whole_while_nodes_are_killed_and_the_database_is_detached_and_spread(start_cluster):
    cluster = start_cluster("--partitions 4")
    orders = Orders(cluster.nodes)
    with orders.running():
        for words, count in ((("DETACH", 0), 1), (("SPREAD", 0, "SHARDS", 4), 4)):
            request(cluster, *words, "FORCE")
            wait_until(lambda: shards_of(cluster.leader(), 0)[0]["shard"], "the database has left shard 0")
            wait_for_shards(cluster, 0, count)
            for node in cluster.nodes:
                orders.wait_for(10)
                node.kill()
                orders.wait_for(10)
                node.start()
                cluster.wait_until_serving()
    orders.check()


@pytest.mark.long
@pytest.mark.elections
def test_backups_and_recoveries_have_whole_orders(start_cluster, tmp_path):
    archive = tmp_path / "archive"
    cluster = start_cluster("--partitions 4 --archive-interval 1 --archive", archive, size=2)
    node, sources = cluster.nodes[0], []
    spread(cluster, 0, 4)
    orders = Orders(cluster.nodes)
    back_up(node, archive)
    wait_until_archived(node)
    with orders.running():
        for number in range(3):
            orders.wait_for(15)
            sources += [(archive, "--until", mark(node)), (back_up(cluster.nodes[number % 2], tmp_path / str(number)),)]
        wait_until_archived(node)
        for one in cluster.nodes:
            one.kill()
    for source in [*sources, (archive, "--until", "latest")]:
        with restored(*source) as server:
            assert 15 <= len(audit_orders(server))
