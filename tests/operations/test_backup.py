"""`larder backup`, `restore` and `export`: consistent snapshots, point-in-time recovery, blobs and error messages."""

import contextlib
import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import threading
import time

import pytest

from tests.harness import (
    LARDER,
    Background,
    Closed,
    Connection,
    RedisServer,
    Refused,
    Server,
    StartServer,
    free_port,
    wait_until,
)
from tests.harness.dataset import NOT_FOR_7_0, assert_same_keys, differences, fill, read_all
from tests.harness.programs import run_program

WRITERS_COUNT = 3
ACKNOWLEDGED_MIN = 10  # For each writer before each backup.
MEMORY = pathlib.Path("/dev/shm")
SMALL_SEGMENTS = "--segment-bytes 1mb"


def larder(*args: object, status: int = 0) -> subprocess.CompletedProcess:
    """Runs `larder`, and asserts its exit status."""
    return run_program(LARDER, *args, status=status)


def wait_for_next_second():
    """Backups are named after the second in which they were taken."""
    second = int(time.time())
    wait_until(lambda: int(time.time()) > second, "the next second")


def backups_in(directory: pathlib.Path) -> list[pathlib.Path]:
    """The backups in a folder, oldest first."""
    return sorted(path for path in directory.iterdir() if path.is_dir())


@contextlib.contextmanager
def restored(backup: pathlib.Path, *flags: object, **options: object):
    """Restores a backup and serves it. `flags` and `options` are those of `Server`."""
    with Server(*flags, **options) as copy:
        larder("restore", backup, "--data-dir", copy.dir)
        copy.start()
        yield copy


class Writer:
    """Runs transactions until the server dies. Each increments two counters and creates a key."""

    def __init__(self, server: Server, number: int):
        self.number, self.acknowledged = number, 0
        self.thread = Background(self.run, server.connect())

    def run(self, client: Connection):
        one, other, item = (f"{name}:{self.number}" for name in ("one", "other", "item"))
        with contextlib.suppress(Closed):
            while True:
                nth = self.acknowledged + 1
                push = ("RPUSH", f"{item}:{nth}", nth, "x" * 1000)
                replies = client.pipeline([("MULTI",), ("INCR", one), ("INCR", other), push, ("EXEC",)])
                assert replies[-1] == [nth, nth, 2]
                self.acknowledged = nth

    def wait_for_progress(self):
        """Waits until `ACKNOWLEDGED_MIN` more transactions are acknowledged."""
        target = self.acknowledged + ACKNOWLEDGED_MIN
        wait_until(lambda: self.thread.done() or self.acknowledged >= target, "writes are acknowledged")
        assert self.acknowledged >= target


@pytest.mark.long
@pytest.mark.crash
@pytest.mark.parametrize("_round", range(2))
def test_backup_under_load_is_a_consistent_snapshot(start_server: StartServer, tmp_path: pathlib.Path, _round: int):
    """The server is killed right after the third backup."""
    server = start_server(SMALL_SEGMENTS)
    writers = [Writer(server, number) for number in range(WRITERS_COUNT)]
    bounds = []
    for _ in range(3):
        wait_for_next_second()
        for writer in writers:
            writer.wait_for_progress()
        before = [writer.acknowledged for writer in writers]
        larder("backup", tmp_path, "--port", server.port)
        # Each writer may have one more reply in flight.
        bounds.append((before, [writer.acknowledged + 1 for writer in writers]))
    server.kill()
    for writer in writers:
        writer.thread.result()
    for backup, (before, after) in zip(backups_in(tmp_path), bounds, strict=True):
        with restored(backup, SMALL_SEGMENTS) as copy:
            for number in range(WRITERS_COUNT):
                one, other = map(int, copy.call("MGET", f"one:{number}", f"other:{number}"))
                assert one == other
                assert before[number] <= one <= after[number]
                assert copy.call("EXISTS", *(f"item:{number}:{nth}" for nth in range(1, one + 2))) == one


