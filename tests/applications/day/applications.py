"""The applications. Each uses one library with its default timeouts and retries, and knows only the balancer.

An application repeats one step, and counts in `expected` what the step must leave behind: a counter by its key, and
a value, job, message or object version by its label. `find` counts the same things as they really are. A step is
never repeated by the application, except with pika, which leaves that to its user.
"""

import abc
import contextlib
import io
import json
import os
import random
import subprocess
import sys
import threading
import time
import zlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Self

import boto3  # type: ignore[import-untyped]
import pika
import pika.exceptions
import redis
from pika.adapters.blocking_connection import BlockingChannel

from tests.applications.day.celery_app import PUT_BACK, create_app
from tests.applications.day.site import AMQP_DB, BALANCER_HOST, USER, Site
from tests.harness import ROOT, Background, wait_until
from tests.harness.nodejs import node_program
from tests.harness.waiting import WAIT_SECONDS

VALUE_BYTES_MAX = 30_000_000
SMALL_BYTES_MAX = 100_000
COUNTER_COUNT = 10
CONNECTION_FORCED = 320
PROGRESS_SECONDS_MAX = 3 * WAIT_SECONDS
LEFT_OVER = "left in the queue"
Step = Callable[[], None]


def label_of(value: bytes) -> str:
    """Returns a short name that differs if the value does."""
    return f"number {value[:8].decode(errors='replace')} of {len(value)} bytes with CRC {zlib.crc32(value):08x}"


def timeouts(site: Site, *names: str) -> dict[str, Any]:
    """Returns the options that raise these timeouts of a library on a busy machine, and otherwise none."""
    return dict.fromkeys(names, WAIT_SECONDS) if site.is_busy else {}


def connect_redis(site: Site) -> redis.Redis:
    """Returns a redis-py client."""
    patience = timeouts(site, "socket_timeout", "socket_connect_timeout")
    login: dict[str, Any] = {"username": USER, "password": site.login.password}
    return redis.Redis(BALANCER_HOST, site.ports["tls"], ssl=True, ssl_ca_certs=site.ca_file, **login, **patience)


def connect_pika(site: Site) -> pika.BlockingConnection:
    """Returns a pika connection. A stopping node may close one that is not open yet, so this tries three times."""
    login = pika.PlainCredentials(USER, site.login.password)
    tls = pika.SSLOptions(site.tls_context(), BALANCER_HOST)
    options = timeouts(site, "socket_timeout", "stack_timeout")
    options.update(ssl_options=tls, connection_attempts=3)
    parameters = pika.ConnectionParameters(BALANCER_HOST, site.ports["amqp-tls"], str(AMQP_DB), login, **options)
    return pika.BlockingConnection(parameters)


def count_amqp_messages(site: Site, queue: str) -> int:
    """Returns the length of an AMQP queue."""
    with connect_pika(site) as connection:
        return int(connection.channel().queue_declare(queue, passive=True).method.message_count or 0)


class Application(abc.ABC):
    """One application. Its records outlast its sessions."""

    # Its sleep between two steps, in units of `--pace-ms`.
    slowness = 1
    takes_large_values = False

    def __init__(self, name: str, site: Site, seed: int) -> None:
        self.name, self.site = name, site
        self.random = random.Random(f"{seed} {name}")
        self.expected: Counter[str] = Counter()
        self.errors: list[str] = []
        self.step_count = 0
        self.step_seconds_max = 0.0
        self.large_count = 0
        self.wants_large_value = threading.Event()

    @abc.abstractmethod
    def session(self) -> contextlib.AbstractContextManager[Step]:
        """Starts the application with the site's present login, and yields its step."""

    @abc.abstractmethod
    def find(self) -> Counter[str]:
        """Counts what the steps have left behind. No session is open."""

    def run(self, is_over: threading.Event, pace_s: float) -> None:
        """Runs one session until `is_over` is set."""
        with self.session() as step:
            while not is_over.wait(self.slowness * pace_s):
                begun = time.monotonic()
                try:
                    step()
                except Exception as error:
                    self.note_error(f"{type(error).__name__}: {error}")
                self.step_seconds_max = max(self.step_seconds_max, time.monotonic() - begun)
                self.step_count += 1

    def note_error(self, text: str) -> None:
        """Records an error for the audit. It is also printed, so that it appears beside the operator's task."""
        self.errors.append(f"step {self.step_count}: {text}")
        print(f"  {self.name}, {self.errors[-1]}", flush=True)

    def next_value(self) -> bytes:
        """Returns the value of this step, and expects it. The first large one has the largest size."""
        size = int(SMALL_BYTES_MAX ** self.random.random()) + 8
        if self.wants_large_value.is_set():
            self.wants_large_value.clear()
            size = self.random.randint(SMALL_BYTES_MAX, VALUE_BYTES_MAX) if self.large_count else VALUE_BYTES_MAX
            self.large_count += 1
        value = b"%08d" % self.step_count + self.random.randbytes(size - 8)
        self.expected[label_of(value)] += 1
        return value

    def next_job(self) -> str:
        """Returns the name of this step's job, and expects it."""
        job = f"job {self.step_count}"
        self.expected[job] += 1
        return job

    def await_consumer(self, received: Callable[[], Iterable[str]]) -> None:
        """Gives the consumer time to receive everything. The audit reports what it has not received."""
        with contextlib.suppress(AssertionError):
            wait_until(lambda: self.expected.keys() <= set(received()))


