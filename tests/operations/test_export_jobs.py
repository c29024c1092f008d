"""Queues in exports, and the format of a file whose name suggests JSON."""

import json
import os
import random
from decimal import Decimal
from pathlib import Path
from typing import Any

import pika
import pytest

from tests.harness import Connection, Server, StartServer, run_larder, wait_until
from tests.harness.broker import Broker
from tests.harness.health import add_dead_job
from tests.harness.releases import RELEASE_360AD26, needs_360ad26

INCOMPLETE = 10
LATER_MS = 4_000_000_000_000


def export(server: Server, *flags: object):
    return run_larder("export", *flags, "--port", server.port)


def jobs_in(text: str) -> list[dict]:
    return [line for line in map(json.loads, text.splitlines()) if line["type"] == "job"]


def test_a_name_that_suggests_json_gets_a_warning(server: Server, tmp_path):
    done = export(server, tmp_path / "o.jsonl")
    assert done.returncode == 0 and "--format json" in done.stderr
    assert (tmp_path / "o.jsonl").read_bytes().startswith(b"REDIS")
    for name, flags in [("a.rdb", []), ("b.json", ["--format", "rdb"]), ("c.json", ["--format", "json"])]:
        assert export(server, tmp_path / name, *flags).stderr == ""


def test_jobs_keep_their_order_and_options(server: Server, start_server: StartServer, tmp_path):
    large = os.urandom(400_000)
    commands = [
        ("SET", "key", "value"),
        ("QSET", "mail", "RETRY", 600, "ATTEMPTS", 5, "BACKOFF", 10, "MAXBACKOFF", 90, "DEADTO", "failed"),
        ("ADDJOB", "mail", "running", 0, "KEY", "once"),
        ("GETJOB", "NOHANG", "FROM", "mail"),
        ("ADDJOB", "mail", "same key", 0, "KEY", "once"),
        ("ADDJOB", "mail", "urgent", 0, "PRIORITY", 9, "RETRY", 0, "RESULT", 30, "TTL", 100_000),
        ("ADDJOB", "mail", "later", 0, "AT", LATER_MS),
        ("SELECT", 3),
        ("ADDJOB", b"\xff", large, 0),
        *[("ADDJOB", "many", number, 0) for number in range(250)],
    ]
    with server.connect() as client:
        client.pipeline(commands)
    without = export(server, "-", "--format", "json")
    assert (without.returncode, jobs_in(without.stdout)) == (INCOMPLETE, []) and "--jobs" in without.stderr
    assert export(server, tmp_path / "a.rdb", "--jobs").returncode == 2

    file = tmp_path / "all.jsonl"
    assert export(server, file, "--format", "json", "--jobs").returncode == 0
    copy = start_server(start=False)
    imported = run_larder("import", file, "--data-dir", copy.dir)
    assert imported.returncode == 0 and "255 jobs" in imported.stdout, imported
    copy.start()

    def comparable(text: str) -> dict:
        queues: dict = {}
        for line in jobs_in(text):
            job = line["value"]
            kept = {
                name: job[name] for name in job if name not in ("id", "state", "attempts", "expires_ms", "inherited")
            }
            queues.setdefault((line["db"], str(line["key"])), []).append(kept | {"expires": "expires_ms" in job})
        return queues

    before, after = comparable(file.read_text()), comparable(export(copy, "-", "--format", "json", "--jobs").stdout)
    assert before == after
    shared = {"retry": 600, "max_attempts": 5, "backoff": 10, "max_backoff": 90, "deadto": "failed", "expires": False}
    assert sorted(after[0, "mail"], key=lambda job: job["body"]) == [
        shared | {"body": "later", "at_ms": LATER_MS},
        shared | {"body": "running", "key": "once", "holds_key": False},
        shared | {"body": "same key", "key": "once"},
        shared | {"body": "urgent", "priority": 9, "retry": 0, "result": 30, "expires": True},
    ]
    with copy.connect() as client:
        assert client.pipeline([("GET", "key"), ("SELECT", 3)]) == [b"value", b"OK"]
        assert client.call("GETJOB", "NOHANG", "FROM", b"\xff")[0][2] == large
        assert [int(job[2]) for job in client.call("GETJOB", "NOHANG", "COUNT", 300, "FROM", "many")] == [*range(250)]


