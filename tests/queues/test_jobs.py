"""Job queues as producers and workers use them, over RESP, HTTP and Disque clients.

Each single command is tested in `crates/commands/golden`. Random kills are in `tests/crash/queue_rounds.py`.
"""

import http.client
import json
import pathlib
import subprocess
import time

import pytest

from tests.harness import Connection, Http, Refused, Server, python_with, wait_until
from tests.harness.nodejs import node_program

DISQUE_PACKAGES = ["pydisque==0.1.5", "redis==5.0.8"]  # pydisque parses HELLO as this redis-py returns it.


def test_a_producer_and_a_worker_need_only_http(server):
    client = server.http()
    added = client.request("POST", "/v1/queues/mail/jobs?result=1m", b"hello")
    assert added.status == 201
    job = client.request("POST", "/v1/queues/mail/take?wait=5s&worker=w1").json()
    assert (job["body"], job["id"]) == ("hello", added.json()["id"])
    assert client.request("POST", "/v1/queues/mail/take").status == 404
    assert client.request("POST", "/v1/queues/mail/take?count=5").json() == []
    assert client.request("GET", f"/v1/jobs/{job['id']}").json()["worker"] == "w1"
    assert client.request("GET", f"/v1/jobs/{job['id']}/result").status == 404
    assert client.request("POST", f"/v1/jobs/{job['id']}/nack", b"no network").status == 204
    assert client.request("POST", "/v1/queues/mail/take?count=5").json() == [job]
    assert client.request("POST", f"/v1/jobs/{job['id']}/ack", b"42").status == 204
    assert client.request("POST", f"/v1/jobs/{job['id']}/ack", b"42").status == 404
    assert client.request("GET", f"/v1/jobs/{job['id']}/result").json() == {"outcome": "done", "result": "42"}


class Jobs:
    """A worker that gets its jobs as server-sent events."""

    def __init__(self, server: Server, query: str, last: str | None = None):
        """Connects. `last` is the ID of the last event that the worker has seen."""
        self.http = http.client.HTTPConnection("127.0.0.1", server.http_port, timeout=60)
        self.http.request("GET", f"/v1/queues/events/stream?{query}", headers={"Last-Event-ID": last} if last else {})
        self.reply = self.http.getresponse()
        assert (self.reply.status, self.reply.headers["Content-Type"]) == (200, "text/event-stream")

    def next(self) -> tuple[str, str]:
        """The id and the body of the next job."""
        event = {}
        while line := self.reply.readline().decode().rstrip("\n"):
            name, _, value = line.partition(": ")
            event[name] = value
        if "id" not in event:
            return self.next()
        job = json.loads(event["data"])
        assert job["queue"] == "events"
        self.last = event["id"]
        return job["id"], job["body"]


def test_an_event_stream_resumes_after_a_disconnect(server):
    """A worker gets as many jobs as it prefetches, and again those that it may have missed."""
    client = server.connect()
    ids = [client.call("ADDJOB", "events", f"job {number}\n", 0).decode() for number in range(6)]
    jobs = Jobs(server, "worker=w&prefetch=3")
    assert jobs.next() == (ids[0], "job 0\n")
    seen = jobs.last
    assert [jobs.next() for _ in range(2)] == [(ids[number], f"job {number}\n") for number in (1, 2)]
    assert client.call("QLEN", "events") == 3
    client.call("ACKJOB", ids[1])
    assert jobs.next()[0] == ids[3]
    jobs.http.close()
    jobs = Jobs(server, "worker=w&prefetch=3", seen)
    assert [jobs.next()[0] for _ in range(2)] == [ids[2], ids[3]]
    client.call("NACK", ids[2], "DELAY", 60)
    client.call("ACKJOB", ids[3])
    assert [jobs.next()[0] for _ in range(2)] == ids[4:]


def test_an_event_stream_repeats_only_missed_jobs(server):
    """That includes an older job with a lower priority, but no job of another worker."""
    client = server.connect()
    low, high = [client.call("ADDJOB", "events", "x", 0, "PRIORITY", priority).decode() for priority in (0, 1)]
    jobs = Jobs(server, "worker=w&prefetch=2")
    assert jobs.next()[0] == high
    seen = jobs.last
    assert jobs.next()[0] == low
    jobs.http.close()
    jobs = Jobs(server, "worker=w&prefetch=2", seen)
    assert jobs.next()[0] == low
    # It knows both now, so the next one is new.
    jobs = Jobs(server, "worker=w&prefetch=3", jobs.last)
    new = client.call("ADDJOB", "events", "x", 0).decode()
    assert jobs.next()[0] == new
    anonymous, last = Jobs(server, "prefetch=1"), client.call("ADDJOB", "events", "x", 0).decode()
    assert anonymous.next()[0] == last
    other = Jobs(server, "prefetch=1", "nothing")
    new = client.call("ADDJOB", "events", "x", 0).decode()
    assert other.next()[0] == new


