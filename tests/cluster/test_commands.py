"""What clients and operators ask of a cluster: `larder cluster`, CLUSTER, SENTINEL, ROLE, INFO, WAIT and LEVEL.

Crashes and partitions are tested in `test_failover.py` and `tests/crash`.
"""

import concurrent.futures
import contextlib
import functools
import hmac
import json
import os
import socket
import struct
import subprocess
import threading
import time
import urllib.request

import pytest
import redis
from redis.cluster import RedisCluster
from redis.sentinel import Sentinel

from tests.harness import Authority, Cluster, Connection, Node, Refused, encode, run_larder, wait_until
from tests.harness.nodejs import node_program
from tests.harness.waiting import WAIT_SECONDS

# Increments in one request, and leadership transfers during the test.
COUNTED_AT_ONCE, HANDOVER_COUNT = 10, 10
# More than the machine has CPUs.
SCRIPT_COUNT = 4 * (os.cpu_count() or 1)
# The protocol between nodes: the connection type for a snapshot, and the replies to an offer.
COPY, TAKEN, REFUSED = b"\x04", b"\x00", b"\x02"
# Precedes the connection type if an identity follows.
IDENTIFIED = b"\x0f"

# Connections fail while nodes restart.
eventually = functools.partial(wait_until, ignore=(OSError, EOFError, redis.RedisError))


def remove_through_itself(cluster, node):
    """Sends `larder cluster remove` to the member that is to be removed, which then exits."""
    ran = node.cli("remove", cluster.member_id(node))
    assert (ran.returncode, ran.stderr) == (0, "")
    assert " leader " in ran.stdout
    assert node.wait() == 0
    cluster.discard(node)


def join_flags(node):
    """Returns the flags of the command that `larder cluster add` prints."""
    printed = eventually(lambda: node.cli("add").stdout, "the command for a new node")
    return next(line.split() for line in printed.splitlines() if "--join" in line)[2:]


def test_a_single_node_explains_how_to_form_a_cluster(start_server):
    node = start_server()
    connection = node.connect()
    for words in ("INFO", "NODES", "MEMBERS", "SLOTS", "FORGET 1", "FAILOVER"):
        assert str(connection.call("CLUSTER", *words.split())) == "ERR This instance has cluster support disabled"
    assert str(connection.call("SENTINEL", "masters")).startswith("ERR unknown command 'SENTINEL'")
    assert connection.call("ROLE") == [b"master", 0, []]
    for task, status in (("status", 0), ("add", 1), ("transfer", 1)):
        ran = run_larder("cluster", task, "--port", node.port)
        assert ran.returncode == status
        assert "single node" in ran.stdout + ran.stderr and "--cluster-port" in ran.stdout + ran.stderr, ran


@pytest.mark.long
def test_every_node_lists_the_same_members(cluster):
    """Over RESP, HTTP and the command line."""
    for node in cluster.nodes:
        rows = node.members()
        assert sorted(rows) == [1, 2, 3]
        assert {row[b"state"] for row in rows.values()} == {b"ALIVE"}
        assert sorted(row[b"role"] for row in rows.values()) == [b"follower", b"follower", b"leader"]
        shown = node.cli("status").stdout
        assert len(shown.splitlines()) == 4
        found = node.http().request("GET", "/v1/cluster")
        assert found.status == 200
        assert sorted(row["port"] for row in json.loads(found.body)) == sorted(one.port for one in cluster.nodes)
    with urllib.request.urlopen(f"http://127.0.0.1:{cluster.leader().admin_port}/metrics", timeout=10) as answer:
        text = answer.read().decode()
    assert 'larder_cluster_members{state="ALIVE"} 3.0' in text and "larder_cluster_leads 1.0" in text, text
    document = json.loads(cluster.nodes[0].http().request("GET", "/v1/openapi.json").body)
    assert "/v1/cluster" in document["paths"]