def copy_of(server: Server, start_server: StartServer, file: Path, **options: Any) -> Any:
    """Exports a server, and starts another one on the import."""
    assert (done := export(server, file, "--format", "json", "--jobs")).returncode == 0, done
    copy = start_server(start=False, **options)
    assert (done := run_larder("import", file, "--data-dir", copy.dir)).returncode == 0, done
    copy.start()
    return copy


def named(reply: list) -> dict:
    return {name.decode(): value for name, value in zip(reply[::2], reply[1::2], strict=True)}


def jobs_of(server: Server, queue: str | bytes, detail: str = "own") -> list[dict]:
    return [named(job) for job in server.call("JSCAN", 0, "BUSYLOOP", "QUEUE", queue, "REPLY", detail)[1]]


def test_an_imported_job_behaves_as_before(server: Server, start_server: StartServer, tmp_path):
    server.call("ADDJOB", "lease", "body", 0, "RETRY", 0.5)
    server.call("ADDJOB", "backoff", "body", 0, "BACKOFF", 0.9, 60)
    first = server.call("ADDJOB", "once", "body", 0, "KEY", "k", "FOR", 3600)
    assert server.call("ADDJOB", "once", "duplicate", 0, "KEY", "k") == first
    copy = copy_of(server, start_server, tmp_path / "all.jsonl")

    assert copy.call("GETJOB", "NOHANG", "FROM", "lease")[0][2] == b"body"
    wait_until(lambda: copy.call("QLEN", "lease") == 1, "the job is delivered again")
    with copy.connect() as client:
        job = client.call("GETJOB", "NOHANG", "FROM", "backoff")[0][1]
        shown = client.pipeline([("MULTI",), ("NACK", job), ("SHOW", job), ("EXEC",)])[-1][1]
    assert named(shown)["next-requeue-within"] == 900
    job = copy.call("GETJOB", "NOHANG", "FROM", "once")[0][1]
    assert copy.call("ACKJOB", job) == 1
    assert copy.call("ADDJOB", "once", "duplicate", 0, "KEY", "k") == job


def some_ms() -> int:
    return random.choice([0, 1, 500, 2007, 60_000, random.randrange(10**4), random.randrange(10**15)])


def some_bytes() -> bytes:
    return random.choice([b"", b"k", b"REPLACE", b'"\\\n', random.randbytes(8)])


def seconds(ms: int) -> str:
    return f"{ms // 1000}.{ms % 1000:03}"


def some_options(*, is_of_queue: bool = False) -> tuple[list, dict]:
    """Returns arguments for the options that jobs, cron jobs and queues share, and the fields that report them."""
    words: list = []
    fields: dict = {}
    for word, name in [("RETRY", "retry-ms"), ("RESULT", "result-ms"), ("BACKOFF", "backoff-ms")]:
        if random.random() < 0.5:
            fields[name] = some_ms()
            words += [word, seconds(fields[name])]
    if is_of_queue or "backoff-ms" in fields:
        fields["max-backoff-ms"] = some_ms()
        words += ["MAXBACKOFF"] * is_of_queue + [seconds(fields["max-backoff-ms"])]
    if random.random() < 0.5:
        fields["max-attempts"] = random.choice([0, 1, 5, 2**63 - 1])
        words += ["ATTEMPTS", fields["max-attempts"]]
    if random.random() < 0.5:
        fields["deadto"] = some_bytes()
        words += ["DEADTO", fields["deadto"]]
    return words, fields


