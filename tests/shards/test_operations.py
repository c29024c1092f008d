"""What operators and cluster clients see of the shards: CLUSTER SLOTS, `larder cluster`, INFO, metrics and the console."""

import contextlib
import os
import re
import shutil
import subprocess

import pytest
from playwright.sync_api import expect
from redis.cluster import RedisCluster
from redis.exceptions import RedisClusterException, RedisError
from redis.sentinel import Sentinel

from tests.harness import Cluster, wait_until
from tests.harness.console import Console, chromium
from tests.harness.http import Http
from tests.harness.nodejs import node_with_kills
from tests.harness.paths import ROOT
from tests.harness.shards import (
    SLOT_COUNT,
    groups,
    key_in,
    node_of,
    shards_of,
    wait_for_shards,
    wait_until_settled,
)
from tests.harness.waiting import WAIT_SECONDS

SPREAD, DETACHED, TRIED = 0, 3, 5
NAMES = [b"key:%d" % number for number in range(200)]


def cli(node, *args):
    ran = node.cli(*args)
    assert ran.returncode == 0, ran
    return ran.stdout


@pytest.fixture(scope="module")
def shared():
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


def metrics(node):
    lines = Http(node.admin_port).request("GET", "/metrics").body.decode().splitlines()
    return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines if line.startswith("larder_"))}


def held_by(cluster, node):
    member = cluster.member_id(node)
    return [shard for shard in groups(node)["shards"] if member in (replica["member"] for replica in shard["replicas"])]


def wait_for_counts(cluster, counts):
    def is_counted(node):
        fields = node.info("keyspace")
        assert all(fields.get(f"db{db}", "").startswith(count) for db, count in counts.items()), fields
        return True

    wait_until(lambda: all(map(is_counted, cluster.nodes)), "INFO has the counts", ignore=AssertionError)


def pairs(reply):
    return dict(zip(reply[::2], reply[1::2], strict=True))


def test_all_topology_commands_agree_with_the_shards(sharded):
    shards = shards_of(sharded.nodes[0], SPREAD)
    ranges = [(shard["first-slot"], shard["last-slot"], leader_of(sharded, shard).port) for shard in shards]
    masters = {port for _, _, port in ranges}
    assert len(masters) > 1
    for node in sharded.nodes:
        slots = node.call("CLUSTER", "SLOTS")
        by_slot = sorted((slot, master[1]) for first, last, master, *_ in slots for slot in range(first, last + 1))
        assert by_slot == [(slot, port) for first, last, port in ranges for slot in range(first, last + 1)]
        for index, row in enumerate(slots):
            assert masters & {replica[1] for replica in row[3:]} <= {earlier[2][1] for earlier in slots[:index]}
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


def test_every_node_counts_the_keys_of_any_slot(sharded):
    fill(sharded, SPREAD)
    for shard in shards_of(sharded.nodes[0], SPREAD):
        key = key_in(shard, "counted")
        assert leader_of(sharded, shard).call("SET", key, 1) == b"OK"
        for node in sharded.nodes:
            slot = node.call("CLUSTER", "KEYSLOT", key)
            keys = node.call("CLUSTER", "GETKEYSINSLOT", slot, 100)
            assert key.encode() in keys and node.call("CLUSTER", "COUNTKEYSINSLOT", slot) == len(keys)


def test_redis_py_sees_each_key_once(sharded):
    with RedisCluster("127.0.0.1", sharded.nodes[-1].port, socket_timeout=WAIT_SECONDS) as client:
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


def test_a_client_that_selects_a_database_is_not_redirected(sharded):
    fill(sharded, SPREAD)
    for node in sharded.nodes:
        with connect(node, SPREAD) as client:
            assert client.call("MGET", *NAMES) == NAMES
            assert client.call("DBSIZE") == len(NAMES)


