"""Data that an earlier release has admitted may exceed `maxmemory` and quotas, until it is deleted or the limit changes."""

import pytest

from tests.harness import LARDER, wait_until
from tests.harness.health import findings, wait_for_finding
from tests.harness.releases import RELEASE_360AD26, RELEASE_EEDA40F, needs_360ad26, needs_eeda40f
from tests.harness.shards import spread

VALUE = b"v" * 20_000
FINDING = "upgrade-allowance"
POLICIES = ["allkeys-lru", "noeviction"]


def add(server, prefix, count):
    """Returns how many values were accepted."""
    with server.connect() as client:
        return [client.call("SET", f"{prefix}:{number}", VALUE) for number in range(count)].count(b"OK")


def assert_whole(server, count):
    """The value is large, so the server enforces its limit before the next command."""
    assert server.call("SET", "probe", VALUE * 4) == b"OK"
    assert (server.call("DEL", "probe"), server.call("DBSIZE")) == (1, count)


def assert_limited(server, count_max):
    add(server, "more", 150)
    wait_until(lambda: server.call("DBSIZE") <= count_max, "the limit applies")


def restart_as_upgraded(server, flags=""):
    server.stop()
    (server.dir / "ALLOWANCE").unlink(missing_ok=True)
    server.flags += flags.split()
    server.start()


@needs_eeda40f
@pytest.mark.long
@pytest.mark.parametrize("policy", POLICIES)
def test_values_that_were_not_counted_survive_the_upgrade_and_restarts(start_server, policy):
    server = start_server("--maxmemory 4mb --maxmemory-policy", policy, http=True, program=RELEASE_EEDA40F)
    for turn in range(3):
        assert add(server, turn, 120) == 120
        server.restart()
    server.program = LARDER
    for kill in (False, True, False):
        server.restart(kill=kill)
        assert_whole(server, 360)
        assert "`maxmemory`" in wait_for_finding(server, FINDING)["summary"]
    for _ in range(3):
        assert_limited(server, 390)
        server.restart()


@needs_360ad26
@pytest.mark.long
@pytest.mark.parametrize("policy", POLICIES)
def test_a_directory_that_the_previous_release_has_filled_opens_whole(start_server, policy):
    server = start_server("--partitions 4 --maxmemory 4mb --maxmemory-policy", policy, program=RELEASE_360AD26)
    members = [word for number in range(200) for word in (number, number)]
    count = 0
    # After a restart, that release counts these sets with a fraction of their memory.
    for _ in range(3):
        while int(server.info("memory")["larder_used_memory_with_spilled"]) < 3500 << 10:
            assert server.call("ZADD", count, *members) == 200
            count += 1
        server.restart()
    server.program = LARDER
    for _ in range(2):
        server.restart()
        assert_whole(server, count)


@pytest.mark.long
@pytest.mark.parametrize("policy", POLICIES)
def test_the_allowance_shrinks_with_the_data_and_ends(start_server, policy):
    server = start_server("--partitions 4", http=True)
    add(server, "old", 300)
    restart_as_upgraded(server, f"--maxmemory 2mb --maxmemory-policy {policy}")
    assert_whole(server, 300)
    summary = wait_for_finding(server, FINDING)["summary"]
    assert server.call("DEL", *(f"old:{number}" for number in range(100))) == 100
    wait_until(lambda: findings(server)[FINDING]["summary"] != summary, "the allowance shrinks")
    assert_whole(server, 200)
    assert_limited(server, 300)
    assert server.call("FLUSHALL") == b"OK"
    wait_until(lambda: FINDING not in findings(server), "the allowance ends")
    assert_limited(server, 105)


@pytest.mark.parametrize("restarts", [False, True])
def test_another_maxmemory_ends_the_allowance(start_server, restarts):
    server = start_server("--partitions 4 --maxmemory-policy noeviction")
    add(server, "old", 150)
    restart_as_upgraded(server, "--maxmemory 1mb")
    assert server.call("CONFIG", "SET", "maxmemory", "1mb", "maxmemory-samples", 7) == b"OK"
    assert_whole(server, 150)
    if restarts:
        server.flags[-1] = "2mb"
        server.restart()
    else:
        assert server.call("CONFIG", "SET", "maxmemory", "2mb") == b"OK"
    assert str(server.call("SET", "key", 1)).startswith("OOM")


