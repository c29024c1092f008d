"""Compares `larder dev` with Valkey, RabbitMQ and MinIO together: the time to start, disk, memory, and the time to reset.

    LARDER_BIN=target/release/larder python -m tests.measure.dev_startup --valkey PATH --minio PATH

A server is ready when it has answered a request in each of its protocols. The three others start at the same time. Before
each reset, there are 100 keys, 5 queues with a message, an exchange, and a bucket with 10 objects. The others are reset with
FLUSHALL and by deleting these by name, over open connections.
"""

import argparse
import contextlib
import os
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pika

from tests.harness import Connection, Http, free_port
from tests.harness.amqp import Wire
from tests.harness.dev import dev, disk_bytes
from tests.harness.rabbitmq import Processes, RabbitMq
from tests.harness.s3_server import s3_client

KEY = "minioadmin"
QUEUES, OBJECTS = [f"queue-{number}" for number in range(5)], [f"object-{number}" for number in range(10)]


@dataclass
class Stack:
    """Running servers for the three protocols."""

    redis_port: int
    amqp_port: int
    s3_port: int
    disk_bytes: Callable[[], int]
    memory_mib: Callable[[], float]
    # The port of `/dev/reset`, if there is one.
    http_port: int | None = None


def poll(attempt: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if attempt():
                return
        time.sleep(0.001)
    raise TimeoutError("a server does not answer")


def await_answers(stack: Stack) -> None:
    def pings() -> bool:
        with Connection(stack.redis_port) as connection:
            return connection.call("PING") == b"PONG"

    def serves_s3() -> bool:
        with contextlib.closing(Http(stack.s3_port)) as client:
            return client.request("GET", "/minio/health/cluster").status == 200

    poll(pings)
    poll(serves_s3)
    Wire(stack.amqp_port).close()


def resident_mib(*pids: int) -> float:
    return (
        sum(int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in pids) * os.sysconf("SC_PAGESIZE") / 2**20
    )


@contextlib.contextmanager
def larder() -> Iterator[Stack]:
    with dev() as server:
        ports = [server.info[f"{name}_port"] for name in ("redis", "amqp", "s3")]
        disk = lambda: disk_bytes(server.info["data_dir"], server.pids()[1])
        yield Stack(*ports, disk, lambda: resident_mib(*server.pids()), server.info["http_port"])


@contextlib.contextmanager
def others(valkey: str, minio: str) -> Iterator[Stack]:
    redis_port, s3_port = free_port(), free_port()
    with contextlib.ExitStack() as cleanup:
        home = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="larder-test-"))
        variables = {"HOME": home, "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
        commands = [
            [shutil.which(valkey) or valkey, "--bind", "127.0.0.1", "--port", str(redis_port), "--dir", home],
            [shutil.which(minio) or minio, "server", "--quiet", "--address", f"127.0.0.1:{s3_port}", f"{home}/minio"],
        ]
        pids = []
        for command in commands:
            process = subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            cleanup.enter_context(process)
            cleanup.callback(process.kill)
            pids.append(process.pid)
        rabbitmq = RabbitMq()
        cleanup.callback(rabbitmq.stop)
        disk = lambda: disk_bytes(home) + disk_bytes(str(rabbitmq.home))
        memory = lambda: resident_mib(*pids) + Processes(rabbitmq.process.pid).memory_mib()
        yield Stack(redis_port, rabbitmq.port, s3_port, disk, memory)


def reset_times(stack: Stack, count: int) -> Iterator[float]:
    s3 = s3_client(stack.s3_port, KEY, KEY)
    with (
        Connection(stack.redis_port) as redis,
        pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", stack.amqp_port)) as amqp,
    ):
        channel = amqp.channel()
        channel.confirm_delivery()
        for _ in range(count):
            assert redis.call("DBSIZE") == 0
            redis.pipeline([("SET", number, "value") for number in range(100)])
            channel.exchange_declare("events", "fanout")
            for queue in QUEUES:
                assert channel.queue_declare(queue, durable=True).method.message_count == 0
                channel.queue_bind(queue, "events")
            channel.basic_publish("events", "", b"message")
            s3.create_bucket(Bucket="box")
            for name in OBJECTS:
                s3.put_object(Bucket="box", Key=name, Body=bytes(1000))
            begun = time.perf_counter()
            if stack.http_port:
                with contextlib.closing(Http(stack.http_port)) as client:
                    assert client.request("POST", "/dev/reset").status == 204
            else:
                redis.call("FLUSHALL")
                channel.exchange_delete("events")
                for queue in QUEUES:
                    channel.queue_delete(queue)
                s3.delete_objects(Bucket="box", Delete={"Objects": [{"Key": name} for name in OBJECTS]})
                s3.delete_bucket(Bucket="box")
            yield time.perf_counter() - begun


def measure(name: str, start: Callable[[], contextlib.AbstractContextManager[Stack]], rounds: int) -> None:
    ready, disk, memory, resets = [], [], [], []
    for _ in range(rounds):
        begun = time.perf_counter()
        with start() as stack:
            await_answers(stack)
            ready.append(1000 * (time.perf_counter() - begun))
            disk.append(stack.disk_bytes() / 1e6)
            memory.append(stack.memory_mib())
            resets += [1000 * seconds for seconds in reset_times(stack, 10)]
    cells = [f"{statistics.median(values):,.1f} ({max(values):,.1f})" for values in (ready, disk, memory, resets)]
    print(f"| {name} | {' | '.join(cells)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--valkey", default="valkey-server")
    parser.add_argument("--minio", default="minio")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    print("| median (maximum) | ready, ms | disk, MB | resident memory, MiB | reset, ms |\n|---|---|---|---|---|")
    measure("`larder dev`", larder, options.rounds)
    measure("Valkey, RabbitMQ and MinIO", lambda: others(options.valkey, options.minio), options.rounds)


if __name__ == "__main__":
    main()
