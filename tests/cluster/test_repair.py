"""A damaged value or page is repaired from another replica, and no member is replaced for it."""

import itertools
import threading

import pytest

from tests.harness import Cluster, Refused, wait_until
from tests.harness.damage import (
    FINDABLE,
    compact,
    content,
    damage,
    persistence,
    record_start,
    scrub,
    spill,
    wait_until_repaired,
)
from tests.harness.faults import flip_bit
from tests.harness.files import contents
from tests.harness.health import findings, wait_for_finding
from tests.harness.paths import LARDER
from tests.harness.releases import RELEASE_EEDA40F, needs_eeda40f
from tests.harness.replicated_values import (
    PAGED,
    Item,
    call_in,
    check,
    check_none_replaced,
    load,
    stall,
    write_and_apply,
    write_to_all,
)
from tests.harness.threads import Background

pytestmark = pytest.mark.long

COUNT = 100


def loaded(start_cluster, **options) -> Cluster:
    cluster = start_cluster(FINDABLE, "--maxmemory 64mb", peers=True, **options)
    load(cluster, 0, COUNT)
    return cluster


def one_of_each(number):
    return [Item(0, kind, number) for kind in (*PAGED, "small", "string")]


def damage_items(node, items, **options):
    assert damage(node.dir, [item.name for item in items], **options)


def test_a_repair_is_invisible_and_needs_no_pages_on_the_other_members(start_cluster):
    """With damaged heads, no record can be restored in place."""
    cluster, items = loaded(start_cluster), one_of_each(50)
    leader = cluster.leader()
    spill(leader)
    describe = [(*command.split(), item.key) for item in items for command in ("OBJECT REVISION", "PEXPIRETIME")]
    before = call_in(leader, 0, describe)
    assert not any(isinstance(reply, Refused) for reply in before), before
    assert leader.call("CONFIG", "SET", "notify-keyspace-events", "KA") == b"OK"
    with leader.connect() as watcher, leader.connect() as listener:
        watcher.call("WATCH", *(item.key for item in items))
        listener.call("PSUBSCRIBE", "__keyspace@0__:*")
        damage_items(leader, items, heads=True)
        check(leader, items)
        wait_until_repaired(leader)
        assert watcher.pipeline([("MULTI",), ("PING",), ("EXEC",)])[2] == [b"PONG"]
        assert listener.call("PING") == [b"pong", b""]
    assert persistence(leader, "damage_repaired") >= len(items)
    assert call_in(leader, 0, describe) == before
    assert leader.cli("verify").returncode == 0
    check_none_replaced(cluster)


def test_scripts_transactions_and_whole_collections_wait_for_the_repair(start_cluster):
    cluster = loaded(start_cluster)
    leader = cluster.leader()
    spill(*cluster.nodes)

    def damaged(kind, number):
        item = Item(0, kind, number)
        damage_items(leader, [item])
        return item.value

    value = damaged("string", 1)
    assert leader.call("EVAL_RO", "return redis.call('GET', 'string:1')", 0) == value
    value = damaged("string", 2)
    script = "redis.call('INCR', 'runs') return {redis.call('GET', 'string:2'), redis.call('GET', 'runs')}"
    assert leader.call("EVAL", script, 0) == [value, b"1"]
    value = damaged("set", 50)
    assert value in leader.call("SMEMBERS", "set")
    value = damaged("zset", 50)
    transaction = [("MULTI",), ("INCR", "runs"), ("ZRANGE", "zset", 50, 50, "BYSCORE"), ("EXEC",)]
    assert call_in(leader, 0, transaction)[-1] == [2, [value]]
    value = damaged("list", 50)
    assert call_in(leader, 0, [("MULTI",), ("LPOS", "list", value), ("EXEC",)])[-1] == [50]


def test_each_member_repairs_another_page_of_collections_that_keep_changing(start_cluster):
    cluster, is_over = loaded(start_cluster), threading.Event()
    leader, follower = cluster.leader(), cluster.follower()
    spill(*cluster.nodes)
    # These pages are in memory everywhere, so the writes need no damaged one.
    changes = [("LPUSH", "list", "x"), ("ZADD", "zset", "INCR", -1, "x")]
    write_and_apply(cluster, leader, 0, changes)

    def write():
        with leader.connect() as client:
            for command in itertools.takewhile(lambda _: not is_over.is_set(), itertools.cycle(changes)):
                assert not isinstance(client.call(*command), Refused)

    element = Item(0, "list", COUNT - 10)
    damage_items(leader, [element], heads=True)
    members = {node: Item(0, "stream", 20 + 30 * index) for index, node in enumerate(cluster.nodes)}
    scores = {node: Item(0, "zset", 20 + 30 * index) for index, node in enumerate((leader, follower))}
    for node, item in [*members.items(), *scores.items()]:
        damage_items(node, [item])
    writer = Background(write)
    try:
        assert leader.call("LINDEX", "list", -10) == element.value
        for node, item in [*members.items(), *scores.items()]:
            check(node, [item])
    finally:
        is_over.set()
    writer.result()
    wait_until_repaired(*cluster.nodes)
    check_none_replaced(cluster)


