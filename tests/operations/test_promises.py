"""Programs and data of earlier releases keep working. The checks in tests/promises are frozen, standalone programs."""

import os
import runpy
import sys

import pytest

from tests.harness import LARDER, ROOT
from tests.harness.programs import run_program
from tests.harness.releases import (
    OLD,
    RELEASE_360AD26,
    RELEASE_EEDA40F,
    needs_360ad26,
    needs_eeda40f,
    needs_old_release,
)

pytestmark = pytest.mark.timeout(900)

# The checks of the first release have no directory of their own. They use ephemeral ports, which another test could take.
FIRST = pytest.param("", id="1913f79", marks=pytest.mark.serial)


def run_promise(release: str, program: str, **variables: str) -> None:
    env = os.environ | {"LARDER_BIN": str(LARDER)} | variables
    run_program(sys.executable, ROOT / "tests/promises" / release / program, env=env)


@pytest.mark.parametrize("program", ["check.py", "program.py"])
@pytest.mark.parametrize("release", [FIRST, "2f690ea", "fa9fc56", "eeda40f", "360ad26", "5a57bc0"])
def test_the_promise_checks_pass(release, program):
    run_promise(release, program)


@pytest.mark.serial
def test_the_checks_of_the_first_release_get_no_port_twice():
    free_ports = runpy.run_path(ROOT / "tests/promises/check.py")["free_ports"]
    assert len({port for _ in range(500) for port in free_ports(2)}) == 1000


@pytest.mark.long
@pytest.mark.parametrize(
    "old",
    [
        pytest.param(OLD, id="5a57bc0", marks=needs_old_release),
        pytest.param(RELEASE_360AD26, id="360ad26", marks=needs_360ad26),
        pytest.param(RELEASE_EEDA40F, id="eeda40f", marks=needs_eeda40f),
    ],
)
def test_a_cluster_of_an_earlier_release_is_upgraded_under_load(old):
    run_promise("eeda40f", "rolling.py", LARDER_OLD=old)
