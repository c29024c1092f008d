"""A seeded sample of the fault table. `LARDER_SEED` selects another."""

import os
import random

import pytest

from tests.crash.fault_table import TABLE, run_row
from tests.harness.seed import SEED

pytestmark = pytest.mark.long


@pytest.mark.netns
@pytest.mark.serial
@pytest.mark.patient
@pytest.mark.skipif(not os.access("/dev/loop-control", os.W_OK), reason="disk faults need root")
@pytest.mark.parametrize("row", random.Random(SEED).sample(TABLE, 2))
def test_the_cluster_reports_a_fault_and_recovers(row):
    run_row(row)
