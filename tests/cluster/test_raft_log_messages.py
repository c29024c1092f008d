"""The warnings of the Raft library appear in the server's log."""

import pytest

from tests.harness import wait_until

pytestmark = pytest.mark.long


@pytest.mark.elections
def test_a_leader_logs_why_it_steps_down(start_cluster):
    cluster = start_cluster(size=2)
    cluster.term()
    leader = cluster.leader()
    cluster.follower().kill()
    warning = "raft: stepped down to follower since quorum is not active"
    wait_until(lambda: warning in leader.log(), "the leader logs the warning")
    assert "became follower" not in leader.log(), "messages below the level of warnings are dropped"
