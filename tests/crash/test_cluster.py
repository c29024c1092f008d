"""Short runs of the programs that inject faults into a cluster."""

import pytest

from tests.harness.modules import run_module, run_seeded
from tests.harness.nodejs import node_program

pytestmark = [pytest.mark.long, pytest.mark.crash]


@pytest.mark.timeout(600)
def test_histories_are_linearizable_under_faults():
    assert "10 rounds" in run_seeded("tests.crash.cluster_rounds", "--rounds", 10)


def test_a_planted_stale_read_and_lost_write_are_reported():
    assert run_seeded("tests.crash.cluster_rounds", "--plant").count("reported: ") == 2


def test_no_acknowledged_job_is_lost_when_leaders_are_killed():
    assert "5 rounds" in run_seeded("tests.crash.queue_rounds", "--cluster", "--rounds", 5)


def run_failover_rounds(layout, faults):
    node_program("failover.js")  # Skips the test without npm.
    options = ["--layout", layout, "--only", faults, "--rounds", 3, "--pace-ms", 50, "--busy"]
    return run_module("tests.crash.failover_rounds", *options)


@pytest.mark.timeout(600)
def test_sessions_of_a_whole_database_outlive_the_failure_of_another_node():
    assert "3 rounds" in run_failover_rounds("whole", "transfer,short-freeze,kill")


@pytest.mark.timeout(600)
def test_sessions_of_a_spread_database_outlive_the_failure_of_another_node():
    assert "3 rounds" in run_failover_rounds("spread", "kill,freeze,stop")


def test_every_object_has_exactly_one_event_when_leaders_are_killed():
    assert "2 rounds" in run_seeded("tests.crash.event_rounds", "--cluster", "--rounds", 2)


def test_the_cluster_recovers_from_each_fault_of_an_operator():
    assert "6 rounds" in run_seeded("tests.crash.operator_rounds", "--rounds", 6)


def test_flipped_bits_on_all_members_cost_no_value_and_no_member():
    assert "3 rounds" in run_seeded("tests.crash.damage_rounds", "--rounds", 3)


def test_no_blob_is_lost_or_leaked_when_members_are_killed_during_moves():
    assert "4 rounds" in run_seeded("tests.crash.placement_rounds", "--rounds", 4)


def test_a_loss_planted_after_an_operators_fault_is_reported():
    assert "reported: " in run_seeded("tests.crash.operator_rounds", "--plant", "--only", "move", "--rounds", 1)


def test_histories_are_linearizable_under_faults_during_splits_and_moves():
    assert "3 rounds" in run_seeded("tests.crash.shard_rounds", "--rounds", 3)


def test_orders_stay_whole_under_faults_and_in_each_restore():
    assert "3 rounds" in run_seeded("tests.crash.order_rounds", "--rounds", 3)
