"""A user other than root, in a project outside the checkout, who installs the wheel or the npm package."""

import contextlib
import importlib.metadata
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from packaging.requirements import Requirement

from tests.harness.programs import run_program

NOBODY = 65534
# botocore describes every service of AWS. These parts of that are enough for S3.
BOTOCORE_DATA = ("s3", "endpoints.json", "partitions.json", "sdk-default-configuration.json", "_retry.json")


class Outsider:
    """`home` is the project's directory, and `temporary` its TMPDIR."""

    def __init__(self, home: Path) -> None:
        self.home, self.temporary = home, home / "tmp"
        self.temporary.mkdir()
        variables = {"PATH": os.environ["PATH"], "HOME": str(home), "TMPDIR": str(self.temporary)}
        self.options: dict[str, Any] = {"cwd": home, "env": variables | {"AWS_EC2_METADATA_DISABLED": "true"}}
        if os.getuid() == 0:
            self.options |= {"user": NOBODY, "group": NOBODY, "extra_groups": []}
            for path in (home, self.temporary):
                os.chown(path, NOBODY, NOBODY)

    def run(self, *args: object) -> str:
        """Runs a program that must succeed, and returns its output."""
        return run_program(*args, **self.options).stdout

    def spawn(self, *args: object) -> subprocess.Popen[bytes]:
        """Starts a program in a process group of its own."""
        return subprocess.Popen([*map(str, args)], stdout=subprocess.DEVNULL, start_new_session=True, **self.options)

    def processes(self) -> list[int]:
        """Returns the running processes of the programs in `home`."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if (process / "exe").readlink().is_relative_to(self.home):
                    found.append(int(process.name))
        return found

    def python(self) -> str:
        """Returns an interpreter that this user can run. That of the tests may be below /root."""
        for program in (os.path.realpath(sys.executable), "/usr/bin/python3"):
            with contextlib.suppress(OSError):
                if subprocess.run([program, "-c", "import venv"], check=False, **self.options).returncode == 0:
                    return program
        raise AssertionError("no Python is available to other users")

    def copy_distributions(self, *names: str) -> Path:
        """Copies installed Python packages with their dependencies, which saves a download. Returns their directory."""
        target, wanted, copied = self.home / "libraries", list(names), set()
        while wanted:
            distribution = importlib.metadata.distribution(wanted.pop())
            if distribution.name in copied:
                continue
            copied.add(distribution.name)
            needs = map(Requirement, distribution.requires or ())
            wanted += [need.name for need in needs if not need.marker or need.marker.evaluate({"extra": ""})]
            for file in distribution.files or ():
                is_unused = file.parts[:2] == ("botocore", "data") and file.parts[2] not in BOTOCORE_DATA
                if file.parts[0] != ".." and not is_unused and os.path.exists(source := str(file.locate())):
                    (target / file).parent.mkdir(parents=True, exist_ok=True)
                    shutil.copy2(source, target / file)
        return target


@contextlib.contextmanager
def outsider() -> Iterator[Outsider]:
    """Yields a user with an empty project."""
    umask = os.umask(0o022)
    try:
        with tempfile.TemporaryDirectory(prefix="larder-test-") as home:
            yield Outsider(Path(home).resolve())
    finally:
        os.umask(umask)
