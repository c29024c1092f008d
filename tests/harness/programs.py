"""Running external programs."""

import shutil
import subprocess
from typing import Any


def run_program(*args: object, status: int = 0, **options: Any) -> subprocess.CompletedProcess[str]:
    """Runs a program and captures its output as text. Fails unless it exits with `status`."""
    done = subprocess.run([str(arg) for arg in args], capture_output=True, text=True, check=False, **options)
    assert done.returncode == status, f"{args} exited with {done.returncode}\n{done.stdout}{done.stderr}"
    return done


def has_mc() -> bool:
    """Returns whether MinIO's client is installed. Midnight Commander has the same name."""
    return (
        bool(shutil.which("mc"))
        and b"MinIO" in subprocess.run(["mc", "--version"], capture_output=True, check=False).stdout
    )
