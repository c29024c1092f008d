"""Libraries built on Redis keep their guarantees while the server is killed: BullMQ, RQ, limits and express-session.

A command whose reply was lost may or may not have run. Everything else is counted exactly.
"""

import contextlib
import subprocess
import sys
import threading
import time

import limits
import pytest
import redis
import rq
from limits.storage import RedisStorage
from limits.strategies import FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter
from redis.backoff import NoBackoff
from redis.retry import Retry
from rq.registry import FinishedJobRegistry, StartedJobRegistry

from tests.harness import Background, run_threads
from tests.harness.nodejs import node_with_kills
from tests.harness.waiting import WAIT_SECONDS

pytestmark = pytest.mark.crash

KILLS = 3
PAUSE_SECONDS = 0.01  # Between two tries to reach a server that is away.


def without_retry(port: int) -> dict:
    """Options of a redis-py client that reports a lost reply instead of asking twice."""
    return {"host": "127.0.0.1", "port": port, "retry": Retry(NoBackoff(), 0)}


def run_node_program(server, name: str):
    """Runs a node program, and kills and starts the server whenever it says `kill`."""
    assert node_with_kills(name, server.port, lambda: server.restart(kill=True)) == KILLS


@pytest.mark.long
def test_bullmq_completes_every_acknowledged_job(server):
    run_node_program(server, "jobs.js")


@pytest.mark.long
def test_express_sessions_survive_kills(server):
    run_node_program(server, "sessions.js")


RQ_JOBS = 80
RQ_WORKERS = 2
RQ_SWEEPS_MAX = 10