def test_redis_cluster_commands_report_one_slot_range(cluster):
    leader = cluster.leader()
    leader.call("SET", "{user1000}.following", "x")
    for node in cluster.nodes:
        (row,) = node.call("CLUSTER", "SLOTS")
        assert row[:2] == [0, 16383]
        assert row[2][:2] == [b"127.0.0.1", leader.port]
        assert len(row) == 5
        own = node.call("CLUSTER", "MYID")
        assert len(own) == 40
        lines = node.call("CLUSTER", "NODES").decode().splitlines()
        assert len(lines) == 3
        (mine,) = (line for line in lines if "myself" in line)
        assert mine.split()[0].encode() == own
        (serving,) = (line for line in lines if line.endswith(" 0-16383"))
        assert "master" in serving and f"127.0.0.1:{leader.port}@{leader.cluster_port}" in serving, serving
        assert b"cluster_state:ok" in node.call("CLUSTER", "INFO")
        (shard,) = node.call("CLUSTER", "SHARDS")
        assert shard[:2] == [b"slots", [0, 16383]]
        assert node.call("CLUSTER", "KEYSLOT", "{user1000}.following") == 3443
        role = node.call("ROLE")
        assert role[0] == (b"master" if node is leader else b"slave")
        info = node.call("INFO", "replication").decode()
        assert ("role:master" in info and "connected_slaves:2" in info) == (node is leader), info
        assert node is leader or f"master_port:{leader.port}" in info, info
    assert leader.call("CLUSTER", "COUNTKEYSINSLOT", 3443) == 1
    assert leader.call("CLUSTER", "GETKEYSINSLOT", 3443, 10) == [b"{user1000}.following"]
    assert isinstance(leader.call("CLUSTER", "ADDSLOTS", 1), Refused)


@pytest.mark.long
def test_wait_counts_members_with_the_write_on_disk(cluster):
    for node in (cluster.leader(), cluster.follower()):
        connection = node.connect()
        for number in range(20):
            assert connection.call("SET", f"waited:{number}", number) == b"OK"
            assert connection.call("WAIT", 2, 10000) == 2
        assert connection.call("SET", "waited", "x") == b"OK"
        assert connection.call("WAITAOF", 1, 2, 10000) == [1, 2]
        begun = time.monotonic()
        assert connection.call("WAIT", 3, 300) == 2
        assert 0.3 <= time.monotonic() - begun


def test_only_a_client_with_capa_redirect_is_redirected(cluster):
    follower, leader = cluster.follower(), cluster.leader()
    connection = follower.connect()
    assert connection.call("CLIENT", "CAPA", "redirect") == b"OK"
    assert str(connection.call("SET", "redirected", 1)) == f"REDIRECT 127.0.0.1:{leader.port}"
    assert connection.call("PING") == b"PONG"
    assert follower.call("SET", "redirected", 1) == b"OK"


def test_consistency_level_of_a_connection_a_command_and_a_request(cluster):
    cluster.leader().call("DEL", "level:count")
    for node in (cluster.leader(), cluster.follower()):
        connection = node.connect()
        assert connection.call("LEVEL") == b"QUORUM"
        for level in ("ONE", "ALL", "STRONG", "QUORUM"):
            assert connection.call("LEVEL", level.lower(), "SET", "level", level) == b"OK"
            assert connection.call("LEVEL", "STRONG", "GET", "level") == level.encode()
            assert connection.call("LEVEL") == b"QUORUM"
        assert connection.call("LEVEL", "ALL") == b"OK"
        assert connection.call("INCR", "level:count") == (1 if node is cluster.leader() else 2)
        assert connection.call("LEVEL") == b"ALL"
        for wrong in (("MOST",), ("ONE", "LEVEL", "ONE"), ("ONE", "NOSUCH")):
            assert isinstance(connection.call("LEVEL", *wrong), Refused), wrong
        client = node.http()
        for level, reached in ((None, "majority"), ("quorum", "majority"), ("all", "all"), ("strong", "majority")):
            headers = {"Larder-Level": level} if level else {}
            put = client.request("PUT", "/v1/kv/level", b"http", headers)
            assert (put.status, put.headers["larder-durability"]) == (204, reached)
        assert client.request("PUT", "/v1/kv/level", b"x", larder_level="one").headers["larder-durability"] in (
            "os",
            "disk",
        )
        assert client.request("GET", "/v1/kv/level", larder_level="strong").body == b"x"
        assert client.request("GET", "/v1/kv/level", larder_level="most").status == 400