@pytest.fixture(params=["same-file-system", "other-file-system"])
def destination(request: pytest.FixtureRequest, tmp_path: pathlib.Path):
    """A directory for backups. On another file system, they cannot hard-link the server's files."""
    if request.param == "same-file-system":
        yield tmp_path
        return
    if not MEMORY.is_dir() or MEMORY.stat().st_dev == tmp_path.stat().st_dev:
        pytest.skip(f"{MEMORY} is not a separate file system")
    with tempfile.TemporaryDirectory(prefix="larder-test-", dir=MEMORY) as other:
        yield pathlib.Path(other)


def test_incremental_backup_shares_files_and_outlives_the_earlier_one(
    start_server: StartServer, destination: pathlib.Path
):
    server = start_server(SMALL_SEGMENTS)
    client = server.connect()
    fill(client)
    client.pipeline([("SET", f"large:{number}", bytes([number]) * (1 << 20)) for number in range(5)])
    target = destination / "shared"
    larder("backup", target, "--port", server.port)
    wanted = read_all(client)
    client.call("SET", "later", "x")
    wait_for_next_second()
    output = larder("backup", target, "--port", server.port).stdout
    first, second = backups_in(target)
    earlier = {path.stat().st_ino for path in (first / "journal").iterdir()}
    shared = [path for path in (second / "journal").iterdir() if path.stat().st_ino in earlier]
    assert len(shared) > 2, output
    shutil.rmtree(first)
    larder("check", "--data-dir", second)
    server.stop()
    with restored(target, SMALL_SEGMENTS) as copy:
        assert copy.call("GETDEL", "later") == b"x"
        assert differences(read_all(copy.connect()), wanted) == []


@pytest.mark.long
def test_point_in_time_recovery_between_two_backups(start_server: StartServer, tmp_path: pathlib.Path):
    """For a time that no backup covers, the error lists the available range."""
    server = start_server(SMALL_SEGMENTS)
    client = server.connect()
    larder("backup", tmp_path, "--port", server.port)
    target, times = int(time.time()) + 2, []
    while time.time() < target + 2:
        sent = time.time()
        assert client.call("RPUSH", "list", b"x" * 1000) == len(times) + 1
        times.append((sent, time.time()))
    moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(target))
    refused = larder("restore", tmp_path, "--until", moment, "--data-dir", tmp_path / "new", status=2)
    first = backups_in(tmp_path)[0].name
    assert f"these can be restored: {first}\n" in refused.stderr, refused
    larder("backup", tmp_path, "--port", server.port)
    last = backups_in(tmp_path)[1].name
    before = larder("restore", tmp_path, "--until", "2001-09-09T01:46:40Z", "--data-dir", tmp_path / "new", status=2)
    assert f"these can be restored: {first} to {last}\n" in before.stderr, before
    with Server() as copy:
        larder("restore", tmp_path, "--until", moment, "--data-dir", copy.dir)
        copy.start()
        found = copy.call("LLEN", "list")
    at_least = sum(answered < target + 1 for _, answered in times)
    at_most = sum(sent <= target + 1.001 for sent, _ in times)
    assert at_least <= found <= at_most < len(times), (at_least, found, at_most, len(times))


@pytest.mark.crash
def test_point_in_time_recovery_from_an_archive(start_server: StartServer, tmp_path: pathlib.Path):
    """The server takes the only backup itself, and is killed at the end."""
    server = start_server(f"{SMALL_SEGMENTS} --archive {tmp_path}")
    client = server.connect()
    moments = []
    # Writes span several segments, and continue until the archive covers the third recorded second.
    while len(moments) < 5 or not archived_until(tmp_path) or archived_until(tmp_path) < moments[2][0]:
        lengths = client.pipeline([("RPUSH", "list", "x" * 10_000) for _ in range(100)])
        assert lengths[-1] == 100 * (len(moments) + 1)
        moments.append((time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - 1)), client.call("LLEN", "list")))
        time.sleep(1)
        assert len(moments) < 200, f"nothing is archived: {server.log()}"
    server.kill()
    # That second includes the writes of the previous round, and possibly those of later rounds.
    (target, _), (_, least), (_, most) = moments[2], moments[1], moments[4]
    with Server() as copy:
        larder("restore", tmp_path, "--until", target, "--data-dir", copy.dir)
        copy.start()
        found = copy.call("LLEN", "list")
    assert least <= found <= most, (target, found, moments)
    later = larder("restore", tmp_path, "--until", "2100-01-01T00:00:00Z", "--data-dir", tmp_path / "new", status=2)
    assert " to " in later.stderr and "can be restored" in later.stderr, later