def test_a_forwarded_client_is_not_redirected_to_the_node_that_it_dialed(sharded):
    fill(sharded, SPREAD)
    with sharded.follower().connect() as client:
        assert len(client.call("CLUSTER", "MEMBERS")) == len(sharded.nodes)
        assert client.pipeline([("GET", name) for name in NAMES]) == NAMES


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("redis-benchmark"), reason="redis-tools is not installed")
def test_the_tools_of_redis_find_the_slots(sharded):
    def run(*command, text=""):
        ran = subprocess.run(
            list(map(str, command)), input=text, capture_output=True, text=True, timeout=120, check=False
        )
        assert ran.returncode == 0, ran
        return ran.stdout + ran.stderr

    port = sharded.nodes[-1].port
    keys = [key_in(shard, "cli") for shard in shards_of(sharded.nodes[0], SPREAD)]
    assert run("redis-cli", "-c", "-p", port, text="".join(f"SET {key} 1\n" for key in keys)).count("OK") == len(keys)
    assert "All 16384 slots covered" in run("redis-cli", "--cluster", "check", f"127.0.0.1:{port}")
    output = run("redis-benchmark", "--cluster", "-p", port, "-t", "set,get", "-n", 400, "-c", 4, "-P", 10, "-q")
    assert output.count("requests per second") == 2 and "rror" not in output, output


def test_sentinel_clients_find_a_master_that_serves_a_detached_database(sharded):
    sentinel = Sentinel([("127.0.0.1", node.port) for node in sharded.nodes], socket_timeout=WAIT_SECONDS)
    assert sentinel.discover_master("mymaster")[1] == sharded.leader().port
    with sentinel.master_for("mymaster", db=DETACHED) as client:
        assert client.set("sentinel", 1) and client.get("sentinel") == b"1"


def test_the_command_line_shows_the_shards(sharded):
    shards = groups(sharded.nodes[0])["shards"]
    for text in (cli(sharded.nodes[-1], "shards"), cli(sharded.nodes[-1], "status")):
        rows = [line.split() for line in text.splitlines() if re.match(r"\d+ +(main|detached|spread) ", line)]
        assert [(int(row[0]), int(row[7]), list(map(int, row[8:]))) for row in rows] == [
            (shard["shard"], shard["leader"], [replica["member"] for replica in shard["replicas"]]) for shard in shards
        ]
        assert [row[2:4] for row in rows[:2]] == [["1-2,4-15", "all"], ["0", "0-4095"]]
    assert "Shards: 6" in cli(sharded.nodes[0], "moves")


def test_a_trial_is_shown_and_blocks_the_change(sharded):
    node = sharded.nodes[-1]
    with connect(sharded.leader(), TRIED) as client:
        assert client.call("SET", "a", 1) == b"OK"
        assert "--try" in node.cli("spread", TRIED).stderr
        assert "trial of database 5 has begun" in cli(node, "spread", TRIED, "--try")
        assert client.call("EVAL", "return redis.call('DBSIZE')", 0) == 1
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


def test_info_counts_whole_databases_on_every_node(sharded):
    for db in (SPREAD, DETACHED):
        fill(sharded, db)
        with connect(sharded.nodes[0], db) as client:
            assert client.pipeline([("EXPIRE", name, 5000) for name in NAMES[:10]]) == [1] * 10
    with connect(sharded.leader(), 7) as client:
        assert client.call("SET", "whole", 1) == b"OK"
    counted = "keys=200,expires=10,avg_ttl=4"
    wait_for_counts(sharded, {SPREAD: counted, DETACHED: counted, 7: "keys=1,"})
    for node in sharded.nodes:
        fields, member = node.info(), sharded.member_id(node)
        roles = {name: value.split(",")[0] for name, value in fields.items() if re.fullmatch(r"shard\d+", name)}
        assert roles == {
            f"shard{shard['shard']}": "role=leader" if shard["leader"] == member else "role=follower"
            for shard in held_by(sharded, node)
        }
        assert (fields["cluster_shards"], fields["cluster_shards_without_leader"]) == ("6", "0")


def test_memory_figures_cover_all_replicas_of_a_node(sharded):
    value_bytes = 200_000
    with connect(sharded.nodes[0], SPREAD) as client:
        for shard in shards_of(sharded.nodes[0], SPREAD):
            assert client.call("SET", key_in(shard, "large"), "x" * value_bytes) == b"OK"

    def is_covered(node):
        held, stats, shown = held_by(sharded, node), pairs(node.call("MEMORY", "STATS")), metrics(node)
        # A storage member has the empty tables of shard 0, too.
        sizes = {shard["shard"]: shard["used-memory"] for shard in [*held, groups(node)["shards"][0]]}
        expected = pytest.approx(sum(sizes.values()), abs=value_bytes / 2)
        assert int(node.info("memory")["used_memory"]) == expected
        assert stats[b"total.allocated"] == expected and shown["larder_memory_used_bytes"] == expected
        key_count = sum(value for name, value in shown.items() if name.startswith("larder_keys{"))
        assert stats[b"keys.count"] == key_count == sum(shard["keys"] for shard in held)
        return True

    wait_until(lambda: all(map(is_covered, sharded.nodes)), "the figures agree", ignore=AssertionError)


