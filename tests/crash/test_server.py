"""Short runs of the programs that kill one server."""

import pytest

from tests.harness.modules import run_module, run_seeded

pytestmark = pytest.mark.crash


def test_no_acknowledged_write_is_lost():
    assert "12 rounds" in run_seeded("tests.crash.kill_rounds", "--rounds", 12)


@pytest.mark.long
def test_no_acknowledged_write_is_lost_if_every_key_is_cold(monkeypatch):
    monkeypatch.setenv("LARDER_TEST_COLD_KEYS", "1")
    assert "4 rounds" in run_seeded("tests.crash.kill_rounds", "--rounds", 4)


@pytest.mark.long
@pytest.mark.serial
def test_collections_larger_than_memory_survive_a_crash_a_new_member_and_a_restore():
    printed = run_module("tests.crash.paged_rounds", "--maxmemory-mib", 2, "--factor", 3, "--together")
    assert "5 collections are equal" in printed


@pytest.mark.long
def test_planted_losses_are_reported():
    assert "reported: " in run_seeded("tests.crash.kill_rounds", "--plant-loss")


@pytest.mark.long
def test_no_acknowledged_job_is_lost():
    assert "10 rounds" in run_seeded("tests.crash.queue_rounds", "--rounds", 10)


@pytest.mark.long
def test_every_object_has_exactly_one_event():
    assert "5 rounds" in run_seeded("tests.crash.event_rounds", "--rounds", 5)
