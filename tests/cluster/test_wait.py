"""`larder cluster wait` succeeds only if every member runs. `test_blob_placement.py` has the waits for files."""

import os

import pytest

from tests.harness import run_larder, wait_until
from tests.harness.catalog import change

pytestmark = pytest.mark.long


@pytest.mark.parametrize("permissions", ["+@all", "+@all -cluster|members"])
def test_a_member_that_has_just_exited_is_waited_for(cluster, permissions):
    leader, follower = cluster.leader(), cluster.follower()
    change(leader, "ACL", "SETUSER", "operator", "on", ">secret", *permissions.split())

    def wait(seconds):
        options = ["--port", leader.port, "--user", "operator", "--timeout", seconds]
        return run_larder("cluster", "wait", *options, env=os.environ | {"LARDER_REQUIREPASS": "secret"})

    assert (done := wait(60)).returncode == 0, done
    wait_until(lambda: wait(0).returncode == 0, "a timeout of zero is enough for a healthy cluster")
    follower.kill()
    late = wait(0)
    assert late.returncode == 1 and "not healthy" in late.stderr, late
    follower.start()
    assert (done := wait(60)).returncode == 0, done