class Counters(Application):
    """Increments counters of different slots: first in a pipeline, and then in a transaction."""

    def next_keys(self) -> list[str]:
        """Returns the keys, and expects two increments of each."""
        keys = [f"{self.name}:{number}" for number in range(COUNTER_COUNT)]
        self.expected.update(2 * keys)
        return keys

    def find(self) -> Counter[str]:
        with connect_redis(self.site) as client:
            return Counter({key: int(client.get(key) or 0) for key in self.expected})


class RedisPy(Counters):
    @contextlib.contextmanager
    def session(self) -> Iterator[Step]:
        def step() -> None:
            keys = self.next_keys()
            for is_transaction in (False, True):
                pipeline = client.pipeline(transaction=is_transaction)
                for key in keys:
                    pipeline.incr(key)
                pipeline.execute()

        with connect_redis(self.site) as client:
            yield step


class RedisPyValues(Application):
    """Appends each value to a list, and reads it back."""

    slowness = 4
    takes_large_values = True

    @contextlib.contextmanager
    def session(self) -> Iterator[Step]:
        def step() -> None:
            value = self.next_value()
            client.rpush(self.name, value)
            assert label_of(self._read(client, -1)) == label_of(value)

        with connect_redis(self.site) as client:
            yield step

    def _read(self, client: redis.Redis, index: int) -> bytes:
        value = client.lindex(self.name, index)
        assert isinstance(value, bytes), value
        return value

    def find(self) -> Counter[str]:
        with connect_redis(self.site) as client:
            return Counter(label_of(self._read(client, index)) for index in range(client.llen(self.name)))


@contextlib.contextmanager
def node_session(application: Application) -> Iterator[Callable[[object], list[str]]]:
    """Runs `day.js`. Yields a function that sends it one request, and returns the jobs that it has run meanwhile."""
    site = application.site
    options = {"host": BALANCER_HOST, "port": site.ports["tls"], "username": USER, "password": site.login.password}
    options |= {name: 1000 * seconds for name, seconds in timeouts(site, "connectTimeout").items()}
    command = [*node_program("day.js"), application.name, json.dumps(options), site.ca_file]

    def request(argument: object) -> list[str]:
        assert process.stdin and process.stdout
        print(json.dumps(argument), file=process.stdin, flush=True)
        answer = json.loads(process.stdout.readline())
        for error in answer["errors"]:
            application.note_error(error)
        return list(answer["jobs"])

    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        yield request
    assert process.returncode == 0, f"day.js exited with {process.returncode}"


class Ioredis(Counters):
    @contextlib.contextmanager
    def session(self) -> Iterator[Step]:
        def step() -> None:
            request(self.next_keys())

        with node_session(self) as request:
            yield step


class BullMq(Application):
    """Adds jobs, which a worker runs."""

    slowness = 2

    def __init__(self, name: str, site: Site, seed: int) -> None:
        super().__init__(name, site, seed)
        self._jobs_run: list[str] = []

    @contextlib.contextmanager
    def session(self) -> Iterator[Step]:
        def step() -> None:
            self._jobs_run += request(self.next_job())

        def poll() -> list[str]:
            self._jobs_run += request(None)
            return self._jobs_run

        with node_session(self) as request:
            yield step
            self.await_consumer(poll)

    def find(self) -> Counter[str]:
        with connect_redis(self.site) as client:
            unfinished = int(client.get("{bull}:day:id") or 0) - client.zcard("{bull}:day:completed")
        return Counter(self._jobs_run) + Counter({LEFT_OVER: unfinished})


