"""The comparison of replicas: `larder cluster verify`, and the same in the background."""

import contextlib
import random
import struct
import threading
from collections.abc import Iterator

import pytest

from tests.harness import Background, Cluster, Http, Node, Refused, run_larder, wait_until
from tests.harness.catalog import change
from tests.harness.features import clear_features, upgrade
from tests.harness.health import findings, wait_for_finding

pytestmark = pytest.mark.long

REPLICAS_DIFFER = 11
ORIGINAL, TAMPERED = b"ORIGINAL", b"TAMPERED"
SMALL_SEGMENTS = "--segment-bytes 1mb"
SEGMENT_HEADER_BYTES, RECORD_HEADER_BYTES = 32, 48


def crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc


CRC_TABLE = [crc_of_byte(byte) for byte in range(256)]


def crc32c(data: bytes | bytearray) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = crc >> 8 ^ CRC_TABLE[(crc ^ byte) & 0xFF]
    return crc ^ 0xFFFFFFFF


def rewrite_journal(node: Node) -> None:
    """Replaces ORIGINAL with TAMPERED in all records, and corrects their checksums (docs/format.md)."""
    for path in (node.dir / "journal").glob("*.seg"):
        data, at = bytearray(path.read_bytes()), SEGMENT_HEADER_BYTES
        while any(data[at : at + RECORD_HEADER_BYTES]):
            header_crc, _, body_bytes = struct.unpack_from("<III", data, at)
            header, body = slice(at + 4, at + RECORD_HEADER_BYTES), slice(at + 48, at + 48 + body_bytes)
            if ORIGINAL in data[body]:
                mask = header_crc ^ crc32c(data[header])
                data[body] = data[body].replace(ORIGINAL, TAMPERED)
                struct.pack_into("<I", data, at + 4, crc32c(data[body]))
                struct.pack_into("<I", data, at, crc32c(data[header]) ^ mask)
            at += RECORD_HEADER_BYTES + (body_bytes + 7) // 8 * 8
        path.write_bytes(data)


def write(cluster: Cluster, *command: object) -> None:
    reply = cluster.leader().call(*command)
    assert not isinstance(reply, Refused), (command[:2], reply)


def configure(cluster: Cluster, *settings: object) -> None:
    for node in cluster.nodes:
        change(node, "CONFIG", "SET", *settings)


def as_dict(pairs: list) -> dict:
    return dict(zip((name.decode() for name in pairs[::2]), pairs[1::2], strict=True))


def results(report: list) -> dict[int, tuple[str, int]]:
    """Returns the result and the number of differing keys for each member."""
    members = map(as_dict, as_dict(report)["members"])
    return {member["member"]: (member["result"].decode(), member["keys-different"]) for member in members}


def verify(node: Node, *, unchecked: int = 0) -> list:
    """Runs CLUSTER VERIFY until no election interrupts it and at most `unchecked` members are left out."""

    def attempt() -> list | None:
        report = node.call("CLUSTER", "VERIFY")
        if isinstance(report, Refused):
            return None
        return report if sum(result == "unchecked" for result, _ in results(report).values()) <= unchecked else None

    return wait_until(attempt, "a comparison finishes", ignore=OSError)


def run_verify(node: Node, status: int) -> str:
    def attempt() -> str | None:
        ran = node.cli("verify")
        assert ran.returncode in (status, 1), ran
        return ran.stdout if ran.returncode == status else None

    return wait_until(attempt, f"`larder cluster verify` exits with status {status}")


def all_consistent(cluster: Cluster) -> dict[int, tuple[str, int]]:
    return {node.number: ("consistent", 0) for node in cluster.nodes}


def tamper(cluster: Cluster) -> Node:
    """Changes the data of a follower, and returns it."""
    assert results(verify(cluster.leader())) == all_consistent(cluster)
    node = cluster.follower()
    # After a clean shutdown, a checkpoint would cover the records.
    node.kill()
    rewrite_journal(node)
    node.start()
    return node


def metric(node: Node, name: str) -> float | None:
    lines = Http(node.admin_port).request("GET", "/metrics").body.decode().splitlines()
    return next((float(line.split()[-1]) for line in lines if line.startswith(f"larder_{name} ")), None)


