"""Virtual environments for client libraries that conflict with tests/requirements.txt."""

import subprocess
import venv

from tests.harness.locks import locked
from tests.harness.paths import ROOT


def python_with(*packages: str) -> str:
    """Returns the path of a Python interpreter that has these packages. The environment is kept under target/."""
    home = ROOT / "target" / f"venv-{packages[0].partition('=')[0]}"
    installed = home / "installed"
    with locked(home.name):
        if not installed.exists() or installed.read_text() != " ".join(packages):
            venv.create(home, with_pip=True, clear=True)
            pip = [str(home / "bin/python"), "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
            subprocess.run([*pip, *packages], check=True)
            installed.write_text(" ".join(packages))
    return str(home / "bin/python")