class RqWorkers:
    """Worker processes, started again when they give up, as a supervisor of processes would."""

    def __init__(self, server):
        self.url = f"redis://127.0.0.1:{server.port}"
        self.log_path = server.home / "rq.log"
        self.running = [self.spawn() for _ in range(RQ_WORKERS)]

    def spawn(self, *flags):
        program = "from rq.cli import main; main()"
        with open(self.log_path, "ab") as log:
            return subprocess.Popen(
                [sys.executable, "-c", program, "worker", "--url", self.url, *flags, "work"],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip

    def supervise(self):
        """Replaces those that ended."""
        self.running = [self.spawn() if worker.poll() is not None else worker for worker in self.running]

    def drain(self):
        """Runs a worker until the queue is empty."""
        status = self.spawn("--burst").wait()
        assert status == 0, f"a worker ended with {status}\n{self.log_path.read_text()[-4000:]}"

    def stop(self):
        """Lets each finish the job it has."""
        for worker in self.running:
            worker.terminate()
        for worker in self.running:
            worker.wait()
        self.running = []


def rq_sweep(queue):
    """Requeues jobs whose worker was lost, as RQ's maintenance does after some minutes."""
    StartedJobRegistry(queue=queue).cleanup(timestamp=time.time() + 1e6)
    for job_id in queue.intermediate_queue.get_job_ids():
        job = queue.fetch_job(job_id)
        if job is not None and not job.is_finished:
            queue.enqueue_job(job)
        queue.intermediate_queue.remove(job_id)


@pytest.mark.long
def test_rq_finishes_every_acknowledged_job(server):
    """Every fifth job depends on the previous one."""
    connection = redis.Redis(socket_timeout=WAIT_SECONDS, **without_retry(server.port))
    queue = rq.Queue("work", connection=connection)
    jobs, lost_replies, kills = {}, 0, 0
    workers = RqWorkers(server)
    killer = None
    try:
        before = None
        for number in range(RQ_JOBS):
            if number % (RQ_JOBS // (KILLS + 1)) == 0 and 0 < number and kills < KILLS:
                if killer is not None:
                    killer.result()
                killer = Background(lambda: server.restart(kill=True))
                kills += 1
            try:
                before = queue.enqueue(
                    "operator.mul", number, number, retry=rq.Retry(max=20),
                    depends_on=before if number % 5 == 4 else None,
                )  # fmt: skip
                jobs[before.id] = number
            except redis.ConnectionError:
                lost_replies += 1
                before = None
                if killer is not None:
                    killer.result()
            workers.supervise()
    finally:
        try:
            if killer is not None:
                killer.result()
        finally:
            workers.stop()
    for _ in range(RQ_SWEEPS_MAX):
        rq_sweep(queue)
        workers.drain()
        unfinished = {job_id for job_id in jobs if not rq.job.Job.fetch(job_id, connection).is_finished}
        if not unfinished:
            break
    assert len(jobs) >= RQ_JOBS // 2, f"only {len(jobs)} jobs were acknowledged, {lost_replies} replies were lost"
    assert kills == KILLS, f"{kills} kills"
    assert not unfinished, ("acknowledged jobs that did not finish", unfinished)
    finished = set(FinishedJobRegistry(queue=queue).get_job_ids())
    assert jobs.keys() <= finished, ("not in the registry", jobs.keys() - finished)
    for job_id, number in jobs.items():
        result = rq.job.Job.fetch(job_id, connection).return_value()
        assert result == number * number, (job_id, number, result)


LIMIT = 900
LIMIT_CLIENTS = 8
HOUR_SECONDS = 3600


def limiter_of(port: int, strategy):
    """A limiter as one process of an application has it."""
    options = without_retry(port)
    return strategy(
        RedisStorage(f"redis://{options['host']}:{port}", retry=options["retry"], socket_timeout=WAIT_SECONDS)
    )


class Hits:
    """Clients that hit one limit concurrently, and their results."""

    def __init__(self, server, strategy):
        self.server, self.strategy = server, strategy
        self.item = limits.RateLimitItemPerHour(LIMIT)
        self.lock = threading.Lock()
        self.restarting = threading.Lock()
        self.allowed = self.unknown = self.kills = 0
        self.stopped = threading.Event()

    def run(self):
        """Hits with every client until all were refused."""
        try:
            run_threads(*[lambda: self.hit_until_refused(limiter_of(self.server.port, self.strategy))] * LIMIT_CLIENTS)
        finally:
            self.stopped.set()

    def hit_until_refused(self, limiter):
        answered = True
        while not self.stopped.is_set():
            try:
                allowed = limiter.hit(self.item, "user")
            except redis.ConnectionError:
                with self.lock:  # Only the first failure of a row can have reached the server that was killed.
                    self.unknown += answered
                answered = False
                time.sleep(PAUSE_SECONDS)
                continue
            answered = True
            if not allowed:
                return
            if self.count_and_choose_to_kill():
                with self.restarting:  # The others can reach the next kill before a restart has seen the server answer.
                    self.server.restart(kill=True)

    def count_and_choose_to_kill(self) -> bool:
        """Notes a hit that was allowed; some of them make their client kill the server, while the others go on."""
        with self.lock:
            self.allowed += 1
            kill = self.kills < KILLS and (self.kills + 1) * LIMIT // (KILLS + 1) <= self.allowed
            self.kills += kill
        return kill


@pytest.mark.parametrize("strategy", [FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter])
def test_rate_limit_is_exact_across_kills(server, strategy):
    begun = time.time()
    hits = Hits(server, strategy)
    hits.run()
    summary = f"{strategy.__name__}: {hits.allowed} allowed, {hits.unknown} unknown, {hits.kills} kills"
    assert hits.kills == KILLS, summary
    assert 0 < hits.unknown <= KILLS * LIMIT_CLIENTS, summary
    assert hits.allowed <= LIMIT <= hits.allowed + hits.unknown, summary
    limiter = limiter_of(server.port, strategy)
    server.restart(kill=True)
    with contextlib.suppress(redis.ConnectionError):
        limiter.storage.check()  # The first use after the kill finds its connection closed.
    window = limiter.get_window_stats(hits.item, "user")
    assert window.remaining == 0, (summary, window)
    assert begun + HOUR_SECONDS / 2 < window.reset_time <= time.time() + HOUR_SECONDS, (summary, begun, window)
    assert not limiter.hit(hits.item, "user"), summary
    limiter.clear(hits.item, "user")
    assert limiter.hit(hits.item, "user"), summary
    assert limiter.get_window_stats(hits.item, "user").remaining == LIMIT - 1, summary
    assert limiter.storage.reset() > 0, summary
