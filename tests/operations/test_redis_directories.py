"""A directory in which Redis has saved data is never served as an empty database, whatever the files are called."""

import re
import shlex
from pathlib import Path

import pytest

from tests.harness import RedisServer, ServerDied, StartServer, run_larder


@pytest.mark.parametrize(
    "flags",
    [
        "--appenddirname logs",
        "--appenddirname aof.d --appendfilename changes",
        "--appendonly no --dbfilename snapshot",
        "--appendonly no --dbfilename redis.6379.db",
    ],
)
def test_the_server_refuses_and_names_the_import(start_server: StartServer, tmp_path: Path, flags: str) -> None:
    redis = start_server(flags, kind=RedisServer)
    redis.call("SET", "kept", "value")
    if "dbfilename" in flags:
        redis.call("SAVE")
    redis.stop()
    before = sorted(redis.dir.iterdir())
    with pytest.raises(ServerDied, match="exit status 2") as refusal:
        start_server("--data-dir", redis.dir)
    assert sorted(redis.dir.iterdir()) == before
    source = shlex.split(re.search(r"`larder import (.*?)`", str(refusal.value))[1])[0]
    assert source in run_larder("import", redis.dir, "--data-dir", tmp_path).stderr
    assert run_larder("import", source, "--data-dir", tmp_path).returncode == 0
    assert start_server("--data-dir", tmp_path).call("GET", "kept") == b"value"


@pytest.mark.parametrize("head", [b"", b"#TS:1700000000\r\n"])
def test_a_single_append_only_file_is_recognized(start_server: StartServer, tmp_path: Path, head: bytes) -> None:
    (tmp_path / "changes.log").write_bytes(head + b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n")
    with pytest.raises(ServerDied, match=r"larder import \S*changes\.log"):
        start_server("--data-dir", tmp_path)


def test_other_files_do_not_prevent_the_start(start_server: StartServer, tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / "app.manifest").write_text("<assembly/>")
    (tmp_path / "notes").write_text("REDIS was here")
    (tmp_path / "list").write_text("*1. milk\n")
    assert start_server("--data-dir", tmp_path).call("DBSIZE") == 0
