"""Job libraries and AMQP clients lose no acknowledged job when their database is detached while they work.

All of them run at once in one database, through different nodes. A job whose acknowledgement was lost may or may not run.
"""

import contextlib
import itertools
import os
import shutil
import subprocess
import sys
import threading
import time
from pathlib import Path

import celery
import kombu.exceptions
import pika.exceptions
import pytest
import redis
import rq
from redis.backoff import NoBackoff
from redis.retry import Retry
from rq.registry import StartedJobRegistry

from tests.harness import Background, Cluster, wait_until
from tests.harness.broker import open_channel
from tests.harness.nodejs import node_program
from tests.harness.shards import TRANSIENT, groups, request, shards_of, spread, wait_until_settled
from tests.harness.waiting import WAIT_SECONDS

pytestmark = [pytest.mark.long, pytest.mark.crash]

PAUSE_SECONDS_MAX = 3
# Acknowledged jobs of each producer before and after the split.
JOBS_MIN = 10
INTERVAL_SECONDS = 0.03
DRAIN_SECONDS_MAX = 120
AWAY = (OSError, redis.ConnectionError, redis.exceptions.ClusterDownError, pika.exceptions.AMQPConnectionError)
SIDEKIQ_JOBS = Path(__file__).with_name("sidekiq_jobs.rb")
CELERY_WORKER = """
import os
from celery import Celery
app = Celery("tasks", broker=os.environ["BROKER"])
app.conf.update(task_acks_late=True, broker_connection_retry_on_startup=True, broker_connection_max_retries=None,
                task_default_queue=os.environ["QUEUE"], worker_enable_remote_control=False)

@app.task(name="note", bind=True)
def note(task):
    with open(os.environ["NOTES"], "a") as notes:
        notes.write(f"{task.request.id}\\n")

app.worker_main(["worker", "--pool", "solo", "--without-mingle", "--without-gossip", "--without-heartbeat"])
"""


class Workload:
    """A producer and a worker. `acknowledged` has the time of each job by its ID."""

    def __init__(self, producer, worker, db, stack):
        self.producer, self.worker, self.db, self.stack = producer, worker, db, stack
        self.acknowledged, self.is_producing, self.is_working, self.threads = {}, True, True, []
        # Set when all workers run. Until then there is one job, so that no backlog grows while they start.
        self.is_warm = threading.Event()
        self.log_path = producer.home / f"{type(self).__name__}-{db}.log"
        stack.callback(self.stop)
        self.start()

    def start(self):
        self.threads = [Background(self.repeat, self.produce, "is_producing")]
        self.threads.append(Background(self.repeat, self.work, "is_working"))

    def stop(self):
        self.is_producing = self.is_working = False
        self.is_warm.set()

    def repeat(self, function, flag):
        """Calls a function again whenever its connection breaks."""
        while getattr(self, flag):
            with contextlib.suppress(*AWAY):
                function()
            time.sleep(INTERVAL_SECONDS)

    def note(self, job):
        assert job not in self.acknowledged, f"the ID {job} was used twice"
        self.acknowledged[job] = time.monotonic()
        self.is_warm.wait()

    def connect(self, node):
        return redis.Redis(node.host, node.port, self.db, retry=Retry(NoBackoff(), 0), socket_timeout=WAIT_SECONDS)

    def supervise(self, *command, **env):
        """Runs a worker process until it exits or the test is over."""
        with open(self.log_path, "ab") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=os.environ | env)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        self.stack.callback(self.stop)
        process.wait()

    def wait_for(self, count):
        def has_enough():
            for thread in self.threads:
                thread.done()
            return count <= len(self.acknowledged) and self.done()

        wait_until(
            has_enough, f"{type(self).__name__} has {count} jobs, and its worker runs", timeout=DRAIN_SECONDS_MAX
        )

    def sweep(self):
        """Does what the library's maintenance does after some minutes."""

    def finish(self):
        self.is_producing = False
        self.threads[0].result()

        def is_drained():
            self.threads[1].done()
            self.sweep()
            return self.acknowledged.keys() <= self.done()

        wait_until(is_drained, f"{type(self).__name__} has done all jobs", timeout=DRAIN_SECONDS_MAX, ignore=AWAY)

    def longest_pause(self, since):
        return max(
            later - earlier for earlier, later in itertools.pairwise(self.acknowledged.values()) if since < later
        )


class Jobs(Workload):
    """ADDJOB, GETJOB and ACKJOB."""

    def start(self):
        self.adding, self.taking, self.seen = self.connect(self.producer), self.connect(self.worker), set()
        super().start()

    def produce(self):
        self.note(self.adding.execute_command("ADDJOB", "jobs", "body", 0, "RETRY", 2))

    def work(self):
        for _, job, _ in self.taking.execute_command("GETJOB", "TIMEOUT", 500, "COUNT", 10, "FROM", "jobs") or ():
            self.seen.add(job)
            self.taking.execute_command("ACKJOB", job)

    def done(self):
        return set(self.seen)