def archived_until(directory: pathlib.Path) -> str | None:
    """Returns the last second that the archive covers, in the format of `--until`."""
    found = list(directory.glob("archive/*/UNTIL"))
    return found[0].read_text().replace("-", ":").replace(":", "-", 2) if found else None


def blob_files(directory: pathlib.Path) -> list[pathlib.Path]:
    """The files of blobs in a data directory."""
    return [path for path in (directory / "blobs").rglob("*") if path.is_file()]


@pytest.mark.long
def test_backup_contains_the_blobs_of_its_time(server: Server, tmp_path: pathlib.Path):
    """Between two backups one blob is deleted and one is replaced. The backups share the file of the third."""
    bodies = [[name * 100_000 for name in names] for names in ((b"a", b"b", b"c"), (b"A", b"", b"c"))]
    api = server.http()
    assert api.request("PUT", "/v1/blobs/box").status == 204
    for name, body in zip("abc", bodies[0], strict=True):
        assert api.request("PUT", f"/v1/blobs/box/{name}", body).status == 204
    larder("backup", tmp_path, "--port", server.port)
    assert api.request("PUT", "/v1/blobs/box/a", bodies[1][0]).status == 204
    assert api.request("DELETE", "/v1/blobs/box/b").status == 204
    wait_for_next_second()
    wait_until(lambda: len(server.blob_files()) == 2, "unused files are deleted")
    larder("backup", tmp_path, "--port", server.port)
    server.stop()
    backups = backups_in(tmp_path)
    shared = [{path.stat().st_ino for path in blob_files(backup)} for backup in backups]
    assert [len(files) for files in (*shared, shared[0] & shared[1])] == [3, 2, 1]
    for backup, wanted in zip(backups, bodies, strict=True):
        with restored(backup, http=True) as copy:
            found = copy.http()
            answers = [found.request("GET", f"/v1/blobs/box/{name}") for name in "abc"]
            assert [answer.body if answer.status == 200 else b"" for answer in answers] == wanted
    files = blob_files(server.dir)
    assert "no problem" in larder("check", "--data-dir", server.dir).stdout
    files[0].unlink()
    files[1].rename(files[1].parent / ("0" * 32))
    output = larder("check", "--data-dir", server.dir, status=6).stdout
    assert "the blob box/a" in output and "the blob box/c" in output and "no blob refers to it" in output, output


def test_check_finds_the_files_of_a_blob_with_many_parts(server: Server, tmp_path: pathlib.Path):
    """Their list is not in the blob's record. `larder check` finds it in the checkpoint, also in a backup."""
    api, blob = server.http(), "/v1/blobs/box/film"
    assert api.request("PUT", "/v1/blobs/box").status == 204
    upload = api.request("POST", blob).json()["upload"]
    for offset in range(101):
        assert api.request("PUT", f"{blob}?upload={upload}&offset={offset}", b"x").status == 204
    assert api.request("POST", f"{blob}?upload={upload}").status == 204
    larder("backup", tmp_path, "--port", server.port)
    server.stop()
    for directory in server.dir, backups_in(tmp_path)[0]:
        output = larder("check", "--data-dir", directory).stdout
        assert "no problem" in output and "101 files" in output, output


def test_backup_of_a_cluster_member_restores_as_a_single_node(start_server: StartServer, tmp_path: pathlib.Path):
    member = start_server(ports=["cluster"])
    client = member.connect()
    assert client.call("SET", "key", "value") == b"OK"
    larder("backup", tmp_path / "member", "--port", member.port)
    number = client.call("CLUSTER", "MYID")
    member.stop()
    with restored(tmp_path / "member", ports=["cluster"]) as copy:
        assert copy.call("GET", "key") == b"value"
        assert copy.call("CLUSTER", "MYID") != number