class Celery(Application):
    """Sends tasks, which a worker in another process writes to a file."""

    slowness = 2

    @abc.abstractmethod
    def broker(self) -> str:
        """Returns the URL of the broker."""

    @abc.abstractmethod
    def queue_length(self) -> int:
        """Returns the number of tasks that the broker still has."""

    @contextlib.contextmanager
    def session(self) -> Iterator[Step]:
        def step() -> None:
            app.send_task("note", [self.next_job()])

        record = self.site.home / self.name
        record.touch()
        command = [sys.executable, "-m", create_app.__module__, self.broker(), self.site.ca_file, str(record)]
        env = os.environ | {"C_FORCE_ROOT": "1"}
        with (
            open(record.with_suffix(".log"), "a") as log,
            subprocess.Popen(command, cwd=ROOT, stdout=log, stderr=log, env=env) as worker,
            create_app(self.broker(), self.site.ca_file) as app,
        ):
            app.conf.update(timeouts(self.site, "broker_connection_timeout"))
            try:
                yield step
                self.await_consumer(self._tasks_run)
                # The next session's worker would hide both.
                if worker.poll() is not None or self.expected - Counter(self._tasks_run()):
                    self.note_error(f"the worker has exited, or lacks tasks; see {log.name}")
                worker.terminate()
                worker.wait(WAIT_SECONDS)
            finally:
                worker.kill()

    def _tasks_run(self) -> list[str]:
        """Returns the tasks that have run, without the repetitions that the worker itself has caused.

        When its connection to any Redis server closes, the worker pushes its unacknowledged tasks again, even one
        that it has just started. It marks these copies. A copy that the server or the publisher made has no mark.
        """
        lines = (self.site.home / self.name).read_text().splitlines()
        put_back = Counter(line.removesuffix(PUT_BACK) for line in lines if line.endswith(PUT_BACK))
        return list((put_back | Counter(line for line in lines if not line.endswith(PUT_BACK))).elements())

    def find(self) -> Counter[str]:
        return Counter(self._tasks_run()) + Counter({LEFT_OVER: self.queue_length()})


class CeleryOnAmqp(Celery):
    def broker(self) -> str:
        return f"amqp://{USER}:{self.site.login.password}@{BALANCER_HOST}:{self.site.ports['amqp-tls']}/{AMQP_DB}"

    def queue_length(self) -> int:
        return count_amqp_messages(self.site, "celery")


class CeleryOnRedis(Celery):
    def broker(self) -> str:
        return f"rediss://{USER}:{self.site.login.password}@{BALANCER_HOST}:{self.site.ports['tls']}/0"

    def queue_length(self) -> int:
        with connect_redis(self.site) as client:
            return int(client.llen("celery") + client.hlen("unacked"))


class PikaChannel:
    """The loop that a user of pika must write: when its node stops, it reconnects and repeats the interrupted work."""

    def __init__(self, application: Application, prepare: Callable[[BlockingChannel], None]) -> None:
        self._application, self._prepare = application, prepare
        self._channel: BlockingChannel | None = None

    def run(self, work: Callable[[BlockingChannel], None]) -> None:
        """Calls `work` until it has returned."""
        while True:
            try:
                work(self._channel or self._open())
                return
            except pika.exceptions.ConnectionClosedByBroker as error:
                if error.reply_code != CONNECTION_FORCED:
                    raise
            except pika.exceptions.StreamLostError:
                # If the node has closed an idle connection, a large write fails before pika has read the code.
                pass
            self._channel = None

    def _open(self) -> BlockingChannel:
        channel = connect_pika(self._application.site).channel()
        self._prepare(channel)
        channel.queue_declare(self._application.name, durable=True)
        self._channel = channel
        return channel

    def close(self) -> None:
        """Closes the connection."""
        self.run(lambda channel: channel.connection.close())


class Pika(Application):
    """Publishes persistent messages with confirms, which a consumer acknowledges."""

    slowness = 2
    takes_large_values = True

    def __init__(self, name: str, site: Site, seed: int) -> None:
        super().__init__(name, site, seed)
        self._received: list[str] = []

    @contextlib.contextmanager
    def session(self) -> Iterator[Step]:
        def step() -> None:
            body, persistent = self.next_value(), pika.BasicProperties(delivery_mode=2)
            publisher.run(lambda channel: channel.basic_publish("", self.name, body, persistent, mandatory=True))

        def consume(channel: BlockingChannel) -> None:
            for delivery, _, body in channel.consume(self.name, inactivity_timeout=0.2):
                if delivery and delivery.delivery_tag and body:
                    if (label := label_of(body)) in self._received:
                        self.note_error(f"{label} was {'delivered' if delivery.redelivered else 'stored'} twice")
                    self._received.append(label)
                    channel.basic_ack(delivery.delivery_tag)
                elif is_over.is_set():
                    return

        is_over = threading.Event()
        publisher = PikaChannel(self, BlockingChannel.confirm_delivery)
        consumer = PikaChannel(self, lambda channel: channel.basic_qos(prefetch_count=10))
        with contextlib.closing(publisher), contextlib.closing(consumer):
            consuming = Background(consumer.run, consume)
            yield step
            self.await_consumer(lambda: self._received)
            is_over.set()
            consuming.result(WAIT_SECONDS)

    def find(self) -> Counter[str]:
        return Counter(self._received) + Counter({LEFT_OVER: count_amqp_messages(self.site, self.name)})


