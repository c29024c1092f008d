"""Programs and data of earlier releases keep working. The checks in tests/promises are frozen, standalone programs."""

import os
import sys

import pytest

from tests.harness import LARDER, ROOT
from tests.harness.programs import run_program
from tests.harness.releases import needs_old_release

pytestmark = pytest.mark.timeout(900)

# The checks of the first release have no directory of their own. They use ephemeral ports, which another test could take.
FIRST = pytest.param("", id="1913f79", marks=pytest.mark.serial)


def run_promise(release: str, program: str) -> None:
    run_program(sys.executable, ROOT / "tests/promises" / release / program, env=os.environ | {"LARDER_BIN": str(LARDER)})


@pytest.mark.parametrize("program", ["check.py", "program.py"])
@pytest.mark.parametrize("release", [FIRST, "2f690ea", "fa9fc56", "eeda40f", "360ad26"])
def test_the_promise_checks_pass(release, program):
    run_promise(release, program)


@pytest.mark.long
@needs_old_release
def test_a_cluster_of_the_previous_release_is_upgraded_under_load():
    run_promise("eeda40f", "rolling.py")
