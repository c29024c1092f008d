"""Reading the files of a running process, which may rename or delete any of them after they were listed."""

import os
import shutil
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from tests.harness.waiting import wait_until

T = TypeVar("T")

# /proc reports a thread that has exited with either error.
DISAPPEARED = (FileNotFoundError, ProcessLookupError)


def undisturbed(read: Callable[[], T]) -> T:
    """Returns the result of the first call of `read` during which no file disappears.

    `read` must list the files itself, so that the next call finds a renamed file under its new name.
    """
    return wait_until(lambda: [read()], "the files can be read", ignore=DISAPPEARED)[0]


def find(directory: Path, pattern: str) -> list[Path]:
    """Returns the matching paths, sorted. `Path.glob` alone can fail if a subdirectory is deleted meanwhile."""
    return undisturbed(lambda: sorted(directory.glob(pattern)))


def statuses(directory: Path, pattern: str) -> dict[Path, os.stat_result]:
    """Returns the status of each matching regular file."""
    found = undisturbed(lambda: {path: path.lstat() for path in find(directory, pattern)})
    return {path: status for path, status in found.items() if stat.S_ISREG(status.st_mode)}


def sizes(directory: Path, pattern: str) -> dict[Path, int]:
    """Returns the length of each matching regular file."""
    return {path: status.st_size for path, status in statuses(directory, pattern).items()}


def contents(directory: Path, pattern: str) -> dict[Path, bytes]:
    """Returns the content of each matching regular file."""
    return undisturbed(lambda: {path: path.read_bytes() for path in statuses(directory, pattern)})


def allocated_bytes(directory: Path) -> int:
    """Returns the space that the files below a directory take. As in `du`, hard links count once."""
    return sum({status.st_ino: status.st_blocks * 512 for status in statuses(directory, "**/*").values()}.values())


def copy_tree(source: Path, target: Path, **options: Any) -> Path:
    """Replaces `target` with a copy of `source`. The options are those of `shutil.copytree`."""

    def copy() -> Path:
        shutil.rmtree(target, ignore_errors=True)
        return shutil.copytree(source, target, **options)

    return wait_until(copy, "the files can be copied", ignore=shutil.Error)


def open_files(pid: int) -> dict[Path, str]:
    """Returns the links in /proc/PID/fd with their targets."""
    return undisturbed(lambda: {link: os.readlink(link) for link in find(Path(f"/proc/{pid}/fd"), "*")})


def of_threads(pid: int, name: str) -> list[str]:
    """Returns the text of /proc/PID/task/TID/`name` for each thread."""
    return [text.decode() for text in contents(Path(f"/proc/{pid}/task"), f"*/{name}").values()]