def test_redis_loads_an_export(server: Server, tmp_path: pathlib.Path):
    """The export comes from the running server, and from its directory after it has stopped."""
    client = server.connect()
    fill(client)
    client.call("ADDJOB", "jobs", "body", 0)
    client.call("BLOB", "CREATE", "photos")
    files = [tmp_path / "running.rdb", tmp_path / "stopped.rdb"]
    output = [larder("export", files[0], "--port", server.port, "--rdb-version", 10, status=10).stdout]
    client.call("DEL", "jobs")
    wanted = read_all(client)
    lines = larder("export", "-", "--format", "json", "--port", server.port, status=10).stdout.splitlines()
    assert len([json.loads(line) for line in lines]) == len(wanted)
    server.stop()
    output.append(larder("export", files[1], "--data-dir", server.dir, "--rdb-version", 10, status=10).stdout)
    assert "a queue cannot be dumped): jobs" in output[0] and "photos" in output[0] and "queue" not in output[1], output
    for name in NOT_FOR_7_0:
        # The stream is written. The summary names it because it lacks the active time of its consumers.
        assert name.decode() in output[0] and name.decode() in output[1], output
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed")
    for file in files:
        with RedisServer("--appendonly no") as redis:
            shutil.move(file, redis.dir / "dump.rdb")
            redis.start()
            assert_same_keys(read_all(redis.connect()), wanted)
            assert redis.call("FCALL", "one", 0) == 1


def test_invalid_requests_are_refused_and_leave_no_files(server: Server, tmp_path: pathlib.Path):
    client = server.connect()
    client.call("SET", "key", "value")
    for target, why in (
        ("relative", "a path from the root"),
        (server.dir / "inside", "must not be in the data directory"),
        ("/dev/null/x", "/dev/null"),
    ):
        reply = client.call("BACKUP", target)
        assert isinstance(reply, Refused) and why in str(reply), reply
    assert "in use" in larder("restore", server.dir, "--data-dir", tmp_path / "new", status=2).stderr
    assert "no backup" in larder("restore", tmp_path, "--data-dir", tmp_path / "new", status=2).stderr
    (tmp_path / "taken").write_text("mine")
    assert "exists" in larder("export", tmp_path / "taken", "--port", server.port, status=1).stderr
    assert (tmp_path / "taken").read_text() == "mine"
    assert "that server" in larder("export", tmp_path / "x", "--data-dir", server.dir, status=1).stderr
    output = larder("export", tmp_path / "x", "--port", server.port, "--rdb-version", "7.0", status=2).stderr
    assert "10 for Redis 7.0" in output, output
    larder("backup", tmp_path / "refused", "--port", free_port(), status=1)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["taken"]
    server.stop()
    assert "already" in larder("restore", server.dir, "--data-dir", server.dir, status=2).stderr


@pytest.mark.long
@pytest.mark.serial
def test_a_backup_gets_its_share_of_a_busy_processor(server: Server, tmp_path: pathlib.Path):
    with server.connect() as client:
        client.pipeline([("SET", n, "v" * 200) for n in range(50_000)])
    assert server.call("SAVE") == b"OK"
    for thread in pathlib.Path(f"/proc/{server.pid}/task").iterdir():
        with contextlib.suppress(ProcessLookupError):
            os.sched_setaffinity(int(thread.name), {min(os.sched_getaffinity(0))})
    is_done = threading.Event()

    def keep_busy():
        with server.connect() as client:
            while not is_done.is_set():
                client.pipeline([("EVAL_RO", "for _ = 1, 1e6 do end", 0)] * 20)

    def cpu_seconds_during_backup(target: pathlib.Path) -> float:
        before = server.cpu_seconds()
        assert server.call("BACKUP", target)[0] == b"folder"
        return server.cpu_seconds() - before

    alone, busy = cpu_seconds_during_backup(tmp_path / "alone"), Background(keep_busy)
    try:
        # CPU time, because other processes stretch the real time.
        assert cpu_seconds_during_backup(tmp_path / "busy") < 7 * alone + 0.3
    finally:
        is_done.set()
    busy.result()
