"""Copies of everything: `larder backup`, `restore` and `export`.

    moment     backups while clients write, with kills in between; each is a state that the database once had
    until      any second between two backups, or in an archive
    sharing    a later backup shares complete files with an earlier one, and outlives it
    blobs      each backup has those of its moment; a check names what is missing or damaged
    cluster    a member's backup becomes a single node
    export     a real redis-server loads the file and has every key; JSON has a line for each; both from a stopped server, too
    refusals   what would overwrite something, or cannot be, is said, and nothing is left

`--backups N` takes more of them. `--keys N` exports that many strings instead and prints the keys per second. `--gib N` backs up so
much instead, and prints how long other clients wait meanwhile.

Prints a line per check; exit status 1 if one fails.
"""

import contextlib
import json
import pathlib
import random
import shutil
import subprocess
import sys
import tempfile
import threading
import time

from benchmark_tail import tail_ms
from import_redis import NOT_FOR_7_0, Redis, differences, everything, fill
from resp import Closed, Connection, Refused
from support import LARDER, Http, Server, attempt, demand, expect, free_port, parser, verdict

WRITERS_COUNT = 3
KEYS_PER_PIPELINE = 1000
MEMORY = pathlib.Path("/dev/shm")
SMALL_SEGMENTS = "--segment-bytes 1mb"


def larder(*words: object, status: int = 0) -> subprocess.CompletedProcess:
    """Runs the program."""
    ran = subprocess.run([str(LARDER), *map(str, words)], capture_output=True, text=True, check=False)
    demand(ran.returncode == status, f"{words}: status {ran.returncode}\n{ran.stdout}{ran.stderr}")
    return ran


def backups_in(home: pathlib.Path) -> list[pathlib.Path]:
    """The backups in a folder, oldest first."""
    return sorted(path for path in home.iterdir() if path.is_dir())


@contextlib.contextmanager
def restored(server: Server, backup: pathlib.Path):
    """A server on a copy of this backup."""
    with Server(server.template, flags=server.flags) as copy:
        larder("restore", backup, "--data-dir", copy.dir)
        copy.start()
        yield Connection(copy.port)


class Writer(threading.Thread):
    """Counts: each transaction adds one to two counters, and a key, in as many partitions."""

    def __init__(self, port: int, number: int):
        super().__init__()
        self.port, self.number, self.acknowledged, self.is_over = port, number, 0, threading.Event()

    def run(self):
        """Until told to stop, or until the server dies."""
        with contextlib.suppress(OSError, Closed):
            client = Connection(self.port)
            one, other, item = (f"{name}:{self.number}" for name in ("one", "other", "item"))
            while not self.is_over.is_set():
                for _ in range(100):
                    nth = self.acknowledged + 1
                    words = [
                        ("MULTI",),
                        ("INCR", one),
                        ("INCR", other),
                        ("RPUSH", f"{item}:{nth}", nth, "x" * 1000),
                        ("EXEC",),
                    ]
                    expect(client.pipeline(words)[-1], [nth, nth, 2])
                    self.acknowledged = nth


