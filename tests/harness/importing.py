"""Running `larder import` and serving its result."""

import contextlib
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.harness.resp import Connection
from tests.harness.server import Server, run_larder


def run_import(source: Path, data_dir: Path, *flags: str) -> subprocess.CompletedProcess[str]:
    """Runs `larder import`."""
    return run_larder("import", source, "--data-dir", data_dir, *flags)


@contextlib.contextmanager
def serve_copy(data_dir: Path, *flags: str) -> Iterator[Connection]:
    """Serves a copy of a data directory, so that the original stays as the import left it."""
    with Server(*flags) as server:
        shutil.copytree(data_dir, server.dir, dirs_exist_ok=True)
        server.start()
        yield server.connect()