def test_prefixes_and_largest_keys_are_found_in_all_shards(sharded):
    fill(sharded, SPREAD)
    shards = shards_of(sharded.nodes[0], SPREAD)
    with connect(sharded.nodes[-1], SPREAD) as client:
        # In each shard, another prefix is larger than the one that is the largest in all.
        large = [key_in(shard, f"only{shard['shard']}:") for shard in shards]
        assert client.pipeline([("SET", key, "x" * 20_000) for key in large]) == [b"OK"] * 4
        assert client.pipeline([("SET", key_in(shard, "all:"), "x" * 10_000) for shard in shards]) == [b"OK"] * 4
        assert [row[:2] for row in client.call("MEMORY", "PREFIXES", "COUNT", 1)] == [[b"all:", 4]]
        rows = client.call("MEMORY", "PREFIXES")
        assert len(rows) == 6 and [b"key:", len(NAMES)] in [row[:2] for row in rows]
        for wrong in (("PREFIXES", "COUNT"), ("PREFIXES", "COUNT", 0), ("LARGEST", "x")):
            assert str(client.call("MEMORY", *wrong)).startswith("ERR")
        found, cursor = [], 0
        while cursor != b"0":
            cursor, rows = client.call("MEMORY", "LARGEST", cursor, "COUNT", 1000)
            found += [key.decode() for key, size in rows if size > 15_000]
        assert sorted(found) == sorted(large)


def test_a_command_is_counted_and_logged_once_where_it_runs(sharded):
    (shard,) = shards_of(sharded.nodes[0], DETACHED)
    leader = leader_of(sharded, shard)
    for node in sharded.nodes:
        assert node.call("CONFIG", "RESETSTAT") == node.call("SLOWLOG", "RESET") == b"OK"
    assert leader.call("CONFIG", "SET", "slowlog-log-slower-than", 0) == b"OK"
    for node in sharded.nodes:
        with connect(node, DETACHED) as client:
            assert client.call("PSETEX", f"brief-{node.number}", 1, "x") == b"OK"
    logged = [entry for entry in leader.call("SLOWLOG", "GET", -1) if entry[3][0].upper() == b"PSETEX"]
    assert leader.call("CONFIG", "SET", "slowlog-log-slower-than", 10_000) == b"OK"
    assert len(logged) == len(sharded.nodes)
    for node in sharded.nodes:
        calls = node.info("commandstats").get("cmdstat_psetex", "calls=0").split(",")[0]
        assert calls == f"calls={len(sharded.nodes) if node is leader else 0}"
    wait_until(lambda: int(leader.info("stats")["expired_keys"]) == len(sharded.nodes), "the expired keys are counted")