def a_backup_is_a_state_that_was(template: str, home: pathlib.Path, count: int) -> str:
    """Under load; every third server is killed right after its backup."""
    checked = 0
    for _ in range(-(-count // 3)):
        with Server(template, flags=SMALL_SEGMENTS) as server:
            server.start()
            target = home / f"under-load-{checked}"
            writers = [Writer(server.port, number) for number in range(WRITERS_COUNT)]
            for writer in writers:
                writer.start()
            bounds = []
            for _ in range(3):
                before = [writer.acknowledged for writer in writers]
                larder("backup", target, "--port", server.port)
                # One more may have been on its way to each client.
                bounds.append((before, [writer.acknowledged + 1 for writer in writers]))
                second = time.time() // 1
                while time.time() // 1 == second:
                    time.sleep(0.01)
            server.kill9()
            for writer in writers:
                writer.join()
            for backup, (before, after) in zip(backups_in(target), bounds, strict=True):
                with restored(server, backup) as client:
                    for number in range(WRITERS_COUNT):
                        names = [f"one:{number}", f"other:{number}"]
                        one, other = (int(value or 0) for value in client.call("MGET", *names))
                        expect(one, other)
                        demand(before[number] <= one <= after[number], (before[number], one, after[number]))
                        items = client.call("EXISTS", *(f"item:{number}:{nth}" for nth in range(1, one + 2)))
                        expect(items, one)
                checked += 1
            shutil.rmtree(target)
    return f"{checked} backups"


def a_later_backup_shares_files_and_outlives_the_earlier(template: str, home: pathlib.Path):
    """Also on another file system, where the data directory's files cannot be linked."""
    share_files(template, home)
    if MEMORY.is_dir() and MEMORY.stat().st_dev != home.stat().st_dev:
        with tempfile.TemporaryDirectory(prefix="larder-test-", dir=MEMORY) as other:
            share_files(template, pathlib.Path(other))


def share_files(template: str, home: pathlib.Path):
    """Two backups; the first is removed."""
    with Server(template, flags=SMALL_SEGMENTS) as server:
        server.start()
        client = Connection(server.port)
        fill(client)
        client.pipeline([("SET", f"large:{number}", bytes([number]) * (1 << 20)) for number in range(5)])
        target = home / "shared"
        larder("backup", target, "--port", server.port)
        wanted = everything(client)
        client.call("SET", "later", "x")
        time.sleep(1)
        told = larder("backup", target, "--port", server.port).stdout
        first, second = backups_in(target)
        earlier = {path.stat().st_ino for path in (first / "journal").iterdir()}
        shared = [path for path in (second / "journal").iterdir() if path.stat().st_ino in earlier]
        demand(len(shared) > 2, told)
        shutil.rmtree(first)
        larder("check", "--data-dir", second)
        server.terminate()
        with restored(server, target) as restored_client:
            expect(restored_client.call("GETDEL", "later"), b"x")
            expect(differences(everything(restored_client), wanted), [])


def a_second_between_two_backups_comes_back(template: str, home: pathlib.Path) -> str:
    """`--until`, while a client counts; and what it says of moments that nobody knows."""
    with Server(template, flags=SMALL_SEGMENTS) as server:
        server.start()
        client = Connection(server.port)
        larder("backup", home, "--port", server.port)
        asked, times = int(time.time()) + 2, []
        while time.time() < asked + 2:
            sent = time.time()
            expect(client.call("RPUSH", "list", b"x" * 1000), len(times) + 1)
            times.append((sent, time.time()))
        moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(asked))
        refused = larder("restore", home, "--until", moment, "--data-dir", home / "new", status=2)
        first = backups_in(home)[0].name
        demand(f"these can be restored: {first}\n" in refused.stderr, refused)
        larder("backup", home, "--port", server.port)
        last = backups_in(home)[1].name
        before = larder("restore", home, "--until", "2001-09-09T01:46:40Z", "--data-dir", home / "new", status=2)
        demand(f"these can be restored: {first} to {last}\n" in before.stderr, before)
        with Server(template) as copy:
            larder("restore", home, "--until", moment, "--data-dir", copy.dir)
            copy.start()
            found = Connection(copy.port).call("LLEN", "list")
        surely = sum(answered < asked + 1 for _, answered in times)
        perhaps = sum(sent <= asked + 1.001 for sent, _ in times)
        demand(surely <= found <= perhaps < len(times), (surely, found, perhaps, len(times)))
        return f"{found} of {len(times)} writes"


def an_archive_gives_any_second_without_another_backup(template: str, home: pathlib.Path) -> str:
    """`--archive`, with the only backup made by the server itself, and a kill at the end."""
    with Server(template, flags=f"{SMALL_SEGMENTS} --archive {home}") as server:
        server.start()
        client = Connection(server.port)
        moments = []
        # The archive tells how far it reaches. Until then there are writes, over several segments.
        while len(moments) < 5 or not archived_until(home) or archived_until(home) < moments[2][0]:
            client.pipeline([("RPUSH", "list", "x" * 10_000) for _ in range(100)])
            moments.append(
                (time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - 1)), client.call("LLEN", "list"))
            )
            time.sleep(1)
            demand(len(moments) < 200, f"nothing is archived: {server.log_path.read_text()}")
        server.kill9()
        # At the end of that second, the writes of that turn had been made, and perhaps those of the next.
        (asked, _), (_, least), (_, most) = moments[2], moments[1], moments[4]
        with Server(template) as copy:
            larder("restore", home, "--until", asked, "--data-dir", copy.dir)
            copy.start()
            found = Connection(copy.port).call("LLEN", "list")
        demand(least <= found <= most, (asked, found, moments))
        later = larder("restore", home, "--until", "2100-01-01T00:00:00Z", "--data-dir", home / "new", status=2)
        demand(" to " in later.stderr and "can be restored" in later.stderr, later)
        return f"{found} of {client and moments[-1][1]} elements"


def archived_until(home: pathlib.Path) -> str | None:
    """The last second that the archive has, as folders are named."""
    found = list(home.glob("archive/*/UNTIL"))
    return found[0].read_text().replace("-", ":").replace(":", "-", 2) if found else None


def blob_files(home: pathlib.Path) -> list[pathlib.Path]:
    """The files of blobs in a data directory."""
    return [path for path in (home / "blobs").rglob("*") if path.is_file()]