def add_some_job(client: Connection, queue: bytes) -> None:
    words, fields = some_options()
    words += ["PRIORITY", random.choice([0, 0, 7, 255])]
    if random.random() < 0.3:
        words += ["AT", LATER_MS + random.randrange(1000)]
    if random.random() < 0.3:
        words += ["TTL", seconds(10**7 + random.randrange(1000))]
    if has_properties := random.random() < 0.3:
        words += ["PROPERTIES", json.dumps({"type": "t", "headers": {"n": random.random()}})]
    if random.random() < 0.6:
        fields["key"] = some_bytes()
        words += ["KEY", fields["key"]]
        if random.random() < 0.3:
            fields["key-for-ms"] = some_ms()
            words += ["FOR", seconds(fields["key-for-ms"])]
    body = random.randbytes(random.choice([9, 9, 5000]))
    job = client.call("ADDJOB", queue, body, 0, *words)
    listed = map(named, client.call("JSCAN", 0, "BUSYLOOP", "QUEUE", queue, "REPLY", "own")[1])
    # Another job may have had the key.
    for own in [named(one["own"]) for one in listed if one["body"] == body]:
        assert bool(own.pop("properties", None)) == has_properties and own == fields, (job, words)


def fill_some_queue(client: Connection, queue: bytes) -> None:
    if random.random() < 0.2:
        client.call("HUSTMQ", "PUT", queue, 0, "item")
    for _ in range(random.randrange(12)):
        add_some_job(client, queue)
        if random.random() < 0.3:
            client.call("GETJOB", "NOHANG", "LEASE", 3600, "FROM", queue)
    for number in range(random.choice([0, 0, 1, 3])):
        words = (
            some_options()[0] + ["TTL", seconds(some_ms()), "PRIORITY", number] + ["KEY", some_bytes()] * (number % 2)
        )
        schedule = ["CRON", "30 2 29 2 *", "ZONE", random.choice(["UTC", "Europe/Berlin"])]
        assert isinstance(client.call("QREPEAT", queue, some_bytes(), some_bytes(), *schedule, *words), int)
    if random.random() < 0.7:
        words, fields = some_options(is_of_queue=True)
        assert client.call("QSET", queue, *words, "TTL", seconds(some_ms()), "MAXLEN", random.randrange(3)) == b"OK"
        if statistics := client.call("QSTAT", queue, "OPTIONS"):
            assert named(named(statistics)["options"]).items() >= fields.items()
    client.call("PAUSE", queue, random.choice(["none", "none", "in", "out", "all"]))
    if random.random() < 0.3:
        client.call("PEXPIREAT", queue, LATER_MS + random.randrange(1000))


def contents(server: Server, queue: bytes) -> object:
    """All that an import keeps. A job that a worker held waits again."""
    if (reply := server.call("QSTAT", queue, "OPTIONS")) is None:
        return None
    statistics, jobs = named(reply), jobs_of(server, queue)
    for job in jobs:
        for name in ("id", "ctime", "ttl", "attempts", "worker", "next-requeue-within"):
            del job[name]
        job["state"] = job["state"].replace(b"active", b"queued")
    return statistics["options"], statistics["pause"], server.call("PEXPIRETIME", queue), jobs


@pytest.mark.long
def test_random_queues_are_the_same_after_an_import(server: Server, start_server: StartServer, tmp_path):
    queues = [b"queue %d \xff" % number for number in range(40)]
    with server.connect() as client:
        for queue in queues:
            fill_some_queue(client, queue)
    copy = copy_of(server, start_server, tmp_path / "all.jsonl")
    for queue in queues:
        assert contents(copy, queue) == contents(server, queue)


def test_messages_and_dead_jobs_are_kept(start_server: StartServer, tmp_path):
    broker = start_server(kind=Broker)
    assert isinstance(broker, Broker)
    add_dead_job(broker, "mail")
    headers = {"text": "a", "bytes": b"\xff", "decimal": Decimal("1.5"), "nested": {"list": [1, None]}}
    properties = pika.BasicProperties(content_type="text/plain", headers=headers, expiration="3600000", user_id="guest")
    limits = {"x-max-length-bytes": 10, "x-overflow": "reject-publish", "x-dead-letter-exchange": "amq.fanout"}
    with broker.channel() as channel:
        channel.confirm_delivery()
        channel.queue_declare("events", durable=True, arguments=limits)
        channel.queue_bind("events", "amq.topic", "order.*")
        channel.basic_publish("amq.topic", "order.paid", b"message", properties)
    copy = copy_of(broker, start_server, tmp_path / "all.jsonl", kind=Broker)

    assert [(job["state"], job["attempts"]) for job in jobs_of(copy, "mail", "all")] == [(b"dead", 1)]
    assert contents(copy, b"events") == contents(broker, b"events")
    with copy.channel() as channel:
        channel.confirm_delivery()
        channel.queue_declare("events", durable=True, arguments=limits)
        with pytest.raises(pika.exceptions.NackError):
            channel.basic_publish("", "events", b"too much")
        method, found, body = channel.basic_get("events")
    assert (method.exchange, method.routing_key, found, body) == ("amq.topic", "order.paid", properties, b"message")


