"""The division of the tests between the merge check and the long suite.

A test in `crates/xtask/src/python.rs` shows that every case is in one of them, unless it is marked `slow`.
"""

import subprocess
import sys

import pytest

from tests.harness import ROOT

# These take more than two seconds, but no change may be merged without them.
ESSENTIAL = (
    "crash/test_server.py::test_no_acknowledged_write_is_lost",
    "cluster/test_failover.py::test_redis_py_loses_nothing_when_the_leader_is_killed",
    "shards/test_routing.py::test_every_node_serves_every_key",
    "operations/test_backup.py::test_point_in_time_recovery_from_an_archive",
    "operations/test_promises.py::test_the_promise_checks_pass",
)


def test_the_merge_check_has_a_kill_a_failover_a_spread_database_a_restore_and_the_promises():
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-p", "no:cacheprovider"]
    selection = ["-m", "not long and not slow", *(f"tests/{name}" for name in ESSENTIAL)]
    assert "deselected" not in subprocess.check_output([*command, *selection], cwd=ROOT, text=True)


@pytest.mark.long
def test_only_the_failover_of_the_merge_check_lacks_a_stable_leader():
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-p", "no:cacheprovider"]
    files = [path for path in ROOT.glob("tests/*/test_*.py") if "mark.elections" in path.read_text()]
    listed = subprocess.check_output(
        [*command, "-m", "elections and not long and not slow", *files], cwd=ROOT, text=True
    )
    assert [line for line in listed.splitlines() if "::" in line] == [f"tests/{ESSENTIAL[1]}"]
