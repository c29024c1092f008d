"""What operators and cluster clients see of the shards: CLUSTER SLOTS, `larder cluster`, INFO, metrics and the console."""

import re
import shutil
import subprocess

import pytest
from redis.cluster import RedisCluster
from redis.exceptions import RedisClusterException, RedisError
from redis.sentinel import Sentinel

from tests.harness import Cluster, wait_until
from tests.harness.nodejs import node_with_kills
from tests.harness.shards import (
    SLOT_COUNT,
    groups,
    key_in,
    node_of,
    repeated_after_elections,
    shards_of,
    wait_for_shards,
    wait_until_settled,
)

SPREAD, DETACHED, TRIED = 0, 3, 5
NAMES = [b"key:%d" % number for number in range(200)]


def cli(node, *args):
    ran = node.cli(*args)
    assert ran.returncode == 0, ran
    return ran.stdout


@pytest.fixture(scope="module")
def sharded():
    with Cluster("--cluster-enabled=yes", size=4) as cluster:
        assert "is being spread" in cli(cluster.nodes[-1], "spread", SPREAD, "--shards", 4)
        assert "is being detached" in cli(cluster.nodes[-1], "detach", DETACHED)
        assert "Shards: 6, settled." in cli(cluster.nodes[0], "wait", "--timeout", 120)
        wait_for_shards(cluster, SPREAD, 4)
        yield cluster


def connect(node, db):
    client = node.connect()
    assert client.call("SELECT", db) == b"OK"
    return client


def fill(cluster, db):
    with connect(cluster.nodes[0], db) as client:
        assert client.call("FLUSHDB") == b"OK"
        assert client.pipeline([("SET", name, name) for name in NAMES]) == [b"OK"] * len(NAMES)


def leader_of(cluster, shard):
    return node_of(cluster, shard["leader"])


def pairs(reply):
    return dict(zip(reply[::2], reply[1::2], strict=True))


@repeated_after_elections
def test_all_topology_commands_agree_with_the_shards(sharded):
    shards = shards_of(sharded.nodes[0], SPREAD)
    ranges = [(shard["first-slot"], shard["last-slot"], leader_of(sharded, shard).port) for shard in shards]
    masters = {port for _, _, port in ranges}
    assert len(masters) > 1
    for node in sharded.nodes:
        slots = node.call("CLUSTER", "SLOTS")
        assert [(first, last, master[1]) for first, last, master, *_ in slots] == ranges
        assert not masters & {replica[1] for row in slots for replica in row[3:]}
        lines = [line.split() for line in node.call("CLUSTER", "NODES").decode().splitlines()]
        ports = {line[0]: int(re.split("[:@]", line[1])[1]) for line in lines}
        assert sorted((*map(int, span.split("-")), ports[line[0]]) for line in lines for span in line[8:]) == ranges
        assert {ports[line[0]] for line in lines if "master" in line[2]} == masters
        listed = [
            replica.split()[0].decode()
            for name, port in ports.items()
            if port in masters
            for replica in node.call("CLUSTER", "REPLICAS", name)
        ]
        assert sorted(listed) == sorted(line[0] for line in lines if "slave" in line[2])
        found = []
        for entry in map(pairs, node.call("CLUSTER", "SHARDS")):
            (port,) = (row[b"port"] for row in map(pairs, entry[b"nodes"]) if row[b"role"] == b"master")
            found += [(first, last, port) for first, last in pairs(entry[b"slots"]).items()]
        assert sorted(found) == ranges
        info = node.call("CLUSTER", "INFO").decode().split()
        assert {"cluster_state:ok", f"cluster_slots_ok:{SLOT_COUNT}", f"cluster_size:{len(masters)}"} <= set(info)


@repeated_after_elections
def test_every_node_counts_the_keys_of_any_slot(sharded):
    fill(sharded, SPREAD)
    for shard in shards_of(sharded.nodes[0], SPREAD):
        key = key_in(shard, "counted")
        assert leader_of(sharded, shard).call("SET", key, 1) == b"OK"
        for node in sharded.nodes:
            slot = node.call("CLUSTER", "KEYSLOT", key)
            keys = node.call("CLUSTER", "GETKEYSINSLOT", slot, 100)
            assert key.encode() in keys and node.call("CLUSTER", "COUNTKEYSINSLOT", slot) == len(keys)


@repeated_after_elections
def test_redis_py_sees_each_key_once(sharded):
    with RedisCluster("127.0.0.1", sharded.nodes[-1].port) as client:
        client.flushdb()
        pipeline = client.pipeline()
        for name in NAMES:
            pipeline.set(name, name).get(name)
        assert pipeline.execute()[1::2] == client.mget_nonatomic(NAMES) == NAMES
        assert client.dbsize(target_nodes=client.PRIMARIES) == len(NAMES)
        assert sorted(client.scan_iter(count=7)) == sorted(client.keys(target_nodes=client.PRIMARIES)) == sorted(NAMES)
        script = client.script_load("return redis.call('GET', KEYS[1])")
        assert [client.evalsha(script, 1, name) for name in NAMES[:20]] == NAMES[:20]
        assert client.pipeline(transaction=True).set("{t}a", 1).incr("{t}a").execute()[-1] == 2