def write_lines(file: Path, *lines: tuple[str, dict]) -> Path:
    file.write_text(
        "".join(json.dumps({"db": 0, "key": "q", "type": kind, "value": value}) + "\n" for kind, value in lines)
    )
    return file


def test_a_dead_job_that_was_about_to_move_does_so_after_the_import(server: Server, tmp_path):
    job_id = server.call("ADDJOB", "q", "b", 0, "ATTEMPTS", 1, "DEADTO", "failed")
    server.call("GETJOB", "FROM", "q")
    with server.connect() as client:
        scan = ("JSCAN", 0, "QUEUE", "q", "REPLY", "own")
        _, (_, [job]) = client.pipeline([("MULTI",), ("NACK", job_id), scan, ("EXEC",)])[-1]
    assert named(job)["moving"] == 1
    server.call("FLUSHALL")
    server.stop()
    dead = {"state": "dead", "deadto": "failed"}
    jobs = [("job", dead | {"body": "stays"}), ("job", dead | {"body": "moves", "moving": True})]
    done = run_larder("import", write_lines(tmp_path / "q.jsonl", *jobs), "--merge", "--data-dir", server.dir)
    assert done.returncode == 0, done
    server.start()
    wait_until(lambda: [job["body"] for job in jobs_of(server, "failed")] == [b"moves"], "the job moves")
    assert [job["body"] for job in jobs_of(server, "q")] == [b"stays"]


def test_a_merge_keeps_the_options_of_jobs_and_drops_duplicates(server: Server, tmp_path):
    server.call("QSET", "q", "RETRY", 7, "ATTEMPTS", 2)
    server.call("ADDJOB", "q", "present", 0, "KEY", "k")
    server.stop()
    inherited = {"retry": 300, "max_attempts": 2, "inherited": ["retry", "max_attempts"]}
    jobs: list[dict] = [
        {"body": "duplicate", "key": "k"},
        {"body": "earlier", "key": "k", "holds_key": False} | inherited,
    ]
    file = write_lines(tmp_path / "q.jsonl", *[("job", job) for job in jobs])
    assert (done := run_larder("import", file, "--merge", "--data-dir", server.dir)).returncode == 0, done
    server.start()
    assert [(job["body"], job["holds-key"], named(job["own"])) for job in jobs_of(server, "q")] == [
        (b"present", 1, {"key": b"k"}),
        (b"earlier", 0, {"key": b"k", "retry-ms": 300_000}),
    ]

    server.call("SET", "q", "text")
    server.stop()
    done = run_larder("import", file, "--merge", "--data-dir", server.dir)
    assert done.returncode == INCOMPLETE and "not a queue" in done.stdout


@pytest.mark.parametrize(
    ("kind", "value", "problem"),
    [
        ("job", {"body": "b", "retry": -1}, "an invalid number of seconds"),
        ("job", {"body": "b", "inherited": ["key"]}, "an unknown option in `inherited`"),
        ("queue", {"deadto": "q"}, "its own `deadto`"),
        ("queue", {"pause": "some"}, "a `pause` other than"),
        ("queue", {"body": "b"}, "does not write"),
        ("cron", {"name": "n", "body": "b", "cron": "* * *"}, "an invalid `cron`"),
    ],
)
def test_an_invalid_line_is_named(tmp_path, kind, value, problem):
    file = write_lines(tmp_path / "q.jsonl", ("job", {"body": "valid"}), (kind, value))
    done = run_larder("import", file, "--data-dir", tmp_path / "data")
    assert done.returncode == 1 and problem in done.stderr and "line 2" in done.stderr, done


