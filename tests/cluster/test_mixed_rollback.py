"""A leader of 0.3.0 does not know the key of ATOMIC, or a batch with `rollback`. It must not apply a part of such a transaction."""

import contextlib

import pytest

from tests.harness import LARDER
from tests.harness.releases import RELEASE_360AD26, needs_360ad26
from tests.harness.shards import detach, node_of, shards_of, wait_until_settled

pytestmark = [pytest.mark.long, needs_360ad26]

DETACHED = 1
COMMANDS = [["INCR", "count"], ["LPUSH", "count", "x"]]


def test_an_earlier_leader_applies_no_part_of_the_transaction(start_cluster):
    cluster = start_cluster(program=RELEASE_360AD26)
    detach(cluster, DETACHED)
    leaders = [cluster.leader(), node_of(cluster, shards_of(cluster.leader(), DETACHED)[0]["leader"])]
    upgraded = next(node for node in cluster.nodes if node not in leaders)
    upgraded.program = LARDER
    upgraded.restart()
    wait_until_settled(cluster)

    for db in (0, DETACHED):
        with upgraded.connect() as client, contextlib.closing(upgraded.http()) as api:
            assert client.call("SELECT", db) == b"OK"
            assert "EXECABORT" in str(client.pipeline([("MULTI",), ("ATOMIC", "count"), *COMMANDS, ("EXEC",)])[-1])
            reply = api.request("POST", f"/v1/batch?db={db}", {"commands": COMMANDS, "rollback": True})
            assert reply.status in (400, 409)
            assert client.call("GET", "count") is None