@pytest.mark.long
@pytest.mark.crash
def test_only_level_all_reports_a_missing_member(cluster):
    """The write is applied in spite of the error."""
    follower, leader = cluster.follower(), cluster.leader()
    assert leader.call("LEVEL", "ALL", "SET", "missed", "w") == b"OK"
    follower.kill()
    try:
        connection = leader.connect()
        refused = connection.call("LEVEL", "ALL", "SET", "missed", "x")
        assert str(refused).startswith("NOREPLICAS only 1 of 2"), refused
        answer = leader.http().request("PUT", "/v1/kv/missed", b"y", larder_level="all")
        assert answer.status == 503
        assert connection.call("GET", "missed") == b"y"
        assert connection.call("LEVEL", "STRONG", "GET", "missed") == b"y"
        # A command that has written nothing keeps its own error.
        assert "syntax error" in str(connection.call("LEVEL", "ALL", "SET", "missed", "v", "EX"))
        for node in cluster.running():
            assert "WRONGTYPE" in str(node.call("LEVEL", "ALL", "LPUSH", "missed", "v"))
        fails_late = "redis.call('SET', KEYS[1], 'v') return redis.error_reply('late')"
        assert "NOREPLICAS" in str(connection.call("LEVEL", "ALL", "EVAL", fails_late, 1, "missed"))
    finally:
        follower.start()
    eventually(lambda: connection.call("LEVEL", "ALL", "SET", "missed", "z") == b"OK", "all have it")


def test_a_forwarded_client_keeps_its_reply_mode(cluster):
    follower = cluster.follower()
    connection = follower.connect()
    connection.send(encode("CLIENT", "REPLY", "OFF") + encode("SET", "silent", "x"))
    assert connection.call("CLIENT", "REPLY", "ON") == b"OK"
    assert connection.call("GET", "silent") == b"x"
    connection = follower.connect()
    connection.send(encode("CLIENT", "REPLY", "SKIP") + encode("SET", "silent", "y"))
    assert connection.call("GET", "silent") == b"y"


@pytest.mark.long
def test_xread_block_after_readonly_waits_at_the_leader(cluster):
    follower, leader = cluster.follower(), cluster.leader()
    leader.call("DEL", "awaited")
    connection = follower.connect()
    assert connection.call("READONLY") == b"OK"
    connection.send(encode("XREAD", "BLOCK", 0, "STREAMS", "awaited", 0))
    eventually(lambda: b"cmd=xread" in leader.call("CLIENT", "LIST"), "the leader has the reader")
    leader.call("XADD", "awaited", "1-1", "field", "value")
    assert connection.read() == [[b"awaited", [[b"1-1", [b"field", b"value"]]]]]


@pytest.mark.long
def test_pipelines_run_once_during_leadership_transfers(cluster):
    is_over = threading.Event()

    def count(node: Node) -> None:
        name, total = f"counted:{node.port}", 0
        with contextlib.closing(node.http()) as client:
            while not is_over.is_set() or total == 0:
                answer = client.request("POST", "/v1/pipeline", [["INCR", name]] * COUNTED_AT_ONCE)
                assert answer.json() == [{"result": total + 1 + index} for index in range(COUNTED_AT_ONCE)]
                total += COUNTED_AT_ONCE
        assert int(node.call("GET", name)) == total

    with concurrent.futures.ThreadPoolExecutor() as pool:
        counts = [pool.submit(count, node) for node in cluster.nodes]
        try:
            for _ in range(HANDOVER_COUNT):
                cluster.leader().cli("transfer")
        finally:
            is_over.set()
        for one in counts:
            one.result()


@pytest.mark.long
@pytest.mark.crash
@pytest.mark.elections
def test_a_member_that_is_too_far_behind_gets_a_snapshot(cluster):
    """The leader's log begins at its last checkpoint after a restart."""
    behind = cluster.follower()
    behind.kill()
    rest = [node for node in cluster.nodes if node is not behind]
    for number in range(100):
        assert rest[0].call("SET", f"missed:{number}", "x") == b"OK"
    for node in rest:
        assert node.call("SAVE") == b"OK"
    for node in rest:
        node.stop()
        node.start()
        assert cluster.leader().call("SET", "behind", "x") == b"OK"
    behind.start()
    eventually(lambda: "installed the snapshot" in behind.log(), "it gets a copy")

    def has_all() -> bool:
        connection = behind.connect()
        assert connection.call("READONLY") == b"OK"
        return connection.call("EXISTS", "missed:99", "behind") == 2

    eventually(has_all, "it has what it missed")
    eventually(lambda: cluster.leader().call("LEVEL", "ALL", "SET", "behind", "y") == b"OK", "all have it")
    copies = sum(node.log().count("too far behind for the log; sending it a snapshot") for node in cluster.nodes)
    assert (copies, behind.log().count("installed the"), behind.log().count("data directory open")) == (1, 1, 2)