def blobs_are_as_they_were(template: str, home: pathlib.Path):
    """One is removed and one is replaced between two backups. The backups share the file of the third."""
    bodies = [[name * 100_000 for name in names] for names in ((b"a", b"b", b"c"), (b"A", b"", b"c"))]
    with Server(template, http=True) as server:
        server.start()
        door = Http(server.http_port)
        expect(door.ask("PUT", "/v1/blobs/box").status, 204)
        for name, body in zip("abc", bodies[0], strict=True):
            expect(door.ask("PUT", f"/v1/blobs/box/{name}", body).status, 204)
        larder("backup", home, "--port", server.port)
        expect(door.ask("PUT", "/v1/blobs/box/a", bodies[1][0]).status, 204)
        expect(door.ask("DELETE", "/v1/blobs/box/b").status, 204)
        second = time.time() // 1
        while time.time() // 1 == second or len(blob_files(server.dir)) != 2:
            time.sleep(0.01)
        larder("backup", home, "--port", server.port)
        server.terminate()
        backups = backups_in(home)
        shared = [{path.stat().st_ino for path in blob_files(backup)} for backup in backups]
        expect([len(files) for files in (*shared, shared[0] & shared[1])], [3, 2, 1])
        for backup, wanted in zip(backups, bodies, strict=True):
            with restored(server, backup):
                found = Http(server.http_port)
                answers = [found.ask("GET", f"/v1/blobs/box/{name}") for name in "abc"]
                expect([answer.body if answer.status == 200 else b"" for answer in answers], wanted)
        files = blob_files(server.dir)
        demand("no problem" in larder("check", "--data-dir", server.dir).stdout)
        files[0].unlink()
        files[1].rename(files[1].parent / ("0" * 32))
        told = larder("check", "--data-dir", server.dir, status=6).stdout
        demand("the blob box/a" in told and "the blob box/c" in told and "no blob has this file" in told, told)


def files_of_a_blob_in_many_parts_have_a_name(template: str, home: pathlib.Path):
    """Their list is not in the record of the blob. `larder check` finds it in a checkpoint, and so does a backup's."""
    with Server(template, http=True) as server:
        server.start()
        door, blob = Http(server.http_port), "/v1/blobs/box/film"
        expect(door.ask("PUT", "/v1/blobs/box").status, 204)
        upload = door.ask("POST", blob).json()["upload"]
        for offset in range(101):
            expect(door.ask("PUT", f"{blob}?upload={upload}&offset={offset}", b"x").status, 204)
        expect(door.ask("POST", f"{blob}?upload={upload}").status, 204)
        larder("backup", home, "--port", server.port)
        server.terminate()
        for directory in server.dir, backups_in(home)[0]:
            told = larder("check", "--data-dir", directory).stdout
            demand("no problem" in told and "101 files" in told, told)


def a_members_backup_becomes_a_single_node(template: str, home: pathlib.Path):
    """Taken from the first member of a cluster."""
    with Server(template, flags=f"--cluster-port {free_port()}") as member:
        member.start()
        client = Connection(member.port)
        expect(client.call("SET", "key", "value"), b"OK")
        larder("backup", home / "member", "--port", member.port)
        number = client.call("CLUSTER", "MYID")
        member.terminate()
        with restored(member, home / "member") as copy:
            expect(copy.call("GET", "key"), b"value")
            demand(copy.call("CLUSTER", "MYID") != number)


def redis_loads_what_is_exported(template: str, home: pathlib.Path) -> str:
    """From the running server, and the same from its directory once it has stopped."""
    with Server(template) as server:
        server.start()
        client = Connection(server.port)
        fill(client)
        client.call("ADDJOB", "jobs", "body", 0)
        client.call("BLOB", "CREATE", "photos")
        files = [home / "running.rdb", home / "stopped.rdb"]
        told = [larder("export", files[0], "--port", server.port, "--rdb-version", 10, status=10).stdout]
        client.call("DEL", "jobs")
        wanted = everything(client)
        lines = larder("export", "-", "--format", "json", "--port", server.port, status=10).stdout.splitlines()
        expect(len([json.loads(line) for line in lines]), len(wanted))
        server.terminate()
        told.append(larder("export", files[1], "--data-dir", server.dir, "--rdb-version", 10, status=10).stdout)
        demand("a queue cannot be dumped): jobs" in told[0] and "photos" in told[0] and "queue" not in told[1], told)
        for name in NOT_FOR_7_0:
            del wanted[0, name]
            demand(name.decode() in told[0] and name.decode() in told[1], told)
    if shutil.which("redis-server") is None:
        return "SKIPPED: there is no redis-server to load it"
    for file in files:
        (home / file.stem).mkdir()
        file.rename(home / file.stem / "dump.rdb")
        with Redis("redis-server", home / file.stem) as redis:
            expect(differences(everything(redis.client), wanted), [])
            expect(redis.client.call("FCALL", "one", 0), 1)
    return f"{len(wanted)} keys"