class FanOut(Workload):
    """Confirmed messages to an exchange with three queues."""

    def start(self):
        self.numbers, self.seen = itertools.count(), {f"fan-{number}": set() for number in range(3)}
        with open_channel(self.producer, str(self.db)) as channel:
            for queue in self.seen:
                channel.queue_declare(queue, durable=True)
                channel.queue_bind(queue, "amq.fanout")
        super().start()

    def produce(self):
        with open_channel(self.producer, str(self.db)) as channel:
            while self.is_producing:
                body = str(next(self.numbers)).encode()
                channel.basic_publish("amq.fanout", "", body, mandatory=True)
                self.note(body)
                time.sleep(INTERVAL_SECONDS)

    def work(self):
        def receive(channel, delivery, _properties, body):
            self.seen[delivery.consumer_tag].add(body)
            channel.basic_ack(delivery.delivery_tag)

        with open_channel(self.worker, str(self.db)) as channel:
            for queue in self.seen:
                channel.basic_consume(queue, receive, consumer_tag=queue)
            while self.is_working:
                channel.connection.process_data_events(0.2)

    def done(self):
        return set.intersection(*(seen.copy() for seen in self.seen.values()))


class CeleryOnAmqp(Workload):
    def url(self, node):
        return f"amqp://guest:guest@{node.host}:{node.amqp_port}/{self.db}"

    def start(self):
        self.queue, self.notes = type(self).__name__, self.log_path.with_suffix(".notes")
        self.notes.touch()
        self.app = celery.Celery(broker=self.url(self.producer), set_as_current=False)
        self.app.conf.update(task_default_queue=self.queue, broker_transport_options={"confirm_publish": True})
        self.stack.callback(self.app.close)
        super().start()

    def produce(self):
        with contextlib.suppress(kombu.exceptions.OperationalError):
            self.note(self.app.send_task("note").id)

    def work(self):
        env = {"BROKER": self.url(self.worker), "QUEUE": self.queue, "NOTES": str(self.notes)}
        self.supervise(sys.executable, "-c", CELERY_WORKER, **env)

    def done(self):
        return set(self.notes.read_text().split())


class CeleryOnRedis(CeleryOnAmqp):
    """It takes tasks with BRPOP, so it loses one with any server whenever a reply is lost."""

    def url(self, node):
        return f"redis://{node.host}:{node.port}/{self.db}"


class Rq(Workload):
    def start(self):
        self.queue, self.swept = rq.Queue("work", connection=self.connect(self.producer)), time.monotonic()
        super().start()

    def produce(self):
        self.note(self.queue.enqueue("operator.mul", 6, 7, retry=rq.Retry(max=20)).id)
        time.sleep(4 * INTERVAL_SECONDS)

    def work(self):
        url = f"redis://{self.worker.host}:{self.worker.port}/{self.db}"
        program = "from rq.cli import main; main()"
        self.supervise(sys.executable, "-c", program, "worker", "--url", url, "-w", "rq.worker.SimpleWorker", "work")

    def sweep(self):
        if self.queue.count == 0 and self.swept + 3 < time.monotonic():
            self.swept = time.monotonic()
            StartedJobRegistry(queue=self.queue).cleanup(timestamp=time.time() + 1e6)
            for job_id in self.queue.intermediate_queue.get_job_ids():
                self.queue.intermediate_queue.remove(job_id)
                self.queue.enqueue_job(self.queue.fetch_job(job_id))

    def done(self):
        with contextlib.suppress(*AWAY):
            return set(self.queue.finished_job_registry.get_job_ids(cleanup=False))
        return set()


class BullMq(Workload):
    """The program checks its jobs itself."""

    def start(self):
        command = [*node_program("detach.js"), str(self.producer.port), str(self.db)]
        with open(self.log_path, "ab") as log:
            self.program = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True
            )
        self.stack.enter_context(self.program)
        self.stack.callback(self.program.kill)
        self.is_warm.set()
        self.threads = [Background(lambda: [self.note(line) for line in self.program.stdout])]

    def done(self):
        assert self.program.poll() is None, self.log_path.read_text()
        return True

    def finish(self):
        self.program.stdin.close()
        self.threads[0].result()
        assert self.program.wait() == 0, self.log_path.read_text()


class Sidekiq(Workload):
    """Two queues. It takes jobs with BRPOP, like Celery on Redis."""

    def start(self):
        self.notes = self.connect(self.producer)
        self.program = subprocess.Popen(
            ["ruby", SIDEKIQ_JOBS],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=os.environ | self.env(self.producer),
        )
        self.stack.enter_context(self.program)
        self.stack.callback(self.program.kill)
        super().start()

    def env(self, node):
        return {"REDIS_URL": f"redis://{node.host}:{node.port}/{self.db}"}

    def produce(self):
        print(file=self.program.stdin, flush=True)
        job = self.program.stdout.readline().strip()
        assert job, "the producer has failed"
        self.note(job)

    def work(self):
        self.supervise("sidekiq", "-r", SIDEKIQ_JOBS, "-c", "2", "-q", "first", "-q", "second", **self.env(self.worker))

    def done(self):
        return {job.decode() for job in self.notes.smembers("done")}