@pytest.mark.parametrize(
    "option", [{"priority": 256}, {"retry": 10**13}, {"max_attempts": 2**63}, {"deadto": "q"}], ids=str
)
def test_a_job_that_addjob_would_refuse_is_skipped(start_server: StartServer, tmp_path, option):
    file = write_lines(tmp_path / "q.jsonl", ("job", {"body": "b"} | option), ("job", {"body": "valid"}))
    copy = start_server(start=False)
    done = run_larder("import", file, "--data-dir", copy.dir)
    assert done.returncode == INCOMPLETE, done
    copy.start()
    assert [job["body"] for job in jobs_of(copy, "q", "all")] == [b"valid"]


def test_dead_letters_keep_their_errors_and_their_order(server: Server, start_server: StartServer, tmp_path):
    server.call("ADDJOB", "failed", "first", 0)
    server.call("ADDJOB", "mail", "second", 0, "ATTEMPTS", 1, "DEADTO", "failed")
    server.call("NACK", server.call("GETJOB", "NOHANG", "FROM", "mail")[0][1], "ERROR", "no such address")
    wait_until(lambda: server.call("QLEN", "failed") == 2, "the job has moved")
    server.call("ADDJOB", "failed", "third", 0)
    server.call("ADDJOB", "mail", "later", 0)
    server.call("NACK", server.call("GETJOB", "NOHANG", "FROM", "mail")[0][1], "DELAY", 3600, "ERROR", "busy")
    copy = copy_of(server, start_server, tmp_path / "all.jsonl")
    assert [job["error"] for job in jobs_of(copy, "failed")] == [b"", b"no such address", b""]
    assert [(job["state"], job["error"]) for job in jobs_of(copy, "mail")] == [(b"delayed", b"busy")]
    taken = copy.call("GETJOB", "NOHANG", "COUNT", 9, "FROM", "failed")
    assert [job[2] for job in taken] == [b"first", b"second", b"third"]


def test_a_merge_does_not_make_existing_jobs_expire(server: Server, tmp_path):
    file = tmp_path / "q.jsonl"
    server.call("ADDJOB", "q", "body", 0)
    server.call("PEXPIREAT", "q", LATER_MS)
    assert export(server, file, "--format", "json", "--jobs").returncode == 0
    server.call("PERSIST", "q")
    server.stop()
    assert (done := run_larder("import", file, "--merge", "--data-dir", server.dir)).returncode == 0, done
    server.start()
    assert (server.call("QLEN", "q"), server.call("PEXPIRETIME", "q")) == (2, -1)


def check_export_without_settings(server: Server, own: dict) -> None:
    server.call("QSET", "q", "BACKOFF", 2.5, "MAXBACKOFF", 60)
    server.call("ADDJOB", "q", "body", 0, "RETRY", 1.5, "KEY", "k", "FOR", 9)
    done = export(server, "-", "--format", "json", "--jobs")
    assert done.returncode == 0 and "fractions of seconds" in done.stderr, done
    (job,) = [line["value"] for line in jobs_in(done.stdout)]
    del job["id"]
    assert job == {"body": "body", "state": "queued", "backoff": 2, "max_backoff": 60, "key": "k"} | own

    server.call("QSET", "q", "RETRY", 0.5)
    check_loss(server, ("ADDJOB", "q", "body", 0), "at most once")
    check_loss(server, ("QREPEAT", "q", "daily", "body", "CRON", "0 0 29 2 *"), "without their cron jobs")


def check_loss(server: Server, command: tuple, reason: str) -> None:
    server.call(*command)
    done = export(server, "-", "--format", "json", "--jobs")
    assert done.returncode == INCOMPLETE and reason in done.stderr, done
    server.call("DEL", "q")


def test_an_export_without_permission_for_the_settings_has_the_jobs(server: Server):
    server.call("ACL", "SETUSER", "default", "-qstat")
    check_export_without_settings(server, {"retry": 1.5, "key_for": 9})


@pytest.mark.long
@needs_360ad26
def test_an_export_of_an_earlier_release_has_the_jobs(start_server: StartServer):
    server = start_server(program=RELEASE_360AD26)
    check_export_without_settings(server, {"retry": 1})
    check_loss(server, ("ADDJOB", "q", "body", 0, "PROPERTIES", "{}"), "properties of their jobs")