def test_an_invalid_event_stream_gets_an_error_status(server):
    """An empty stream would not do, because clients reconnect whenever a stream ends."""
    client, http = server.connect(), server.http()
    client.call("SET", "text", "x")
    for path, status in [
        ("events/stream?prefetch=0", 400),
        ("events/stream?prefetch=101", 400),
        ("events/stream?lease=0s", 400),
        (f"events/stream?worker={'w' * 1025}", 400),
        ("text/stream", 409),
    ]:
        assert (path, http.request("GET", f"/v1/queues/{path}").status) == (path, status)
    client.call("ACL", "SETUSER", "default", "-getjob")
    assert http.request("GET", "/v1/queues/events/stream").status == 403


@pytest.mark.crash
def test_queue_metrics_are_correct_and_return_after_a_kill(start_server):
    server = start_server(admin=True)

    def figures() -> dict[str, float]:
        text = Http(server.admin_port).request("GET", "/metrics").body.decode()
        rows = [line.split('{queue="mail"} ') for line in text.splitlines() if 'queue="mail"' in line]
        return {name.removeprefix("larder_queue_"): float(number) for name, number in rows}

    client = server.connect()
    for _ in range(4):
        assert isinstance(client.call("ADDJOB", "mail", "x", 0), bytes)
    [[_, one, _], [_, other, _]] = client.call("GETJOB", "COUNT", 2, "FROM", "mail")
    client.call("ACKJOB", one)
    client.call("NACK", other)
    client.call("GETJOB", "FROM", "mail")
    found = figures()
    assert 0 <= found.pop("oldest_seconds") < 600
    counts = {"jobs_added_total": 4, "jobs_delivered_total": 3, "jobs_done_total": 1, "jobs_failed_total": 1}
    assert found == {"jobs": 2, "jobs_leased": 1, "jobs_dead": 0} | counts
    server.kill()
    server.start()
    # Clients are served a moment before metrics know the node.
    wait_until(lambda: "jobs" in figures(), "the queue has metrics")
    assert figures()["jobs"] == 2


def body_of(number: int, body_bytes: int) -> bytes:
    """A body that says which job it is."""
    return b"%0*d" % (body_bytes, number)


def add_many(client: Connection, count: int, body_bytes: int):
    """Adds jobs, a thousand at a time."""
    for first in range(0, count, 1000):
        numbers = range(first, min(first + 1000, count))
        replies = client.pipeline([("ADDJOB", "q", body_of(number, body_bytes), 0) for number in numbers])
        assert not any(isinstance(reply, Refused) for reply in replies), replies[-1]


def take_all(client: Connection, count: int, body_bytes: int):
    """Takes and acknowledges all jobs, which must come in order."""
    taken = 0
    while taken < count:
        jobs = client.call("GETJOB", "NOHANG", "COUNT", 100, "FROM", "q")
        assert isinstance(jobs, list), f"after {taken} jobs: {jobs}"
        assert [body for _, _, body in jobs] == [body_of(taken + index, body_bytes) for index in range(len(jobs))]
        assert client.call("ACKJOB", *[job for _, job, _ in jobs]) == len(jobs)
        taken += len(jobs)
    assert client.call("EXISTS", "q") == 0


def used_bytes(client: Connection) -> int:
    """Memory of the data, as the server counts it."""
    lines = client.call("INFO", "memory").decode().splitlines()
    return int(next(line for line in lines if line.startswith("used_memory_dataset:")).partition(":")[2])


@pytest.mark.long
@pytest.mark.crash
@pytest.mark.serial
def test_a_queue_larger_than_memory_keeps_its_order(start_server):
    """Bodies leave memory, and stay out of it after a kill and a restart."""
    count, body_bytes, limit = 100_000, 256, 8 << 20
    flags = f"--maxmemory {limit} --maxmemory-policy spill"
    server = start_server(flags)
    client = server.connect()
    add_many(client, count, body_bytes)
    wait_until(lambda: used_bytes(client) <= limit * 1.2, "bodies leave memory", timeout=120)
    server.kill()
    server.start()
    after_start = server.rss_bytes("RssAnon")
    assert after_start < limit * 1.5 + (12 << 20), f"{after_start} bytes after the start, of {limit}"
    client = server.connect()
    assert client.call("QLEN", "q") == count
    take_all(client, count, body_bytes)


