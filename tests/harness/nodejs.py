"""Running the Node.js programs in tests/node."""

import shutil
import subprocess
import tempfile
from collections.abc import Callable

import pytest

from tests.harness.locks import locked
from tests.harness.paths import ROOT
from tests.harness.programs import run_program

NODE = ROOT / "tests" / "node"


def node_program(name: str) -> tuple[str, str]:
    """Returns the command that runs a program. Installs the locked packages first; skips the test without npm."""
    if shutil.which("npm") is None:
        pytest.skip("npm is not installed")
    installed, lock = NODE / "node_modules" / ".package-lock.json", NODE / "package-lock.json"
    with locked("npm"):
        if not installed.exists() or installed.stat().st_mtime < lock.stat().st_mtime:
            run_program("npm", "ci", "--prefix", NODE, "--no-audit", "--no-fund", "--ignore-scripts")
    return "node", str(NODE / name)


def node_with_kills(name: str, address: object, kill: Callable[[], object]) -> int:
    """Runs a program against the server at `address`, and calls `kill` whenever the program prints "kill".

    Returns the number of kills.
    """
    kills = 0
    with tempfile.TemporaryFile("w+") as errors:
        command = [*node_program(name), str(address)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors, text=True) as program:
            try:
                for line in program.stdout or ():
                    if line == "kill\n":
                        kill()
                        kills += 1
                    else:
                        print(line, end="")
                status = program.wait()
            finally:
                program.kill()  # Without a server it would wait forever.
        errors.seek(0)
        assert status == 0, f"{name} exited with {status}\n{errors.read()}"
    return kills
