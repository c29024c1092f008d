"""Functions shared by the tests of backups and archives."""

import shutil
import subprocess
import tarfile
from collections.abc import Callable
from pathlib import Path

from tests.harness import ROOT, Server, run_larder, wait_until

# Few partitions and small segments give a backup every kind of file, and few of each.
SMALL = "--partitions 2 --segment-bytes 1mb"
LIST, LABEL = "BACKUP_CHECKSUMS", "BACKUP_LABEL"
VALUE = b"v" * 10_000
DATA_CORRUPT, INCOMPLETE = 6, 10


def truncate(path: Path) -> None:
    """Cuts the file in half. Like `flip_bit`, it does not change other hard links."""
    content = path.read_bytes()
    path.unlink()
    path.write_bytes(content[: len(content) // 2])


def flip_bit(path: Path) -> None:
    """Flips one bit in the middle of the file."""
    content = bytearray(path.read_bytes() or b"\0")
    content[len(content) // 2] ^= 1
    path.unlink()
    path.write_bytes(content)


DAMAGES: list[Callable[[Path], None]] = [Path.unlink, truncate, flip_bit]


def remove_list(directory: Path) -> None:
    """Makes a backup or an archive look like one of an earlier release."""
    for name in (LIST, LABEL):
        (directory / name).unlink()


def write_keys(server: Server, prefix: str, count: int) -> None:
    """Writes keys of 10 kB, so that about 100 fill a segment."""
    with server.connect() as client:
        assert client.pipeline([("SET", f"{prefix}:{n}", VALUE) for n in range(count)]) == [b"OK"] * count


def take_backup(server: Server, target: Path) -> Path:
    """Writes a backup and returns its directory."""
    result = run_larder("backup", target, "--port", server.port)
    assert result.returncode == 0, result.stderr
    return backups_in(target)[-1]


def backups_in(target: Path) -> list[Path]:
    """Returns the complete backups, oldest first."""
    return sorted(target.glob("2*Z"))


def wait_for_archive(target: Path) -> Path:
    """Waits until the first round of archiving is complete, and returns the archive's directory."""
    return wait_until(lambda: next(target.glob("archive/*/UNTIL"), None), "the archive exists").parent


def files_in(directory: Path) -> dict[str, bytes]:
    """Returns the content of every file but the locks."""
    paths = (path for path in directory.rglob("*") if path.is_file() and path.name != "LOCK")
    return {str(path.relative_to(directory)): path.read_bytes() for path in paths}


def restore(source: Path, data_dir: Path, *flags: object) -> subprocess.CompletedProcess[str]:
    """Runs `larder restore` into an empty `data_dir`. If it fails, it must leave no directory behind."""
    shutil.rmtree(data_dir, ignore_errors=True)
    result = run_larder("restore", source, "--data-dir", data_dir, *flags)
    assert data_dir.exists() == (result.returncode in (0, INCOMPLETE)), result
    return result


def restored_keys(source: Path, *flags: object) -> int:
    """Restores, and returns the number of keys that a server then has."""
    with Server(SMALL) as server:
        result = restore(source, server.dir, *flags)
        assert result.returncode == 0, result.stderr
        server.start()
        count: int = server.call("DBSIZE")
        return count


def unpack_earlier_release(name: str, directory: Path) -> Path:
    """Returns a directory with backups that release 2f690ea wrote."""
    with tarfile.open(ROOT / "tests" / "promises" / "2f690ea" / f"{name}.tar.xz") as archive:
        archive.extractall(directory, filter="data")
    return directory / name / "backups"
