"""AMQP 0-9-1, as applications written for RabbitMQ speak it: py-amqp and pika, and Celery whose server is killed.

What this deliberately is not: a comparison with RabbitMQ (`compare_rabbitmq.py`), nor a test of queues themselves (`queues.py`).

Exit status 1 if a check fails.
"""

import contextlib
import os
import pathlib
import subprocess
import sys
import tempfile

import pika
import pika.exceptions

from cluster_doors import Cluster, wait_until
from resp import Connection
from support import Http, Server, attempt, demand, expect, free_port, parser, verdict

TASKS = 60
WORKER = """
import os, time
from celery import Celery
app = Celery("tasks", broker=os.environ["BROKER"], backend="rpc://")
app.conf.update(task_acks_late=True, worker_prefetch_multiplier=4, broker_connection_retry_on_startup=True,
                broker_connection_retry=True, broker_connection_max_retries=None, task_default_queue=os.environ["QUEUE"],
                worker_cancel_long_running_tasks_on_connection_loss=False,
                # Without it a program that has ended may have left its last task in a socket that nobody reads any more.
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


class Door:
    """A server with a port for AMQP."""

    def __init__(self, server: Server):
        """Takes a free port."""
        self.server, self.port = server, free_port()
        server.flags = f"--amqp-port {self.port}"

    def connect(self) -> pika.BlockingConnection:
        """A connection of pika."""
        return pika.BlockingConnection(pika.URLParameters(f"amqp://guest:guest@127.0.0.1:{self.port}/%2f"))


def a_message_keeps_its_properties(door: Door):
    """Also for workers of another protocol, who get its body."""
    with contextlib.closing(door.connect()) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("kept", durable=True)
        properties = pika.BasicProperties(
            content_type="text/plain", headers={"a": 1, "b": ["x", None]}, delivery_mode=2, priority=3, message_id="m"
        )
        channel.basic_publish("", "kept", b"body", properties, mandatory=True)
        method, got, body = channel.basic_get("kept")
        expect((method.redelivered, method.routing_key, body), (False, "kept", b"body"))
        expect(got, properties)
        channel.basic_nack(method.delivery_tag)
        method, _, _ = channel.basic_get("kept")
        expect(method.redelivered, True)
        channel.basic_nack(method.delivery_tag)
        expect(channel.queue_declare("kept", passive=True).method.message_count, 1)
        job = Connection(door.server.port).call("GETJOB", "NOHANG", "FROM", "kept")
        expect(job[0][2], b"body")


def a_message_is_in_all_queues_or_in_none(door: Door):
    """One that refuses it keeps it out of the others, too."""
    with contextlib.closing(door.connect()) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("wide")
        channel.queue_declare("narrow", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
        for queue in ("wide", "narrow"):
            channel.queue_bind(queue, "amq.fanout")
        channel.basic_publish("amq.fanout", "", b"1")
        with contextlib.suppress(pika.exceptions.NackError):
            channel.basic_publish("amq.fanout", "", b"2")
            raise AssertionError("it should have been refused")
        for queue in ("wide", "narrow"):
            expect(channel.queue_declare(queue, passive=True).method.message_count, 1)
            channel.queue_delete(queue)


def dead_letters_tell_where_they_died(door: Door):
    """Rejected, expired and pushed out."""
    with contextlib.closing(door.connect()) as connection:
        channel = connection.channel()
        channel.queue_declare("dead")
        to_dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        channel.queue_declare("living", arguments={**to_dead, "x-message-ttl": 300, "x-max-length": 2})
        for body in (b"pushed out", b"rejected", b"expired"):
            channel.basic_publish("", "living", body)
        method, _, body = channel.basic_get("living")
        expect(body, b"rejected")
        channel.basic_reject(method.delivery_tag, requeue=False)
        reasons = {}
        for method, properties, body in channel.consume("dead", inactivity_timeout=20):
            expect(properties.headers["x-death"][0]["queue"], "living")
            reasons[body] = properties.headers["x-death"][0]["reason"]
            channel.basic_ack(method.delivery_tag)
            if len(reasons) == 3:
                break
        expect(reasons, {b"pushed out": "maxlen", b"rejected": "rejected", b"expired": "expired"})


class Celery:
    """A worker, and a program that adds tasks."""

    def __init__(self, ports: list[int], home: str, queue: str, **more: str):
        """Starts the worker."""
        self.home = pathlib.Path(home)
        (self.home / "tasks.py").write_text(WORKER)
        self.notes = self.home / f"notes-{queue}"
        self.notes.touch()
        broker = ";".join(f"amqp://guest:guest@127.0.0.1:{port}//" for port in ports)
        self.environment = os.environ | {"BROKER": broker, "QUEUE": queue, "NOTES": str(self.notes)} | more
        self.log = self.home / f"worker-{queue}.log"
        self.worker = self.run("-m", "celery", "-A", "tasks", "worker", "-c", "2", "-l", "INFO", "-n", f"{queue}@test")

    def run(self, *arguments: str) -> subprocess.Popen:
        """Starts Python where the tasks are."""
        command = [sys.executable, *arguments]
        with open(self.log, "ab") as log:
            return subprocess.Popen(command, cwd=self.home, env=self.environment, stdout=log, stderr=log)

    def python(self, text: str):
        """Runs a program that has the tasks."""
        expect(self.run("-c", f"from tasks import *\n{text}").wait(120), 0)

    def done(self) -> set[int]:
        """The tasks that have run."""
        return {int(line) for line in self.notes.read_text().split()}

    def stop(self):
        """Ends the worker."""
        self.worker.kill()
        self.worker.wait()


def a_killed_server_loses_no_task_of_celery(door: Door):
    """With `task_acks_late`. Results, countdowns and inspection work before and after."""
    with tempfile.TemporaryDirectory() as home:
        celery = Celery([door.port], home, "late")
        try:
            celery.python(
                "assert note.delay(1000).get(timeout=60) == 2000\n"
                "assert note.apply_async([1001], countdown=0.5).get(timeout=60) == 2002\n"
                "assert app.control.inspect(timeout=5).ping()\n"
                f"for number in range({TASKS}): note.delay(number)\n"
            )
            wait_until(lambda: 5 < len(celery.done()), "some tasks have run")
            door.server.kill9()
            door.server.start()
            wait_until(lambda: celery.done() >= set(range(TASKS)), "all tasks have run")
        except BaseException:
            print(celery.log.read_text()[-3000:], file=sys.stderr)
            raise
        finally:
            celery.stop()


def a_killed_leader_loses_no_task_of_celery():
    """On three nodes, with a quorum queue. The followers pass clients on."""
    with Cluster() as cluster, tempfile.TemporaryDirectory() as home:
        ports = [free_port() for _ in cluster.nodes]
        for node, port in zip(cluster.nodes, ports, strict=True):
            expect(node.call("CONFIG", "SET", "amqp-port", port), b"OK")
        celery = Celery(ports, home, "led", QUORUM="1")
        try:
            celery.python(f"for number in range({TASKS}): note.delay(number)")
            wait_until(lambda: 5 < len(celery.done()), "some tasks have run")
            cluster.nodes[0].kill9()
            wait_until(lambda: celery.done() >= set(range(TASKS)), "all tasks have run")
        except BaseException:
            print(celery.log.read_text()[-3000:], file=sys.stderr)
            raise
        finally:
            celery.stop()


def monitoring_reads_what_queues_hold(door: Door):
    """The management API, as Flower asks it: with the password in the address."""
    api, port = free_port(), door.server.port
    expect(Connection(port).call("CONFIG", "SET", "amqp-http-port", api), b"OK")
    with contextlib.closing(door.connect()) as connection:
        channel = connection.channel()
        channel.queue_declare("seen", durable=True)
        for _ in range(3):
            channel.basic_publish("", "seen", b"x")
        channel.basic_get("seen")
        http, login = Http(api), {"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q="}
        queue = http.ask("GET", "/api/queues/%2F/seen", headers=login).json()
        counts = ("messages", "messages_ready", "messages_unacknowledged", "consumers")
        expect([queue[name] for name in counts], [3, 2, 1, 0])
        names = [queue["name"] for queue in http.ask("GET", "/api/queues/%2F", headers=login).json()]
        demand("seen" in names, names)
        for path in ("overview", "whoami", "nodes", "vhosts", "exchanges", "bindings", "connections", "consumers"):
            expect(http.ask("GET", f"/api/{path}", headers=login).status, 200)
        expect(http.ask("GET", "/api/queues/%2F/none", headers=login).status, 404)


CHECKS = [
    a_message_keeps_its_properties,
    a_message_is_in_all_queues_or_in_none,
    dead_letters_tell_where_they_died,
    monitoring_reads_what_queues_hold,
    a_killed_server_loses_no_task_of_celery,
]


def main() -> int:
    """Runs the checks."""
    arguments = parser(__doc__, only=True)
    arguments.add_argument("--cluster", action="store_true", help="also kill the leader of three nodes: a minute more")
    options = arguments.parse_args()
    with Server(options.server_command) as server:
        door = Door(server)
        server.start()
        passed = [attempt(check, door) for check in CHECKS if options.only in check.__name__]
    if options.cluster:
        passed.append(attempt(a_killed_leader_loses_no_task_of_celery))
    return verdict(passed)


if __name__ == "__main__":
    sys.exit(main())