class Boto3(Application):
    """Overwrites a few objects in a bucket with versioning, and reads each back. Some large ones have several parts."""

    slowness = 4
    takes_large_values = True

    def __init__(self, name: str, site: Site, seed: int) -> None:
        super().__init__(name, site, seed)
        with contextlib.closing(self._connect()) as s3:
            s3.create_bucket(Bucket=name)
            s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})

    def _connect(self) -> Any:
        session = boto3.Session(self.site.login.access_key, self.site.login.secret_key, region_name="us-east-1")
        endpoint = f"https://{BALANCER_HOST}:{self.site.ports['s3-tls']}"
        return session.client("s3", endpoint_url=endpoint, verify=self.site.ca_file)

    @contextlib.contextmanager
    def session(self) -> Iterator[Step]:
        def step() -> None:
            key, body = f"object-{self.step_count % 5}", self.next_value()
            if self.random.random() < 0.5:
                s3.put_object(Bucket=self.name, Key=key, Body=body)
            else:
                s3.upload_fileobj(io.BytesIO(body), self.name, key)
            assert label_of(s3.get_object(Bucket=self.name, Key=key)["Body"].read()) == label_of(body)

        with contextlib.closing(self._connect()) as s3:
            yield step

    def find(self) -> Counter[str]:
        with contextlib.closing(self._connect()) as s3:
            versions = s3.get_paginator("list_object_versions").paginate(Bucket=self.name).search("Versions || `[]`")
            objects = (s3.get_object(Bucket=self.name, Key=one["Key"], VersionId=one["VersionId"]) for one in versions)
            return Counter(label_of(one["Body"].read()) for one in objects)


KINDS: dict[str, Callable[[str, Site, int], Application]] = {
    "redis-py": RedisPy,
    "redis-py-values": RedisPyValues,
    "ioredis": Ioredis,
    "bullmq": BullMq,
    "celery-amqp": CeleryOnAmqp,
    "celery-redis": CeleryOnRedis,
    "pika": Pika,
    "boto3": Boto3,
}


class Applications:
    """Runs each application in a thread, for the duration of a `with` statement."""

    def __init__(self, site: Site, names: Iterable[str], seed: int, pace_s: float) -> None:
        self.all = [KINDS[name](name, site, seed) for name in names]
        self._pace_s = pace_s
        self._sessions: dict[Application, tuple[threading.Event, Background[None]]] = {}

    def __enter__(self) -> Self:
        for application in self.all:
            self._start(application)
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        for is_over, _ in self._sessions.values():
            is_over.set()
        for application in self.all:
            # After a failure, the first error is the one to report.
            with contextlib.suppress(Exception) if error else contextlib.nullcontext():
                self._stop(application)

    def _start(self, application: Application) -> None:
        is_over = threading.Event()
        self._sessions[application] = (is_over, Background(application.run, is_over, self._pace_s))

    def _stop(self, application: Application) -> None:
        is_over, thread = self._sessions[application]
        is_over.set()
        thread.result(PROGRESS_SECONDS_MAX)

    def redeploy(self) -> None:
        """Restarts each application in turn, so that it uses the site's present login."""
        for application in self.all:
            self._stop(application)
            self._start(application)
        self.await_progress()

    def send_large_value(self) -> None:
        """Lets the next step of one application have a large value. The applications take turns."""
        if able := [application for application in self.all if application.takes_large_values]:
            min(able, key=lambda application: application.large_count).wants_large_value.set()

    def await_progress(self) -> None:
        """Waits until each application has begun and ended another step."""
        goals = {application: application.step_count + 2 for application in self.all}

        def have_progressed() -> bool:
            for _, thread in self._sessions.values():
                # This raises the exception of a session that has failed.
                thread.done()
            if late := [one.name for one, goal in goals.items() if one.step_count < goal]:
                raise TimeoutError(f"waiting for {', '.join(late)}")
            return True

        wait_until(have_progressed, "the applications work", timeout=PROGRESS_SECONDS_MAX, ignore=TimeoutError)