@repeated_after_elections
def test_a_client_that_selects_a_database_is_not_redirected(sharded):
    fill(sharded, SPREAD)
    for node in sharded.nodes:
        with connect(node, SPREAD) as client:
            assert client.call("MGET", *NAMES) == NAMES
            assert client.call("DBSIZE") == len(NAMES)


@repeated_after_elections
def test_a_forwarded_client_is_not_redirected_to_the_node_that_it_dialed(sharded):
    fill(sharded, SPREAD)
    with sharded.follower().connect() as client:
        assert len(client.call("CLUSTER", "MEMBERS")) == len(sharded.nodes)
        assert client.pipeline([("GET", name) for name in NAMES]) == NAMES


@pytest.mark.skipif(not shutil.which("redis-benchmark"), reason="redis-tools is not installed")
@repeated_after_elections
def test_the_tools_of_redis_find_the_slots(sharded):
    def run(*command, text=""):
        ran = subprocess.run(list(map(str, command)), input=text, capture_output=True, text=True, timeout=120, check=False)
        assert ran.returncode == 0, ran
        return ran.stdout + ran.stderr

    port = sharded.nodes[-1].port
    keys = [key_in(shard, "cli") for shard in shards_of(sharded.nodes[0], SPREAD)]
    assert run("redis-cli", "-c", "-p", port, text="".join(f"SET {key} 1\n" for key in keys)).count("OK") == len(keys)
    assert "All 16384 slots covered" in run("redis-cli", "--cluster", "check", f"127.0.0.1:{port}")
    output = run("redis-benchmark", "--cluster", "-p", port, "-t", "set,get", "-n", 400, "-c", 4, "-P", 10, "-q")
    assert output.count("requests per second") == 2 and "rror" not in output, output


@repeated_after_elections
def test_sentinel_clients_find_a_master_that_serves_every_key(sharded):
    sentinel = Sentinel([("127.0.0.1", node.port) for node in sharded.nodes])
    assert sentinel.discover_master("mymaster")[1] == sharded.leader().port
    with sentinel.master_for("mymaster", db=DETACHED) as client:
        assert client.set("sentinel", 1) and client.get("sentinel") == b"1"


@repeated_after_elections
def test_the_command_line_shows_the_shards(sharded):
    shards = groups(sharded.nodes[0])["shards"]
    for text in (cli(sharded.nodes[-1], "shards"), cli(sharded.nodes[-1], "status")):
        rows = [line.split() for line in text.splitlines() if re.match(r"\d+ +(main|detached|spread) ", line)]
        assert [(int(row[0]), int(row[7]), list(map(int, row[8:]))) for row in rows] == [
            (shard["shard"], shard["leader"], [replica["member"] for replica in shard["replicas"]]) for shard in shards
        ]
        assert [row[2:4] for row in rows[:2]] == [["1-2,4-15", "all"], ["0", "0-4095"]]
    assert "Shards: 6" in cli(sharded.nodes[0], "moves")


@repeated_after_elections
def test_a_trial_is_shown_and_blocks_the_change(sharded):
    node = sharded.nodes[-1]
    with connect(sharded.leader(), TRIED) as client:
        assert client.call("SET", "a", 1) == b"OK"
        assert "--try" in node.cli("spread", TRIED).stderr
        assert "trial of database 5 has begun" in cli(node, "spread", TRIED, "--try")
        assert client.call("RENAME", "a", "b") == b"OK"
    shown = r"Trial to spread database 5: 1 of the commands .*\n  CROSSSLOT"
    wait_until(lambda: re.search(shown, cli(node, "status")), "the refusal is counted")
    refused = node.cli("spread", TRIED)
    assert refused.returncode == 1 and "--force" in refused.stderr
    cli(node, "spread", TRIED, "--cancel")
    assert "Trial" not in cli(node, "moves")


@pytest.mark.parametrize(
    ("args", "status", "message"),
    [
        ("detach 16", 2, "16"),
        ("detach 4 --try --force", 2, "cannot be used with"),
        ("spread 4 --shards 1", 2, "--shards"),
        ("spread 4 --shards 9999", 1, "`partitions`"),
        ("detach 0", 1, "never join again"),
    ],
)
def test_a_wrong_request_is_refused(sharded, args, status, message):
    ran = sharded.nodes[0].cli(*args.split())
    assert ran.returncode == status and message in ran.stderr, ran


def test_cluster_clients_follow_a_change_of_leader(sharded):
    wait_until_settled(sharded)
    victim = leader_of(sharded, shards_of(sharded.nodes[0], SPREAD)[0])
    other = next(node for node in sharded.nodes if node is not victim)
    with RedisCluster("127.0.0.1", other.port) as client:
        assert node_with_kills("slots.js", other.port, victim.kill) == 1

        def write_and_read():
            pipeline = client.pipeline()
            for name in NAMES:
                pipeline.set(name, "after").get(name)
            return pipeline.execute()[1::2]

        found = wait_until(write_and_read, "redis-py finds the new leaders", ignore=(RedisError, RedisClusterException))
        assert found == [b"after"] * len(NAMES)
    victim.start()
    wait_until_settled(sharded)
