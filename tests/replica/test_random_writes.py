"""A primary under random writes is followed through broken links, crashes and failovers, and all keys are equal.

`LARDER_TEST_PEERS` names further primaries, and `LARDER_TEST_ROUNDS` sets the number of faults of each kind.
"""

import os

import pytest

from tests.harness import Refused, run_larder, wait_until
from tests.harness.primary import Primary, catch_up, contents, follow
from tests.harness.random_writes import KINDS, RandomWrites
from tests.harness.redis8 import PROGRAMS
from tests.harness.seed import SEED

pytestmark = pytest.mark.long

ROUNDS = int(os.environ.get("LARDER_TEST_ROUNDS", "2"))


def promote_and_compare(replica, primary, round_count):
    def verify():
        return run_larder("verify", f"redis://127.0.0.1:{primary.port}", "--port", replica.port)

    has_field_ttl = not isinstance(primary.call("HTTL", "none", "FIELDS", 1, "f"), Refused)
    if has_field_ttl:
        # The primary also replicates HPERSIST for fields that have expired, and only later their deletion.
        wait_until(lambda: verify().returncode == 0, "the primary has removed its expired fields")
    verified = verify()
    assert replica.call("REPLICAOF", "NO", "ONE") == b"OK"
    found, expected = (contents(server, has_field_ttl=has_field_ttl) for server in (replica, primary))
    assert found[5, b"rounds"][1] == [b"%d" % number for number in range(round_count)]
    assert found == expected
    assert {kind for kind, _, _ in found.values()} == KINDS
    assert verified.returncode == 0, verified.stdout + verified.stderr
    assert replica.call("SET", "mine", 1) == b"OK"


def start_writes(primary):
    print(f"seed {SEED}")
    return RandomWrites(primary, SEED)


@pytest.mark.parametrize("diskless", ["yes", "no"])
@pytest.mark.parametrize("program", PROGRAMS)
def test_single_node_follows_through_broken_links_and_kills(start_server, program, diskless):
    primary = start_server("--repl-diskless-sync", diskless, kind=Primary, program=program)
    replica = start_server()
    with start_writes(primary) as writes:
        writes.wait_for_rounds(40)
        follow(replica, primary)
        for _ in range(ROUNDS):
            writes.wait_for_rounds(10)
            assert primary.call("CLIENT", "KILL", "TYPE", "replica") == 1
            writes.wait_for_rounds(10)
            catch_up(replica, primary)
            writes.wait_for_rounds(10)
            replica.kill()
            writes.wait_for_rounds(10)
            replica.start()
            catch_up(replica, primary)
    catch_up(replica, primary)
    assert primary.sync_counts() == (1, 2 * ROUNDS)
    promote_and_compare(replica, primary, writes.round_count)


@pytest.mark.parametrize("program", PROGRAMS)
@pytest.mark.elections
def test_cluster_continues_with_a_partial_resync_after_a_failover(start_server, cluster, program):
    primary = start_server(kind=Primary, program=program)

    def wait_for_leader_to_catch_up():
        """Returns the node that has the link. Its ROLE is that of a replica, so `cluster.leader` does not find it."""
        offset = int(primary.info("replication")["master_repl_offset"])

        def has_caught_up(node):
            info = node.info("replication")
            return info.get("replicaof_state") == "connected" and offset <= int(info["replicaof_offset"])

        return wait_until(lambda: next(filter(has_caught_up, cluster.running()), None), "the leader catches up")

    with start_writes(primary) as writes:
        writes.wait_for_rounds(40)
        assert cluster.follower().call("REPLICAOF", primary.host, primary.port) == b"OK"
        wait_for_leader_to_catch_up()
        full_sync_count, _ = primary.sync_counts()
        for _ in range(max(1, ROUNDS // 2)):
            writes.wait_for_rounds(20)
            leader = wait_for_leader_to_catch_up()
            leader.kill()
            wait_for_leader_to_catch_up()
            leader.start()
            cluster.wait_until_serving()
    leader = wait_for_leader_to_catch_up()
    assert primary.sync_counts()[0] == full_sync_count
    follower = next(node for node in cluster.running() if node is not leader)
    wait_until(lambda: follower.info("replication").get("replicaof_primary") == f"127.0.0.1:{primary.port}")
    assert str(follower.call("SET", "mine", 1)).startswith("READONLY")
    promote_and_compare(follower, primary, writes.round_count)