def test_a_dead_job_moves_although_its_body_is_on_disk(server):
    body = b"x" * 100_000
    server.call("ADDJOB", "q", body, 0, "ATTEMPTS", 1, "DEADTO", "dead")
    [[_, job, _]] = server.call("GETJOB", "FROM", "q")
    assert server.call("SAVE") == b"OK"
    server.restart()
    assert server.call("NACK", job) == 1
    assert server.call("GETJOB", "TIMEOUT", 30000, "FROM", "dead")[0][2] == body


def test_a_dead_job_moves_to_the_dead_letter_queue(server):
    """Unless that queue refuses it."""
    client = server.connect()
    client.call("QSET", "q", "ATTEMPTS", 1, "DEADTO", "failed")
    for body in [b"one", b"two"]:
        client.call("ADDJOB", "q", body, 0)
        [[_, job, _]] = client.call("GETJOB", "FROM", "q")
        assert client.call("NACK", job, "ERROR", "no paper") == 1
        if body == b"one":
            [[_, moved, found]] = client.call("GETJOB", "TIMEOUT", 30000, "FROM", "failed")
            assert found == b"one"
            shown = client.call("SHOW", moved)
            assert shown[shown.index(b"error") + 1] == b"no paper"
            client.call("PAUSE", "failed", "IN")
    reason = b"no paper (not moved to failed: it is paused)"
    wait_until(lambda: reason in client.call("SHOW", job), "the job has the reason")
    shown = client.call("SHOW", job)
    assert shown[shown.index(b"error") + 1] == reason
    assert shown[shown.index(b"state") + 1] == b"dead"


@pytest.mark.long
@pytest.mark.crash
def test_cron_jobs_are_added_once_after_downtime(server):
    client = server.connect()
    assert isinstance(client.call("QREPEAT", "q", "tick", "body", "CRON", "* * * * * *", "KEY", "tick"), int)
    for _ in range(2):
        [[_, job, body]] = client.call("GETJOB", "TIMEOUT", 30000, "FROM", "q")
        assert (body, client.call("ACKJOB", job)) == (b"body", 1)
    server.kill()
    time.sleep(3)
    server.start()
    client = server.connect()
    assert [repeat[1] for repeat in client.call("QREPEAT", "q")] == [b"tick"]
    [[_, job, _]] = client.call("GETJOB", "TIMEOUT", 30000, "FROM", "q")
    assert client.call("QLEN", "q") == 0
    assert client.call("QREPEAT", "q", "tick", "OFF") == 1
    assert client.call("ACKJOB", job) == 1
    assert client.call("EXISTS", "q") == 0


def test_a_waiting_worker_gets_a_job_whose_lease_expired(server):
    client = server.connect()
    job = client.call("ADDJOB", "q", "body", 0)
    client.call("GETJOB", "LEASE", 1, "FROM", "q")
    assert client.call("GETJOB", "TIMEOUT", 30000, "FROM", "q") == [[b"q", job, b"body"]]


@pytest.mark.long
def test_pydisque_works(server):
    python = python_with(*DISQUE_PACKAGES)
    program = pathlib.Path(__file__).with_name("pydisque_program.py")
    subprocess.run([python, str(program), str(server.port)], check=True)


def test_thunk_disque_works(server):
    subprocess.run([*node_program("disque.js"), str(server.port)], check=True)


@pytest.mark.long
def test_many_jobs_that_are_due_at_once_are_all_queued(server):
    """Each batch of the timer must not look at all the others. That would take many minutes."""
    add = "for i = 1, 50000 do redis.call('ADDJOB', KEYS[1], 'body', 0, 'AT', ARGV[1]) end"
    due_ms = int(time.time() + 10) * 1000
    assert [server.call("EVAL", add, 1, "queue", due_ms) for _ in range(8)] == [None] * 8
    wait_until(lambda: server.call("QLEN", "queue") == 400_000, "all jobs are queued")


def test_hustmq_commands_survive_a_stream_with_the_highest_id(server):
    assert server.call("XADD", "stream", f"{2**64 - 1}-0", "field", "value")
    assert server.call("HUSTMQ", "WAIT", "stream", 1, 100)[0] == 401
    assert server.call("HUSTMQ", "PUB", "stream", 1, 100, "body")[0] == 401
    assert server.call("XLEN", "stream") == 1
