"""AMQP 0-9-1 as applications written for RabbitMQ use it: pika, Celery and the management API."""

import contextlib
import os
import pathlib
import signal
import subprocess
import sys

import pika
import pika.exceptions
import pytest

from tests.harness import Cluster, Http, StartServer, free_port, wait_until
from tests.harness.broker import Broker

TASKS = 60
WORKER = """
import os, time
from celery import Celery
app = Celery("tasks", broker=os.environ["BROKER"], backend="rpc://")
app.conf.update(task_acks_late=True, worker_prefetch_multiplier=4, broker_connection_retry_on_startup=True,
                broker_connection_retry=True, broker_connection_max_retries=None, task_default_queue=os.environ["QUEUE"],
                worker_cancel_long_running_tasks_on_connection_loss=False,
                # Without confirms, a producer may exit before the server has read its last task.
                broker_transport_options={"confirm_publish": True})
if os.environ.get("QUORUM"):
    from kombu import Queue
    app.conf.update(task_queues=[Queue(os.environ["QUEUE"], queue_arguments={"x-queue-type": "quorum"})],
                    worker_detect_quorum_queues=True)

@app.task
def note(number):
    time.sleep(0.05)
    with open(os.environ["NOTES"], "a") as notes:
        notes.write(f"{number}\\n")
    return number * 2
"""


@pytest.fixture
def broker(start_server: StartServer) -> Broker:
    return start_server(kind=Broker)


def test_message_keeps_its_properties(broker: Broker):
    """A worker that uses another protocol gets the body."""
    with broker.channel() as channel:
        channel.confirm_delivery()
        channel.queue_declare("kept", durable=True)
        properties = pika.BasicProperties(
            content_type="text/plain", headers={"a": 1, "b": ["x", None]}, delivery_mode=2, priority=3, message_id="m"
        )
        channel.basic_publish("", "kept", b"body", properties, mandatory=True)
        method, got, body = channel.basic_get("kept")
        assert (method.redelivered, method.routing_key, body) == (False, "kept", b"body")
        assert got == properties
        channel.basic_nack(method.delivery_tag)
        method, _, _ = channel.basic_get("kept")
        assert method.redelivered is True
        channel.basic_nack(method.delivery_tag)
        assert channel.queue_declare("kept", passive=True).method.message_count == 1
        job = broker.call("GETJOB", "NOHANG", "FROM", "kept")
        assert job[0][2] == b"body"


def test_dead_letters_record_queue_and_reason(broker: Broker):
    with broker.channel() as channel:
        channel.queue_declare("dead")
        to_dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        channel.queue_declare("living", arguments={**to_dead, "x-message-ttl": 300, "x-max-length": 2})
        for body in (b"pushed out", b"rejected", b"expired"):
            channel.basic_publish("", "living", body)
        method, _, body = channel.basic_get("living")
        assert body == b"rejected"
        channel.basic_reject(method.delivery_tag, requeue=False)
        reasons = {}
        for method, properties, body in channel.consume("dead", inactivity_timeout=20):
            assert properties.headers["x-death"][0]["queue"] == "living"
            reasons[body] = properties.headers["x-death"][0]["reason"]
            channel.basic_ack(method.delivery_tag)
            if len(reasons) == 3:
                break
        assert reasons == {b"pushed out": "maxlen", b"rejected": "rejected", b"expired": "expired"}


class Celery:
    """A Celery worker, and producers for it."""

    def __init__(self, ports: list[int], home: pathlib.Path, queue: str, **more: str):
        """Starts the worker."""
        self.home = home
        (self.home / "tasks.py").write_text(WORKER)
        self.notes = self.home / f"notes-{queue}"
        self.notes.touch()
        broker = ";".join(f"amqp://guest:guest@127.0.0.1:{port}//" for port in ports)
        self.environment = os.environ | {"BROKER": broker, "QUEUE": queue, "NOTES": str(self.notes)} | more
        self.log = self.home / f"worker-{queue}.log"
        self.processes = []
        self.run("-m", "celery", "-A", "tasks", "worker", "-c", "2", "-l", "INFO", "-n", f"{queue}@test")

    def run(self, *arguments: str) -> subprocess.Popen:
        """Starts Python in the directory of the task module."""
        command = [sys.executable, *arguments]
        with open(self.log, "ab") as log:
            process = subprocess.Popen(
                command, cwd=self.home, env=self.environment, stdout=log, stderr=log, start_new_session=True
            )
        self.processes.append(process)
        return process

    def python(self, text: str):
        """Runs code that can use the task module."""
        assert self.run("-c", f"from tasks import *\n{text}").wait(120) == 0

    def done(self) -> set[int]:
        """The tasks that have run."""
        return {int(line) for line in self.notes.read_text().split()}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        """Kills all processes, including the worker's pool. pytest shows the log if the test fails."""
        for process in self.processes:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        print(self.log.read_text()[-3000:])


@pytest.mark.long
@pytest.mark.crash
def test_celery_loses_no_task_when_the_server_is_killed(broker: Broker, tmp_path: pathlib.Path):
    """The worker uses `task_acks_late`. Results, countdowns and inspection work too."""
    with Celery([broker.amqp_port], tmp_path, "late") as celery:
        celery.python(
            "assert note.delay(1000).get(timeout=60) == 2000\n"
            "assert note.apply_async([1001], countdown=0.5).get(timeout=60) == 2002\n"
            "assert app.control.inspect(timeout=5).ping()\n"
            f"for number in range({TASKS}): note.delay(number)\n"
        )
        wait_until(lambda: 5 < len(celery.done()), "some tasks have run")
        broker.restart(kill=True)
        wait_until(lambda: celery.done() >= set(range(TASKS)), "all tasks have run")


def test_management_api_reports_queue_counts(broker: Broker):
    """These are the requests that Flower sends."""
    api_port = free_port()
    assert broker.call("CONFIG", "SET", "amqp-http-port", api_port) == b"OK"
    with broker.channel() as channel:
        channel.queue_declare("seen", durable=True)
        for _ in range(3):
            channel.basic_publish("", "seen", b"x")
        channel.basic_get("seen")
        http, login = Http(api_port), {"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q="}
        queue = http.request("GET", "/api/queues/%2F/seen", headers=login).json()
        counts = ("messages", "messages_ready", "messages_unacknowledged", "consumers")
        assert [queue[name] for name in counts] == [3, 2, 1, 0]
        names = [queue["name"] for queue in http.request("GET", "/api/queues/%2F", headers=login).json()]
        assert "seen" in names, names
        for path in ("overview", "whoami", "nodes", "vhosts", "exchanges", "bindings", "connections", "consumers"):
            assert http.request("GET", f"/api/{path}", headers=login).status == 200
        assert http.request("GET", "/api/queues/%2F/none", headers=login).status == 404


@pytest.mark.long
@pytest.mark.crash
@pytest.mark.elections
def test_celery_loses_no_task_when_the_leader_is_killed(cluster: Cluster, tmp_path: pathlib.Path):
    """Three nodes and a quorum queue. Followers forward their clients to the leader."""
    ports = [free_port() for _ in cluster.nodes]
    for node, port in zip(cluster.nodes, ports, strict=True):
        assert node.call("CONFIG", "SET", "amqp-port", port) == b"OK"
    with Celery(ports, tmp_path, "led", QUORUM="1") as celery:
        celery.python(f"for number in range({TASKS}): note.delay(number)")
        wait_until(lambda: 5 < len(celery.done()), "some tasks have run")
        cluster.leader().kill()
        wait_until(lambda: celery.done() >= set(range(TASKS)), "all tasks have run")