def random_command(dice: random.Random) -> list[object]:
    key, hot, text = dice.randrange(3000), dice.randrange(4), dice.randbytes(dice.choice([4, 100, 3000])).hex()
    if dice.randrange(500) == 0:
        return dice.choice([["SWAPDB", 1, 2], ["QPURGE", f"queue:{hot}"], ["BGSAVE"], ["DEL", f"hash:{hot}"]])
    return dice.choice(
        [
            ["SET", f"string:{key}", text],
            ["SET", f"string:{key}", text * 2],
            ["SET", f"brief:{key}", text, "PX", dice.randrange(1, 50)],
            ["SET", f"large:{hot}", bytes(100_000)],
            ["APPEND", f"string:{key}", "more"],
            ["GET", f"string:{key}"],
            ["DEL", f"string:{key}"],
            ["RENAME", f"string:{key}", f"string:{key + 1}"],
            ["MOVE", f"string:{key}", 1],
            ["MSET", f"one:{key}", key, f"other:{key}", text],
            ["INCR", f"counter:{hot}"],
            ["HSET", f"hash:{hot}", key, text[:50]],
            ["HSET", f"fields:{key % 100}", key, text[:50]],
            ["HPEXPIRE", f"fields:{key % 100}", 20, "FIELDS", 1, key],
            ["SADD", f"set:{key % 50}", key, text[:8]],
            ["SPOP", f"set:{key % 50}"],
            ["ZADD", f"sorted:{key % 50}", dice.choice(["-0", dice.random()]), key],
            ["LPUSH", f"list:{key % 50}", text[:200], key],
            ["RPOP", f"list:{key % 50}"],
            ["XADD", f"stream:{hot}", "MAXLEN", "~", 300, "*", "field", text[:50]],
            ["XGROUP", "CREATE", f"stream:{hot}", "group", 0],
            ["XREADGROUP", "GROUP", "group", hot, "COUNT", 2, "STREAMS", f"stream:{hot}", ">"],
            ["ADDJOB", f"queue:{key % 20}", text, 0, "RETRY", 1],
            ["GETJOB", "NOHANG", "FROM", f"queue:{hot}"],
            ["BLOB", "PUT", "bucket", key, text[:300]],
        ]
    )


@contextlib.contextmanager
def write_load(cluster: Cluster) -> Iterator[None]:
    """Writes all types of keys, in pipelines, so that the leader is ahead of the commit."""
    is_over = threading.Event()

    def run(seed: int) -> None:
        dice = random.Random(seed)
        while not is_over.is_set():
            with contextlib.suppress(OSError), cluster.leader().connect() as connection:
                while not is_over.is_set():
                    connection.pipeline([random_command(dice) for _ in range(30)])

    write(cluster, "BLOB", "CREATE", "bucket")
    writers = [Background(run, seed) for seed in range(2)]
    try:
        yield
    finally:
        is_over.set()
        for writer in writers:
            writer.result()


@pytest.mark.elections
def test_a_difference_in_any_type_is_found(start_cluster):
    cluster = start_cluster(SMALL_SEGMENTS)
    many = [f"element:{number}" for number in range(3000)]
    pairs = [part for number, element in enumerate(many) for part in (number, element)]
    # One partition with several ranges of keys.
    write(cluster, "MSET", *(part for element in many for part in (f"{{tag}}{element}", "x")))
    differing = [
        ["SET", "{tag}short", ORIGINAL],
        ["SET", "long", bytes(300_000) + ORIGINAL],
        ["HSET", "small hash", "field", ORIGINAL],
        ["HSET", "large hash", *pairs, ORIGINAL, "value"],
        ["SADD", "set", *many, ORIGINAL],
        ["ZADD", "sorted set", *pairs, 5000, ORIGINAL],
        ["RPUSH", "list", *many, ORIGINAL],
        ["XADD", "stream", "*", "field", ORIGINAL],
        ["XGROUP", "CREATE", "stream with a group", ORIGINAL, 0, "MKSTREAM"],
        ["ADDJOB", "queue", ORIGINAL, 0],
        # One key is missing, and there is another one.
        ["SET", b"{tag}" + ORIGINAL, "x"],
    ]
    for command in differing:
        write(cluster, *command)
    node = tamper(cluster)
    expected = all_consistent(cluster) | {node.number: ("diverged", len(differing) + 1)}
    report = verify(node)
    assert results(report) == expected
    # The catalog has three rows: its version, the default user and `requirepass`.
    compared = len(many) + len(differing) + 3
    assert (as_dict(report)["keys-compared"], as_dict(report)["keys-skipped"]) == (compared, 0)

    # The same in the journal only, and with the wrong data on the leader.
    cluster.make_leader(node)
    configure(cluster, "maxmemory", 1)
    wait_until(lambda: (metric(node, "keys_spilled") or 0) >= 4, "values are spilled")
    large = ("large hash", "set", "sorted set", "list")
    wait_until(lambda: all(node.call("MEMORY", "USAGE", key) < 10_000 for key in large), "collections are paged")
    assert results(verify(node)) == expected