@pytest.fixture(scope="module")
def sharded():
    with Cluster(amqp=True, elections=True) as cluster:
        yield cluster


def detach_under_load(cluster, db, kinds, disturb):
    """Returns the longest pause of each producer, in seconds."""
    nodes = cluster.nodes
    with contextlib.ExitStack() as stack:
        loads = [kind(nodes[at % 3], nodes[(at + 1) % 3], db, stack) for at, kind in enumerate(kinds)]
        for load in loads:
            load.wait_for(1)
        for load in loads:
            load.is_warm.set()
        for load in loads:
            load.wait_for(JOBS_MIN)
        begun = time.monotonic()
        request(cluster, "DETACH", db, "FORCE")
        disturb()
        wait_until(lambda: shards_of(cluster.leader(), db)[0]["shard"], "the database has a shard", ignore=TRANSIENT)
        wait_until_settled(cluster)
        for load, count in [(load, len(load.acknowledged)) for load in loads]:
            load.wait_for(count + JOBS_MIN)
        pauses = {}
        for load in loads:
            load.is_producing = False
        for load in loads:
            load.finish()
            pauses[type(load).__name__] = round(load.longest_pause(begun), 2)
        print(f"{sum(len(load.acknowledged) for load in loads)} jobs; longest pauses in seconds: {pauses}")
        return pauses


@pytest.mark.serial
def test_a_detach_loses_no_job_and_pauses_briefly(sharded):
    pauses = detach_under_load(sharded, 1, [Jobs, FanOut, CeleryOnAmqp, CeleryOnRedis, Rq, BullMq], lambda: None)
    assert max(pauses.values()) < PAUSE_SECONDS_MAX, pauses


@pytest.mark.skipif(not shutil.which("sidekiq"), reason="ruby-sidekiq is not installed")
def test_a_detach_loses_no_job_of_sidekiq(sharded):
    detach_under_load(sharded, 15, [Sidekiq], lambda: None)


@pytest.mark.parametrize(
    "kinds", [[CeleryOnRedis, Rq], [Sidekiq], [BullMq]], ids=["Celery and RQ", "Sidekiq", "BullMQ"]
)
def test_libraries_run_in_a_spread_database(start_cluster, kinds):
    if Sidekiq in kinds and not shutil.which("sidekiq"):
        pytest.skip("ruby-sidekiq is not installed")
    cluster = start_cluster("--partitions 4", size=1)
    (node,) = cluster.nodes
    spread(cluster, 0, 4)
    assert node.call("MSET", "a", 1, "b", 2) == b"OK"
    with contextlib.ExitStack() as stack:
        for load in [kind(node, node, 0, stack) for kind in kinds]:
            load.wait_for(1)
            load.is_warm.set()
            load.wait_for(JOBS_MIN)
            load.finish()
    assert "errorstat_CROSSSLOT" not in node.info("errorstats")


def new_shards(leader, db):
    return [shard for shard in groups(leader)["shards"] if shard["shard"] and db in shard["databases"]]


# Each is also true at all later moments. `log` is what the leader has logged since the request.
MOMENTS = {
    "planned": lambda leader, db, log: new_shards(leader, db),
    "copying": lambda leader, db, log: any(len(shard["replicas"]) > 1 for shard in new_shards(leader, db)),
    "holding": lambda leader, db, log: any(
        sum(replica["role"] == b"voter" for replica in shard["replicas"]) == 3 for shard in new_shards(leader, db)
    ),
    "decided": lambda leader, db, log: "split off a new shard" in log or shards_of(leader, db)[0]["shard"],
    "published": lambda leader, db, log: shards_of(leader, db)[0]["shard"],
}
KILLS = list(itertools.product(MOMENTS, ["leader", "follower"]))


@pytest.mark.slow
@pytest.mark.parametrize(("moment", "victim"), KILLS)
def test_a_kill_during_a_detach_loses_no_job(sharded, moment, victim):
    db = 2 + KILLS.index((moment, victim))

    def kill():
        leader, node = sharded.leader(), getattr(sharded, victim)()
        start, deadline = len(leader.log()), time.monotonic() + DRAIN_SECONDS_MAX
        # Without pauses, because some moments last only milliseconds.
        while not MOMENTS[moment](leader, db, leader.log()[start:]):
            assert time.monotonic() < deadline, f"the split is not {moment}"
        node.kill()
        node.start()

    detach_under_load(sharded, db, [Jobs, FanOut, CeleryOnAmqp, Rq, BullMq], kill)