def what_cannot_be_is_refused(template: str, home: pathlib.Path):
    """And leaves nothing behind."""
    with Server(template) as server:
        server.start()
        client = Connection(server.port)
        client.call("SET", "key", "value")
        for target, why in (
            ("relative", "a path from the root"),
            (server.dir / "inside", "must not be in the data directory"),
            ("/dev/null/x", "/dev/null"),
        ):
            reply = client.call("BACKUP", target)
            demand(isinstance(reply, Refused) and why in str(reply), reply)
        demand("in use" in larder("restore", server.dir, "--data-dir", home / "new", status=2).stderr)
        demand("no backup" in larder("restore", home, "--data-dir", home / "new", status=2).stderr)
        (home / "taken").write_text("mine")
        demand("exists" in larder("export", home / "taken", "--port", server.port, status=1).stderr)
        expect((home / "taken").read_text(), "mine")
        demand("that server" in larder("export", home / "x", "--data-dir", server.dir, status=1).stderr)
        told = larder("export", home / "x", "--port", server.port, "--rdb-version", "7.0", status=2).stderr
        demand("10 for Redis 7.0" in told, told)
        larder("backup", home / "refused", "--port", 1, status=1)
        expect(sorted(path.name for path in home.iterdir()), ["taken"])
        server.terminate()
        demand("already" in larder("restore", server.dir, "--data-dir", server.dir, status=2).stderr)


def speed(template: str, home: pathlib.Path, count: int) -> str:
    """Keys per second of an export."""
    with Server(template) as server:
        server.start()
        client = Connection(server.port)
        for start in range(0, count, KEYS_PER_PIPELINE):
            client.pipeline([("SET", f"key:{start + number}", "v" * 64) for number in range(KEYS_PER_PIPELINE)])
        begun = time.monotonic()
        larder("export", home / "many.rdb", "--port", server.port)
        return f"{count / (time.monotonic() - begun):,.0f} keys/s"


def others_during_a_backup(template: str, home: pathlib.Path, gib: int) -> str:
    """How long commands of others take at the 99.9th percentile: alone, and while a backup of so many GiB is written."""
    with Server(template, flags="--maxmemory 2gb") as server:
        server.start()
        client = Connection(server.port)
        for start in range(0, gib << 10, 64):
            client.pipeline(
                [("SET", f"large:{number}", random.randbytes(1 << 20)) for number in range(start, start + 64)]
            )
        client.call("SAVE")
        quiet = [tail_ms(server.port) for _ in range(3)]
        backup = subprocess.Popen(
            [str(LARDER), "backup", home / "backup", "--port", str(server.port)], stdout=subprocess.PIPE, text=True
        )
        begun, busy = time.monotonic(), []
        while backup.poll() is None:
            busy.append(tail_ms(server.port))
        took = time.monotonic() - begun
        demand(backup.returncode == 0 and busy, "there was no backup")
        shown = [", ".join(f"{ms:.3f}" for ms in runs) for runs in (quiet, busy)]
        return f"{backup.stdout.read().strip()}, {took:.0f} s; p99.9 quiet {shown[0]} ms, meanwhile {shown[1]} ms"


def main() -> int:
    """Tries every check, each in a folder of its own."""
    options = parser(__doc__, only=True)
    options.add_argument("--backups", type=int, default=6, help="how many to take under load")
    options.add_argument("--keys", type=int, help="only measure an export of so many strings")
    options.add_argument("--gib", type=int, help="only measure how a backup of so many GiB disturbs others")
    options = options.parse_args()
    checks = [
        (a_backup_is_a_state_that_was, options.backups),
        (a_later_backup_shares_files_and_outlives_the_earlier,),
        (a_second_between_two_backups_comes_back,),
        (an_archive_gives_any_second_without_another_backup,),
        (blobs_are_as_they_were,),
        (files_of_a_blob_in_many_parts_have_a_name,),
        (a_members_backup_becomes_a_single_node,),
        (redis_loads_what_is_exported,),
        (what_cannot_be_is_refused,),
    ]
    if options.keys:
        checks = [(speed, options.keys)]
    if options.gib:
        checks = [(others_during_a_backup, options.gib)]
    passed = []
    for check, *given in checks:
        if options.only in check.__name__:
            with tempfile.TemporaryDirectory(prefix="larder-test-") as home:
                passed.append(attempt(check, options.server_command, pathlib.Path(home), *given))
    return verdict(passed)


if __name__ == "__main__":
    sys.exit(main())
