"""Short runs of the program that injects faults into a pair of hustdb masters."""

import pytest

from tests.harness.modules import run_seeded

pytestmark = [pytest.mark.long, pytest.mark.crash]


@pytest.mark.timeout(600)
def test_no_acknowledged_write_is_lost():
    assert "10 rounds" in run_seeded("tests.crash.pair_rounds", "--rounds", 10)


def test_planted_losses_are_reported():
    assert "reported: " in run_seeded("tests.crash.pair_rounds", "--plant")