def test_pending_entries_and_filters_are_repaired(start_cluster):
    cluster = start_cluster(FINDABLE, "--maxmemory 64mb", peers=True)
    leader, consumer = cluster.leader(), content("consumer", 100)
    commands = [("XADD", "jobs", "*", "field", "x" * 100) for _ in range(1000)]
    commands += [("XGROUP", "CREATE", "jobs", group, 0) for group in ("idle", "working")]
    commands += [("XREADGROUP", "GROUP", "working", consumer, "STREAMS", "jobs", ">")]
    commands += [("BF.RESERVE", "filter", 0.0001, 50_000), ("BF.MADD", "filter", *range(1000))]
    write_to_all(leader, 0, commands)
    reads = [("XPENDING", "jobs", "working", "-", "+", 1000, consumer), ("BF.MEXISTS", "filter", *range(2000))]
    pending, flags = call_in(leader, 0, reads)
    spill(leader)
    # This hits every page.
    for segment, data in contents(leader.dir, "journal/*.seg").items():
        for offset in range(100, len(data.rstrip(b"\0")) - 100, 2000):
            flip_bit(segment, offset)
    scrub(leader)
    assert persistence(leader, "damaged_values") == 0
    repaired = call_in(leader, 0, reads)
    assert ([entry[:2] for entry in repaired[0]], repaired[1]) == ([entry[:2] for entry in pending], flags)
    assert persistence(leader, "damage_repaired") > 0
    wait_until_repaired(leader)


def test_a_value_that_is_damaged_everywhere_costs_only_itself(start_cluster):
    cluster, lost = loaded(start_cluster, http=True), Item(0, "string", 7)
    spill(*cluster.nodes)
    for node in cluster.nodes:
        damage_items(node, [lost])
    scrub(*cluster.nodes)
    leader = cluster.leader()
    assert "could not be read" in str(leader.call("GET", lost.key))
    assert [persistence(node, "damaged_values") for node in cluster.nodes] == [1, 1, 1]
    wait_for_finding(leader, "data-damaged")
    for node in cluster.nodes:
        check(node, one_of_each(8))
    write_to_all(leader, 0, [lost.add()])
    wait_until_repaired(*cluster.nodes)
    wait_until(lambda: "data-damaged" not in findings(leader), "the finding clears")
    check_none_replaced(cluster)


@pytest.mark.elections
def test_members_restore_the_ends_of_their_logs_from_each_other_after_a_crash(start_cluster):
    cluster = start_cluster(peers=True)
    items = [Item(0, "string", number) for number in range(3)]
    write_to_all(cluster.nodes[0], 0, [item.add() for item in items])
    for _ in range(2):
        write_to_all(cluster.nodes[0], 0)
    for node, item in zip(cluster.nodes, items, strict=True):
        node.kill()
        damage_items(node, [item])
    for node in cluster.nodes:
        node.spawn()
    cluster.wait_until_serving()
    for node in cluster.nodes:
        check(node, items)
    wait_until_repaired(*cluster.nodes)
    check_none_replaced(cluster)


def test_a_leader_that_cannot_read_its_next_entry_lets_another_member_lead(start_cluster):
    cluster = start_cluster(peers=True)
    write_and_apply(cluster, cluster.nodes[0], 0, [])
    leader = cluster.leader()
    # The records after the last write belong to the range of the next entry.
    assert leader.call("SAVE") == b"OK"
    segment = leader.dir / "journal/00000001.seg"
    data = segment.read_bytes()
    flip_bit(segment, record_start(data, len(data.rstrip(b"\0")) - 1))
    write_and_apply(cluster, cluster.follower(), 0, [("SET", "later", 1)])
    wait_until_repaired(leader)
    check_none_replaced(cluster)


def test_a_follower_repairs_what_it_needs_to_apply_a_write(start_cluster):
    cluster = loaded(start_cluster)
    leader, follower = cluster.leader(), cluster.follower()
    spill(*cluster.nodes)
    compact(*cluster.nodes)
    for kind in ("small", "string", "hash"):
        item = Item(0, kind, 50)
        damage_items(follower, [item])
        write_and_apply(cluster, leader, 0, [item.change()])
        check(follower, [item])
    wait_until(lambda: not (follower.dir / "DAMAGED").exists(), "the follower has applied its log")
    wait_until_repaired(follower)
    assert leader.cli("verify").returncode == 0
    check_none_replaced(cluster)


def test_two_members_without_a_good_copy_are_replaced_one_after_the_other(start_cluster):
    cluster = start_cluster(FINDABLE, peers=True)
    leader = cluster.leader()
    item = stall(leader, [node for node in cluster.nodes if node is not leader])
    voter_counts = set()

    def are_replaced():
        members = leader.members()
        voter_counts.add(sum(row[b"role"] in (b"leader", b"follower") for row in members.values()))
        return len(members) == 3 and len(members.keys() & {1, 2, 3}) == 1

    wait_until(are_replaced, "both followers are replaced", timeout=120)
    cluster.wait_until_whole()
    assert min(voter_counts) >= 2
    for node in cluster.nodes:
        check(node, [item])


@needs_eeda40f
def test_a_member_repairs_from_the_only_other_member_of_this_release(start_cluster):
    cluster = start_cluster(FINDABLE, "--maxmemory 64mb", size=1, program=RELEASE_EEDA40F)
    first, second = cluster.add(LARDER), cluster.add(LARDER)
    cluster.term()
    load(cluster, 0, COUNT)
    spill(first)
    damage_items(first, one_of_each(50), heads=True)
    check(first, one_of_each(50))
    assert persistence(first, "damaged_values") == 0
    for node in (cluster.nodes[0], second):
        check(node, one_of_each(50))
    assert "refused" not in cluster.nodes[0].log()
    check_none_replaced(cluster)
