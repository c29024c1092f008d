"""The works of `failover_rounds` that use client libraries, with their default timeouts and retries.

Node.js and Celery start slowly, so their processes outlast a round. For each step, a client sends such a process a
line, which it answers with `ok` or with an error.
"""

import contextlib
import json
import logging
import multiprocessing
import queue
import socket
import subprocess
import sys
import tempfile
import threading

import celery
import pika
import redis

from tests.crash.failover_client import Client, expect
from tests.crash.failover_works import AMQP_DB
from tests.harness import Node
from tests.harness.nodejs import node_program
from tests.harness.waiting import WAIT_SECONDS


def redis_py(client: Client) -> None:
    with redis.Redis(client.node.host, client.node.port) as library:
        for count in client.steps():
            expect(library.incr(client.key), 2 * count + 1)
            expect(library.pipeline().incr(client.key).exists(client.key).execute(), [2 * count + 2, 1])


def pika_queue(client: Client) -> None:
    """Holds one unacknowledged message at all times. With a prefetch limit of 2, a lost ack ends the deliveries."""
    parameters = pika.ConnectionParameters(client.node.host, client.node.amqp_port, str(AMQP_DB))
    with pika.BlockingConnection(parameters) as connection:
        publisher = connection.channel()
        publisher.confirm_delivery()
        publisher.queue_declare(client.key, durable=True)
        consumer = connection.channel()
        consumer.basic_qos(prefetch_count=2)
        deliveries = consumer.consume(client.key, inactivity_timeout=WAIT_SECONDS)
        for count in client.steps():
            publisher.basic_publish("", client.key, b"%d" % count, mandatory=True)
            delivery, _, body = next(deliveries)
            if delivery is None:
                raise TimeoutError("no delivery")
            expect((body, delivery.delivery_tag, delivery.redelivered), (b"%d" % count, count + 1, False))
            if count:
                consumer.basic_ack(count)
        consumer.basic_ack(client.count)
        consumer.close()
        expect(publisher.queue_delete(client.key).method.message_count, 0)


def _request_steps(client: Client, link: socket.socket) -> None:
    link.settimeout(WAIT_SECONDS)
    with link.makefile() as answers:
        for _ in client.steps():
            link.sendall(b"step\n")
            if (answer := answers.readline().strip()) != "ok":
                raise RuntimeError(answer or "the process has exited")


class NodeLibraries(contextlib.ExitStack):
    """The process that runs all clients of ioredis and BullMQ."""

    def start(self) -> None:
        """Starts the process, which exits when its input is closed."""
        self._path = f"{self.enter_context(tempfile.TemporaryDirectory())}/socket"
        command = [*node_program("failover.js"), self._path]
        process = self.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert process.stdout.readline() == b"ready\n"

    def ioredis(self, client: Client) -> None:
        self._run(client, "ioredis")

    def bullmq(self, client: Client) -> None:
        self._run(client, "bullmq")

    def _run(self, client: Client, work: str) -> None:
        with socket.socket(socket.AF_UNIX) as link:
            link.connect(self._path)
            request = {"work": work, "host": client.node.host, "port": client.node.port, "key": client.key}
            link.sendall(f"{json.dumps(request)}\n".encode())
            _request_steps(client, link)


class CeleryWorkers:
    """For each node and broker, a process with a Celery worker and a producer."""

    def __init__(self) -> None:
        self._workers: dict[tuple[Node, str], tuple[multiprocessing.Process, socket.socket]] = {}
        self._lock = threading.Lock()
        # The worker of a failed node is replaced by a fork, which is faster than Celery's delay before it reconnects.
        self._context = multiprocessing.get_context("forkserver")
        modules = ["celery.apps.worker", "celery.worker.consumer", "celery.app.amqp"]
        self._context.set_forkserver_preload([__name__, *modules])

    def celery_on_amqp(self, client: Client) -> None:
        self._run(client, f"amqp://{client.node.host}:{client.node.amqp_port}/{AMQP_DB}")

    def celery_on_redis(self, client: Client) -> None:
        self._run(client, f"redis://{client.node.host}:{client.node.port}")

    def _run(self, client: Client, broker: str) -> None:
        place = (client.node, broker)
        with self._lock:
            if place not in self._workers:
                link, far_end = socket.socketpair()
                with far_end:
                    args = (broker, client.key, far_end)
                    process = self._context.Process(target=_run_celery, args=args, daemon=True)
                    process.start()
                self._workers[place] = (process, link)
        _request_steps(client, self._workers[place][1])

    def keep_only(self, nodes: list[Node]) -> None:
        """Kills the processes of all other nodes."""
        for place in [(node, broker) for node, broker in self._workers if node not in nodes]:
            process, link = self._workers.pop(place)
            process.kill()
            process.join()
            link.close()


def _run_celery(broker: str, name: str, link: socket.socket) -> None:
    # Celery's warnings say why it has reconnected.
    logging.basicConfig(format=f"{name}: %(message)s")
    app = celery.Celery(broker=broker)
    app.conf.task_default_queue = name
    numbers: queue.Queue[int] = queue.Queue()
    has_connected = threading.Event()
    sys.addaudithook(lambda event, _: event == "socket.connect" and has_connected.set())

    @app.task(name="note", lazy=False)
    def note(number: int) -> None:
        numbers.put(number)

    def produce() -> None:
        try:
            for count, _ in enumerate(link.makefile()):
                note.delay(count)
                expect(numbers.get(), count)
                if count == 0:
                    has_connected.clear()
                if has_connected.is_set():
                    raise ConnectionError("the library has reconnected")
                link.sendall(b"ok\n")
        except Exception as error:
            link.sendall(f"{error!r}\n".encode())

    # Mingling only delays the start by a second.
    worker = app.WorkController(hostname=f"celery@{name}", pool_cls="solo", without_mingle=True)
    threading.Thread(target=produce, daemon=True).start()
    worker.start()
