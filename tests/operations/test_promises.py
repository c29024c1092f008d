"""Programs and data of earlier releases keep working. The checks in tests/promises are frozen, standalone programs."""

import os
import sys

import pytest

from tests.harness import LARDER, ROOT
from tests.harness.programs import run_program


# The programs do not reserve their ports, so another test could take one.
@pytest.mark.serial
@pytest.mark.timeout(600)
@pytest.mark.parametrize("program", ["check.py", "program.py", "2f690ea/check.py", "2f690ea/program.py"])
def test_the_promise_checks_pass(program):
    run_program(sys.executable, ROOT / "tests/promises" / program, env=os.environ | {"LARDER_BIN": str(LARDER)})
