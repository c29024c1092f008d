"""`larder export --data-dir` reads backups and data directories, also those of a cluster, and does not change them."""

import json
from pathlib import Path

import pytest

from tests.harness import Server, StartCluster, StartServer, run_larder

# Several journal segments of 1 MB.
VALUES = {f"key:{number}": f"{number:010}" * 1000 for number in range(400)}


def fill(server: Server) -> None:
    """Writes half of the values before a checkpoint, and half after it."""
    commands = [["SET", key, value] for key, value in VALUES.items()]
    with server.connect() as connection:
        assert set(connection.pipeline([*commands[:200], ["SAVE"], *commands[200:]])) == {b"OK"}


def back_up(server: Server, target: Path) -> Path:
    done = run_larder("backup", target, "--port", server.port)
    assert done.returncode == 0, done.stderr
    [backup] = (path for path in target.iterdir() if path.is_dir())
    return backup


def files(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file() and path.name != "LOCK"}


def export(directory: Path, output: Path, status: int = 0) -> dict[str, str]:
    before = files(directory)
    output.mkdir()
    done = run_larder("export", "keys.json", "--format", "json", "--data-dir", directory, cwd=output)
    assert done.returncode == status, done.stdout + done.stderr
    assert files(directory) == before
    assert [path.name for path in output.iterdir()] == ["keys.json"]
    return {line["key"]: line["value"] for line in map(json.loads, (output / "keys.json").read_text().splitlines())}


@pytest.mark.long
def test_a_clusters_backup_is_exported_before_and_after_a_restore(start_cluster: StartCluster, tmp_path: Path) -> None:
    cluster = start_cluster("--segment-bytes 1mb")
    leader = cluster.leader()
    fill(leader)
    assert leader.call("BLOB", "CREATE", "photos") == b"OK"
    assert leader.http().request("PUT", "/v1/blobs/photos/cat", b"x" * 300_000).status == 204
    backup = back_up(leader, tmp_path / "backups")
    # The status is 10 because of the bucket.
    assert export(backup, tmp_path / "before", status=10) == VALUES
    assert run_larder("restore", backup, "--data-dir", tmp_path / "restored").returncode == 0
    assert export(tmp_path / "restored", tmp_path / "after", status=10) == VALUES
    assert len(leader.members()) == 3
    assert cluster.follower().call("DBSIZE") == len(VALUES)


def test_a_backup_and_a_crashed_directory_stay_unchanged(start_server: StartServer, tmp_path: Path) -> None:
    server = start_server("--segment-bytes 1mb")
    fill(server)
    backup = back_up(server, tmp_path / "backups")
    server.kill()
    assert export(backup, tmp_path / "backup") == VALUES
    assert export(server.dir, tmp_path / "crashed") == VALUES
