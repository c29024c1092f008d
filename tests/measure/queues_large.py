"""How a queue of millions of jobs behaves. Jobs must come in order; everything else is only measured.

    add the jobs ─► memory for each ─► ADDJOB during a checkpoint ─► idle workers ─► kill -9, start ─► take all jobs

With `--maxmemory 256mb`, the bodies of most jobs leave memory.

Exit status 1 if a job is lost or out of order.
"""

import re
import statistics
import time

from tests.harness import Connection, Server, encode
from tests.harness.modules import argument_parser

BODY_BYTES = 256
BATCH = 1000
ID_REPLY_BYTES = len(b"$17\r\nD-0000000002000-q\r\n")
JOB = re.compile(rb"\*3\r\n\$1\r\nq\r\n\$17\r\n(D-.{13}-q)\r\n\$256\r\n(\d{256})\r\n")
JOB_REPLY_BYTES = len(b"*3\r\n$1\r\nq\r\n$17\r\nD-0000000002000-q\r\n$256\r\n\r\n") + BODY_BYTES
IDLE_SECONDS = 10


def read_bytes(client: Connection, count: int) -> bytes:
    """So many bytes of replies; fewer if the first one is an error."""
    received = bytearray()
    while len(received) < count:
        received += client.socket.recv(1 << 20)
        assert received[:1] != b"-", bytes(received[:200])
    return bytes(received)


def add(client: Connection, first: int, count: int):
    """Adds jobs whose bodies are their numbers."""
    for start in range(first, first + count, BATCH):
        command = b"*4\r\n$6\r\nADDJOB\r\n$1\r\nq\r\n$256\r\n%0256d\r\n$1\r\n0\r\n"
        client.send(b"".join(command % number for number in range(start, start + BATCH)))
        read_bytes(client, BATCH * ID_REPLY_BYTES)


def take_all(client: Connection, count: int):
    """Takes and acknowledges all jobs, a hundred at a time."""
    get, at_a_time = encode("GETJOB", "NOHANG", "COUNT", 100, "FROM", "q"), 100
    for first in range(0, count, at_a_time):
        client.send(get)
        jobs = JOB.findall(read_bytes(client, len(b"*100\r\n") + at_a_time * JOB_REPLY_BYTES))
        assert [int(body[-12:]) for _, body in jobs] == list(range(first, first + at_a_time))
        assert client.call("ACKJOB", *[job for job, _ in jobs]) == at_a_time
    assert client.call("EXISTS", "q") == 0


def info(client: Connection, name: str) -> int:
    """A number from INFO."""
    lines = client.call("INFO", "everything").decode().splitlines()
    return int(next(line for line in lines if line.startswith(f"{name}:")).partition(":")[2])


def latencies(client: Connection, number: int, goes_on) -> tuple[int, str]:
    """Adds jobs one by one while `goes_on`. Returns the next number, and how long ADDJOB took."""
    took = []
    while goes_on():
        for _ in range(100):
            begun = time.perf_counter()
            client.call("ADDJOB", "q", b"%0256d" % number, 0)
            took.append((time.perf_counter() - begun) * 1000)
            number += 1
    cuts = statistics.quantiles(took, n=100)
    return number, f"p50 {cuts[49]:.2f} ms, p99 {cuts[98]:.2f} ms, most {max(took):.1f} ms of {len(took)}"


def beside_waiting(server: Server, client: Connection, number: int, who: str, commands: list) -> int:
    """What so many blocked clients cost, and how long ADDJOB takes beside them. Returns the next number."""
    resident, waiting = server.rss_bytes(), []
    for words in commands:
        waiting.append(server.connect())
        waiting[-1].send(encode(*words))
    while info(client, "blocked_clients") < len(commands):
        time.sleep(0.1)
    each, cpu = (server.rss_bytes() - resident) / max(len(commands), 1), server.cpu_seconds()
    time.sleep(IDLE_SECONDS)
    share = (server.cpu_seconds() - cpu) / IDLE_SECONDS
    number, took = latencies(client, number, iter([True] * 30 + [False]).__next__)
    print(f"{len(commands)} {who}: {share:.1%} of a core, {each / 1024:.1f} KiB each; ADDJOB: {took}", flush=True)
    for one in waiting:
        one.close()
    while info(client, "blocked_clients"):
        time.sleep(0.1)
    return number


def peak_mib(server: Server) -> int:
    """The most memory that the process had."""
    return server.rss_bytes("VmHWM") >> 20


def measure(count: int, maxmemory: str, workers: int) -> None:
    """Runs all steps on one server and prints their figures."""
    with Server(f"--maxmemory {maxmemory} --maxclients {workers + 100}", sync="os") as server:
        server.start()
        client, other, begun = server.connect(), server.connect(), time.monotonic()
        before = info(client, "used_memory")
        add(client, 0, count)
        print(f"add: {time.monotonic() - begun:.1f} s, at most {peak_mib(server)} MiB", flush=True)
        each = (info(client, "used_memory") - before) / count
        print(f"memory: {each:.1f} bytes for a job with a body of {BODY_BYTES}", flush=True)

        ends_at = time.monotonic() + 3
        number, took = latencies(client, count, lambda: time.monotonic() < ends_at)
        print(f"ADDJOB: {took}", flush=True)
        saves = info(other, "rdb_saves")
        other.call("BGSAVE")
        number, took = latencies(client, number, lambda: info(other, "rdb_saves") == saves)
        print(f"ADDJOB during a checkpoint: {took}", flush=True)

        ids = [job for _, job, _ in client.call("QPEEK", "q", workers)]
        waits = {
            "idle workers": [("GETJOB", "TIMEOUT", 0, "FROM", "idle")] * workers,
            "clients that await jobs of this queue": [("AWAITJOB", job) for job in ids],
        }
        for who, commands in waits.items():
            number = beside_waiting(server, client, number, who, commands)
        for extra in range(number, -(-number // 100) * 100):
            client.call("ADDJOB", "q", b"%0256d" % extra, 0)
            number += 1
        server.kill()
        opened = server.start()
        print(f"start after kill -9: {opened:.1f} s, at most {peak_mib(server)} MiB", flush=True)
        client, begun = server.connect(), time.monotonic()
        take_all(client, number)
        print(f"take all in order: {time.monotonic() - begun:.1f} s, at most {peak_mib(server)} MiB", flush=True)


def main():
    options = argument_parser(__doc__)
    options.add_argument("--jobs", type=int, default=5_000_000, help="a multiple of 1000")
    options.add_argument("--maxmemory", default="0", help="the server's memory limit")
    options.add_argument("--workers", type=int, default=10_000, help="connections that wait for another queue")
    options = options.parse_args()
    measure(options.jobs, options.maxmemory, options.workers)


if __name__ == "__main__":
    main()