def test_a_lower_limit_without_an_upgrade_gets_no_allowance(start_server):
    server = start_server("--partitions 4 --maxmemory-policy noeviction")
    add(server, "old", 100)
    server.flags += ["--maxmemory", "1mb"]
    server.restart(kill=True)
    assert str(server.call("SET", "key", 1)).startswith("OOM")


@pytest.mark.long
@pytest.mark.parametrize("options", [(), ("EVICT",)])
def test_a_quota_has_an_allowance_until_it_changes(start_server, options):
    server = start_server("--partitions 4", http=True)
    add(server, "old", 200)
    assert server.call("QUOTA", "SET", "database-bytes", 0, "2mb", *options) == b"OK"
    restart_as_upgraded(server)
    for _ in range(2):
        assert_whole(server, 200)
        assert (server.call("RPUSH", "jobs", "job"), server.call("DEL", "jobs")) == (1, 1)
        assert "database 0" in wait_for_finding(server, FINDING)["summary"]
        server.restart(kill=True)
    assert_limited(server, 220 if options else 240)
    # In one step, because keys may still be evicted.
    assert server.call("EVAL", "return redis.call('DEL', unpack(redis.call('KEYS', '*'), 1, 30))", 0) == 30
    assert server.call("QUOTA", "SET", "database-bytes", 0, "3mb", *options) == b"OK"
    assert add(server, "last", 1) == len(options)
    assert (server.call("DBSIZE") < 160) == bool(options)
    wait_until(lambda: FINDING not in findings(server), "the allowance ends")


@needs_eeda40f
@pytest.mark.long
def test_a_follower_allows_what_an_earlier_leader_admits_and_a_new_member_adopts_that(start_cluster):
    cluster = start_cluster("--partitions 4 --maxmemory-policy allkeys-lru", size=2, program=RELEASE_EEDA40F)
    leader, follower = cluster.leader(), cluster.follower()
    follower.program = LARDER
    follower.flags += ["--maxmemory", "2mb"]
    follower.restart()
    wait_until((follower.dir / "ALLOWANCE").exists, "the follower has measured its data")
    assert leader.call("MSET", *(word for number in range(200) for word in (f"{{tag}}{number}", VALUE))) == b"OK"
    wait_for_finding(follower, FINDING)
    cluster.make_leader(follower)
    assert_whole(follower, 200)
    new = cluster.add(LARDER)
    new.flags += ["--maxmemory", "2mb"]
    new.restart()
    wait_until(lambda: "maxmemory" in (new.dir / "ALLOWANCE").read_text(), "the new member has the allowance")
    cluster.make_leader(new)
    assert_whole(new, 200)
    assert_limited(new, 220)


@pytest.mark.long
def test_the_shards_of_a_node_share_its_allowances(start_cluster):
    cluster = start_cluster("--partitions 4 --maxmemory-policy allkeys-lru", size=1)
    spread(cluster, 0, 2)
    (node,) = cluster.nodes
    assert add(node, "old", 200) == 200
    assert node.call("QUOTA", "SET", "database-bytes", 0, "2mb", "EVICT") == b"OK"
    restart_as_upgraded(node, "--maxmemory 2mb")
    for _ in range(2):
        wait_for_finding(node, FINDING)
        assert_whole(node, 200)
        node.restart()
    assert_limited(node, 220)


@pytest.mark.long
def test_writes_right_after_the_upgrade_of_a_member_get_no_allowance(start_cluster):
    (node,) = start_cluster("--partitions 4 --maxmemory-policy allkeys-lru --maxmemory 2mb", size=1).nodes
    assert add(node, "old", 10) == 10
    restart_as_upgraded(node)
    assert node.call("MSET", *(word for number in range(300) for word in (number, VALUE))) == b"OK"
    assert_limited(node, 105)