def offer_snapshot(cluster: Cluster, node: Node) -> socket.socket:
    """Connects to a member and offers it a snapshot, as a leader does. The next byte is the reply."""
    secret = (cluster.nodes[0].dir / "CLUSTER-SECRET").read_bytes().strip()
    link = socket.create_connection(("127.0.0.1", node.cluster_port), timeout=WAIT_SECONDS)
    nonces = link.recv(37, socket.MSG_WAITALL)[5:] + os.urandom(32)
    cluster_id = bytes.fromhex(node.call("CLUSTER", "MYID")[:32].decode())
    identity = cluster_id + struct.pack("<Q16sQQ", 77, b"", 0, 0) + b"\x02:1\x00" + b"a later field"
    purpose = IDENTIFIED + COPY + struct.pack(">H", len(identity)) + identity
    proof = hmac.digest(secret, b"dials" + nonces + purpose, "sha256")
    link.sendall(nonces[32:] + purpose + proof + struct.pack(">QQ", 1 << 40, 1 << 40))
    (length,) = struct.unpack(">H", link.recv(2, socket.MSG_WAITALL))
    assert link.recv(length + 32, socket.MSG_WAITALL).startswith(cluster_id)
    return link


@pytest.mark.long
def test_a_member_receives_one_snapshot_at_a_time(cluster):
    """A second snapshot would remove the first. If the sender disconnects, the next one is accepted."""
    behind = cluster.follower()
    with offer_snapshot(cluster, behind) as first, offer_snapshot(cluster, behind) as second:
        assert {first.recv(1), second.recv(1)} == {TAKEN, REFUSED}

    def is_taken() -> bool:
        with offer_snapshot(cluster, behind) as third:
            return third.recv(1) == TAKEN

    eventually(is_taken, "the next copy")