def test_metrics_and_the_http_api_describe_each_shard(sharded):
    fill(sharded, DETACHED)
    with connect(sharded.nodes[0], DETACHED) as client:
        assert isinstance(client.call("ADDJOB", "mail", "body", 0), bytes)
    wait_for_counts(sharded, {DETACHED: "keys=201,"})
    (detached,) = shards_of(sharded.nodes[0], DETACHED)
    for node in (node_of(sharded, replica["member"]) for replica in detached["replicas"]):
        wait_until(lambda node=node: metrics(node).get('larder_queue_jobs{queue="3:mail"}') == 1, "the job is counted")
    for node in sharded.nodes:
        shown = metrics(node)
        assert shown[f'larder_shard_keys{{shard="{detached["shard"]}"}}'] == 201
        for shard in groups(node)["shards"]:
            names = ("leader", "replicas", "replicas_running", "memory_bytes")
            *values, used = (shown[f'larder_shard_{name}{{shard="{shard["shard"]}"}}'] for name in names)
            assert values == [shard["leader"], 3, 3] and used > 0
        rows = node.http().request("GET", "/v1/cluster").json()
        assert {row["port"]: [(shard["shard"], shard["leader"]) for shard in row["shards"]] for row in rows} == {
            one.port: [(shard["shard"], shard["leader"]) for shard in held_by(sharded, one)] for one in sharded.nodes
        }


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("chromium"), reason="chromium is not installed")
def test_the_console_draws_shards_on_nodes_and_counts_databases(sharded):
    fill(sharded, SPREAD)
    wait_for_counts(sharded, {SPREAD: "keys=200,"})
    node = sharded.nodes[-1]
    with chromium() as browser, contextlib.closing(Console(node, browser)) as console, console.page("nodes") as page:
        grid = page.get_by_role("table", name="Shards")
        for shard in groups(node)["shards"]:
            roles = {replica["member"]: "follower" for replica in shard["replicas"]} | {shard["leader"]: "leader"}
            cells = grid.get_by_role("row", name=f"Shard {shard['shard']} ").locator(".place")
            expect(cells).to_have_text([roles.get(member, "") for member in sorted(node.members())])
        cli(node, "detach", 9, "--try")
        expect(page.get_by_role("list", name="Changes of shards")).to_contain_text(
            "Trial to detach database 9: 0 commands"
        )
        cli(node, "detach", 9, "--cancel")
        console.show(page, "keys")
        expect(page.get_by_role("option", name="Database 0")).to_contain_text("200")


@pytest.mark.long
def test_a_shard_without_a_leader_is_named(sharded):
    sharded.allow_elections()
    shard = shards_of(sharded.nodes[0], DETACHED)[0]
    *victims, survivor = (node_of(sharded, replica["member"]) for replica in shard["replicas"])
    number = shard["shard"]
    for node in victims:
        node.pause()
    try:
        wait_until(
            lambda: survivor.info("keyspace").get("db3", "").endswith(f",missing_shards={number}"), "INFO names it"
        )
        assert metrics(survivor)[f'larder_shard_leader{{shard="{number}"}}'] == 0
        assert f"Shard {number} has no leader" in cli(survivor, "shards")
        slots = survivor.call("CLUSTER", "SLOTS")
        assert sum(last - first + 1 for first, last, *_ in slots) == SLOT_COUNT, "clients still find every slot"
    finally:
        for node in victims:
            node.resume()


@pytest.mark.long
def test_cluster_clients_follow_a_change_of_leader(sharded):
    sharded.allow_elections()
    victim = leader_of(sharded, shards_of(sharded.nodes[0], SPREAD)[0])
    other = next(node for node in sharded.nodes if node is not victim)
    with RedisCluster("127.0.0.1", other.port, socket_timeout=WAIT_SECONDS) as client:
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


def test_the_only_shard_of_a_cluster_has_its_keys_counted(start_cluster):
    node = start_cluster(size=1).leader()
    assert node.call("MSET", "a", 1, "b", 2) == b"OK"
    assert groups(node)["shards"][0]["keys"] == metrics(node)['larder_shard_keys{shard="0"}'] == 2
    assert "shard" not in cli(node, "status")


@pytest.mark.slow
def test_the_script_starts_a_sharded_cluster_that_grows_and_shrinks(start_server, tmp_path):
    program = start_server(start=False).command()[0]

    def run(*command):
        options = {"env": os.environ | {"LARDER": program}, "capture_output": True, "text": True, "timeout": 900}
        ran = subprocess.run(list(map(str, command)), check=False, **options)
        assert ran.returncode == 0, ran
        return ran.stdout + ran.stderr

    script = ROOT / "scripts" / "cluster.sh"
    try:
        started = run(script, "start", 3, "--dir", tmp_path, "--spread", 0)
        assert "Shards: 5, settled." in started
        port = re.search(r"node=1 .*resp=(\d+)", started)[1]
        assert "node=6 " in run(script, "add", 3, "--dir", tmp_path)
        assert "Shards: 9, settled." in run(program, "cluster", "wait", "--port", port)
        assert "the replicas of member 2 must move first" in run(program, "cluster", "remove", 2, "--port", port)
    finally:
        run(script, "stop", "--dir", tmp_path)
