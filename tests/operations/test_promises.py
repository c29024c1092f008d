"""Programs and data of earlier releases keep working. The checks in tests/promises are frozen, standalone programs."""

import os
import sys

import pytest

from tests.harness import LARDER, ROOT
from tests.harness.programs import run_program


# The programs do not reserve their ports, so another test could take one.
@pytest.mark.serial
@pytest.mark.timeout(600)
@pytest.mark.parametrize("program", ["check.py", "program.py"])
@pytest.mark.parametrize("release", ["1913f79", "2f690ea", "fa9fc56"])
def test_the_promise_checks_pass(release, program):
    # The checks of the first release have no directory of their own.
    path = ROOT / "tests/promises" / ("" if release == "1913f79" else release) / program
    run_program(sys.executable, path, env=os.environ | {"LARDER_BIN": str(LARDER)})