@pytest.mark.long
def test_sentinel_clients_find_the_leader(cluster):
    sentinel = Sentinel([("127.0.0.1", node.port) for node in cluster.nodes], socket_timeout=WAIT_SECONDS)
    assert sentinel.discover_master("larder") == ("127.0.0.1", cluster.leader().port)
    assert len(sentinel.discover_slaves("larder")) == 2
    master = sentinel.master_for("larder")
    assert master.set("sentinel", "x") is True
    assert sentinel.slave_for("larder").get("sentinel") == b"x"
    script = [*node_program("sentinel.js"), *(str(node.port) for node in cluster.nodes)]
    ran = subprocess.run(script, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
    assert (ran.returncode, ran.stderr) == (0, "")
    for node in cluster.nodes:
        assert node.call("SENTINEL", "get-master-addr-by-name", "any")[1] == str(cluster.leader().port).encode()
        assert node.call("SENTINEL", "CKQUORUM", "any").startswith(b"OK 3 usable")
        assert len(node.call("SENTINEL", "sentinels", "any")) == 2


@pytest.mark.long
@pytest.mark.serial
@pytest.mark.elections
def test_long_scripts_do_not_cause_an_election(cluster):
    """Endless scripts, and clients that wait for their keys, occupy all threads that serve clients."""
    term, leader = cluster.term(), cluster.leader()

    def ask(*words: object) -> str:
        return str(leader.call(*words))

    with concurrent.futures.ThreadPoolExecutor(SCRIPT_COUNT * 2) as pool:
        scripts = [pool.submit(ask, "EVAL", "while true do end", 1, f"held:{n}") for n in range(SCRIPT_COUNT)]
        writes = [pool.submit(ask, "SET", f"held:{n}", "x") for n in range(SCRIPT_COUNT)]
        # The first reply to a write says that a script has been running for long: for several times an election.
        concurrent.futures.wait(writes, return_when=concurrent.futures.FIRST_COMPLETED)
        while not all(script.done() for script in scripts):
            ask("SCRIPT", "KILL")
    assert any("BUSY" in write.result() for write in writes), [write.result() for write in writes]
    assert cluster.term() == term


@pytest.mark.long
@pytest.mark.serial
@pytest.mark.elections
def test_a_leadership_transfer_waits_for_a_running_script(cluster):
    """If the other nodes elected a leader while the script runs, its writes would be lost."""
    term, leader = cluster.term(), cluster.leader()
    others = [node for node in cluster.running() if node is not leader]
    leader.call("CONFIG", "SET", "busy-reply-threshold", 500)
    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        pool.submit(leader.call, "EVAL", "while true do end", 1, "held")
        time.sleep(0.03)
        handover = pool.submit(leader.call, "CLUSTER", "FAILOVER")
        # Two times an election. If the handover was faster than the script, the script runs at the next leader.
        concurrent.futures.wait([handover], timeout=2)
        terms = [node.call("CLUSTER", "INFO") for node in others]
        assert handover.done() or all(b"log_term:%d\r" % term in info for info in terms), terms
        eventually(lambda: b"OK" in [node.call("SCRIPT", "KILL") for node in cluster.running()], "the script ends")
        answer = handover.result()
    # The command waits only for so long. If it comes late, it is refused at once, as others are while a script is slow.
    assert answer == b"OK" or "running" in str(answer), answer


@pytest.mark.long
def test_leadership_is_transferred_on_request(cluster):
    follower = cluster.follower()
    ran = cluster.leader().cli("transfer", str(cluster.member_id(follower)))
    assert (ran.returncode, ran.stderr) == (0, "")
    assert cluster.leader() is follower, ran.stdout
    ran = cluster.follower().cli("transfer")
    assert (ran.returncode, ran.stderr) == (0, "")
    assert cluster.leader() is not follower, ran.stdout
    assert "there is no member 77" in cluster.follower().cli("transfer", "77").stderr


@pytest.mark.long
def test_a_member_replies_to_its_own_removal(cluster):
    """A leader has to transfer leadership first."""
    for find in (cluster.leader, cluster.follower):
        cluster.add()
        cluster.term()
        remove_through_itself(cluster, find())
    assert len(cluster.leader().members()) == 3


@pytest.mark.long
@pytest.mark.elections
def test_a_joining_node_waits_for_a_leader(cluster):
    """As when all machines of a cluster start at the same time."""
    others = cluster.nodes[1:]
    node = cluster.create_node(*join_flags(cluster.nodes[0]))
    for other in others:
        other.kill()
    eventually(lambda: "No member leads" in cluster.nodes[0].cli("status").stdout, "nobody leads")
    node.spawn()
    eventually(lambda: "waiting for the cluster: it has no leader" in node.log(), "it says what it waits for")
    for other in others:
        other.start()
    cluster.wait_until_joined(node)
    remove_through_itself(cluster, node)


@pytest.mark.long
@pytest.mark.elections
def test_a_dead_member_is_shown_and_removed(cluster):
    """ALIVE becomes SUSPECT, then DEAD. A member that the majority needs cannot be removed."""
    victim = cluster.leader()
    number = cluster.member_id(victim)
    victim.kill()
    other = cluster.leader()
    for state in (b"SUSPECT", b"DEAD"):
        eventually(lambda state=state: cluster.follower().members()[number][b"state"] == state, state.decode())
    is_logged = "a member is not responding: it is DEAD"
    eventually(lambda: any(is_logged in node.log() for node in cluster.running()), "the log says so")
    follower = cluster.follower()
    assert "no majority" in other.cli("remove", str(cluster.member_id(follower))).stderr
    ran = follower.cli("remove", str(number))
    assert (ran.returncode, ran.stderr) == (0, "")
    eventually(lambda: number not in other.members(), "all know of the removal")
    assert other.call("SET", "after", "x") == b"OK"
    victim.start()
    assert victim.wait() == 0
    assert "was removed from its cluster" in victim.log(), "the removed member says so"
    rescue = ["cluster", "rescue", "--data-dir", victim.dir]
    refused = run_larder(*rescue)
    assert refused.returncode == 1 and "was removed from its cluster" in refused.stderr, refused


@pytest.mark.long
@pytest.mark.crash
@pytest.mark.elections
def test_the_last_survivor_is_rescued(start_cluster):
    """`larder cluster rescue` on one of two members, after the other is lost."""
    cluster = start_cluster(size=2)
    assert cluster.leader().call("LEVEL", "ALL", "SET", "after", "x") == b"OK"
    cluster.term()
    lost, survivor = cluster.leader(), cluster.follower()
    eventually(lambda: survivor.call("LEVEL", "ONE", "GET", "after") == b"x", "the follower has applied the write")
    lost.kill()
    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        # It does not know yet that nobody leads.
        first = pool.submit(Connection(survivor.port, timeout=WAIT_SECONDS).call, "GET", "after")
        page = pool.submit(survivor.http().request, "GET", "/v1/kv/after")
        assert str(first.result()).startswith("CLUSTERDOWN"), first.result()
        assert (page.result().status, page.result().json()["code"]) == (503, "CLUSTERDOWN")
    shown = eventually(
        lambda: (text := survivor.cli("status").stdout) and "No member leads" in text and text, "no leader"
    )
    assert "larder cluster rescue" in shown and "entry" in shown, shown
    alone = survivor.connect()
    assert str(alone.call("GET", "after")).startswith("CLUSTERDOWN")
    assert alone.call("LEVEL", "ONE", "GET", "after") == b"x"
    assert survivor.http().request("GET", "/v1/kv/after", larder_level="one").body == b"x"
    rescue = ["cluster", "rescue", "--data-dir", survivor.dir]
    refused = run_larder(*rescue)
    assert refused.returncode == 5
    survivor.kill()
    ran = run_larder(*rescue)
    assert (ran.returncode, ran.stderr) == (0, "")
    survivor.start()
    eventually(lambda: survivor.call("GET", "after") == b"x", "the survivor serves what was acknowledged")
    assert len(survivor.members()) == 1


@pytest.mark.long
def test_nodes_use_tls_and_refuse_a_node_without_it(start_cluster, start_server, tmp_path):
    authority = Authority(tmp_path / "authority", "authority")
    certificate, key = authority.sign("node")
    files = ["--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", authority.certificate]
    cluster = start_cluster("--cluster-tls", *files)
    large = b"x" * (4 << 20)
    follower = cluster.follower().connect()
    assert follower.call("SET", "large", large) == b"OK"
    assert follower.call("GET", "large") == large
    assert follower.call("WAIT", 2, 10000) == 2
    flags = join_flags(cluster.nodes[0])
    assert "--tls-ca-cert-file" in flags
    plain = start_server(*flags[:4], ports=["cluster"], start=False)
    ran = run_larder(*plain.command()[1:])
    assert ran.returncode != 0 and "cluster-tls" in ran.stderr, ran


@pytest.mark.long
def test_redis_cluster_clients_are_redirected_to_the_leader(start_cluster):
    """MOVED, redis-py's RedisCluster and ioredis' Cluster, starting from a follower."""
    cluster = start_cluster("--cluster-enabled=yes")
    leader, follower = cluster.leader(), cluster.follower()
    assert str(follower.call("GET", "foo")) == f"MOVED 12182 127.0.0.1:{leader.port}"
    reading = follower.connect()
    assert reading.call("READONLY") == b"OK"
    assert reading.call("GET", "foo") is None
    client = RedisCluster("127.0.0.1", follower.port, socket_timeout=WAIT_SECONDS)
    for number in range(100):
        assert client.set(f"cluster:{number}", number) is True
    assert client.get("cluster:7") == b"7"
    assert leader.call("MSET", "one", 1, "two", 2) == b"OK"
    assert leader.call("MGET", "one", "two") == [b"1", b"2"]
    script = [*node_program("cluster.js"), str(follower.port)]
    ran = subprocess.run(script, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
    assert (ran.returncode, ran.stderr) == (0, "")


@pytest.mark.long
@pytest.mark.crash
@pytest.mark.elections
def test_redis_cluster_client_continues_after_the_leader_is_killed(start_cluster):
    cluster = start_cluster("--cluster-enabled=yes")
    cluster.term()
    client = RedisCluster("127.0.0.1", cluster.follower().port, socket_timeout=WAIT_SECONDS)
    assert client.set("before", "x") is True
    cluster.leader().kill()
    for node in cluster.running():
        assert len(node.call("CLUSTER", "SLOTS")) == 1, "clients find a master during the election"

    def writes() -> bool:
        return client.set("after", "x")

    eventually(writes, "RedisCluster goes on after the leader was killed")
    assert client.get("before") == b"x"