@pytest.mark.elections
def test_the_background_comparison_reports_a_diverged_member_until_it_is_replaced(start_cluster):
    cluster = start_cluster(SMALL_SEGMENTS, "--partitions 4")
    write(cluster, "SET", "key", ORIGINAL)
    bad = tamper(cluster)
    with write_load(cluster):
        configure(cluster, "cluster-verify-interval", 1)
        finding = f"member {bad.number} has diverged: it differs from the majority in 1 key"
        wait_until(lambda: all(finding in node.log() for node in cluster.nodes), "all nodes log the divergence")
    for node in cluster.nodes:
        for member in cluster.nodes:
            name = f'cluster_member_diverged{{member="{member.number}"}}'
            wait_until(lambda: metric(node, name) == (member is bad), name)  # noqa: B023
        status = wait_until(lambda: node.cli("status").stdout, "the status")  # noqa: B023
        assert finding in status and f"`larder cluster remove {bad.number}`" in status
        wait_for_finding(node, "member-diverged", member=bad.number)
    assert finding in run_verify(cluster.follower(), REPLICAS_DIFFER)

    cluster.remove(bad)
    cluster.add()
    wait_until(lambda: "member-diverged" not in findings(cluster.leader()), "the finding clears")
    assert "All members have the same data" in run_verify(cluster.follower(), 0)
    assert "differs" not in cluster.leader().cli("status").stdout


@pytest.mark.elections
def test_members_that_are_down(start_cluster):
    cluster = start_cluster(SMALL_SEGMENTS)
    write(cluster, "SET", "key", ORIGINAL)
    assert cluster.leader().call("CLUSTER", "LASTVERIFY") is None
    bad = tamper(cluster)
    good, other = (node for node in cluster.nodes if node is not bad)

    other.kill()
    disputed = {good.number: ("disputed", 1), bad.number: ("disputed", 1), other.number: ("unchecked", 0)}
    assert results(verify(good, unchecked=1)) == disputed
    assert "no majority decides" in run_verify(good, REPLICAS_DIFFER)
    other.start()
    diverged = all_consistent(cluster) | {bad.number: ("diverged", 1)}
    wait_until(lambda: results(verify(good)) == diverged, "the majority decides")

    # A finding outlives an outage of the member, and the member learns it again after its restart.
    cluster.make_leader(good)
    bad.kill()
    assert results(verify(good)) == diverged
    bad.start()
    assert results(wait_until(lambda: bad.call("CLUSTER", "LASTVERIFY"), "the report is repeated")) == diverged

    write(cluster, "SET", "key", "written again")
    run_verify(good, 0)
    bad.kill()
    assert f"member {bad.number} was not compared: it cannot be reached" in run_verify(good, 1)


@pytest.mark.elections
def test_no_divergence_is_reported_under_load(start_cluster):
    cluster = start_cluster(SMALL_SEGMENTS, "--maxmemory 2mb --partitions 2")

    def verify_until(name: str) -> None:
        """Compares until a key was skipped and the metric has grown on some node."""
        before = [metric(node, name) or 0 for node in cluster.nodes]

        def is_done() -> bool:
            has_grown = any((metric(node, name) or 0) > old for node, old in zip(cluster.nodes, before, strict=True))
            report = verify(cluster.leader())
            assert results(report) == all_consistent(cluster)
            return has_grown and as_dict(report)["keys-skipped"] > 0

        wait_until(is_done, name)

    with write_load(cluster):
        verify_until("keys_spilled")
        cluster.follower().restart(kill=True)
        verify_until("merged_bytes_total")
        # The former leader discards its uncommitted writes.
        cluster.leader().restart(kill=True)
        verify_until("keys_expired_total")
        cluster.make_leader(cluster.follower())
        configure(cluster, "maxmemory-policy", "allkeys-lru", "maxmemory", "1mb")
        verify_until("keys_evicted_total")
    cluster.follower().restart()
    assert results(verify(cluster.leader())) == all_consistent(cluster)
    write(cluster, "FLUSHALL")
    assert results(verify(cluster.leader())) == all_consistent(cluster)
    assert not any("differs from" in node.log() for node in cluster.nodes)


def test_peers_that_formed_a_cluster_together_hash_keys_alike(start_cluster):
    """Otherwise they cannot be compared, and a SCAN cursor is wrong after a failover."""
    cluster = start_cluster(peers=True)
    write(cluster, "MSET", *(part for number in range(300) for part in (f"{{tag}}{number}", "x")))
    assert set(results(verify(cluster.leader())).values()) == {("consistent", 0)}


@pytest.mark.elections
def test_nothing_is_compared_alone_or_before_the_upgrade(start_cluster, server):
    ran = run_larder("cluster", "verify", "--port", server.port)
    assert (ran.returncode, "is a single node" in ran.stderr) == (1, True)
    cluster = start_cluster("--cluster-verify-interval 1", size=1)
    first = cluster.nodes[0]
    assert "only one member" in first.cli("verify").stderr
    first.stop()
    clear_features(first)
    first.start()
    cluster.add()
    wait_until(lambda: "run `larder cluster upgrade`" in first.cli("verify").stderr, "the comparison is refused")
    assert first.call("CLUSTER", "LASTVERIFY") is None
    upgrade(first)
    assert results(verify(first)) == all_consistent(cluster)
    assert metric(cluster.leader(), "cluster_verify_timestamp_seconds")
