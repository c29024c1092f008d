"""Compares the CPU time of Larder and Valkey under `valkey-benchmark` 9, for single commands and for mixes.

`METHOD` describes the runs. The output is a section of docs/benchmarks/keys.md, from which README's chart is drawn.
"""

import argparse
import contextlib
import hashlib
import json
import os
import platform
import re
import shlex
import signal
import statistics
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import redis
import rq

from tests.harness.cluster import Cluster
from tests.harness.modules import argument_parser
from tests.harness.nodejs import node_program
from tests.harness.paths import LARDER, ROOT
from tests.harness.server import RedisServer, Server

PAGE = ROOT / "docs" / "benchmarks" / "keys.md"
START, END = "<!-- written by tests.measure.commands -->", "<!-- end -->"
METHOD = """\
`valkey-benchmark`, which is Valkey's `redis-benchmark`, loads both servers in turns. With *default settings*, the servers and the load
generator may use every core, and requests are not pipelined. The other [workloads](../../tests/measure/commands.py) pin the server to one core
and the load generator to another. By default, they have 50 connections, pipelines of 16, a million keys, and values of 64 bytes.
Larder runs with `--sync everysec`, and Valkey with `appendfsync everysec`. With *sync always*, both sync before they reply.
With *no persistence*, Valkey writes no files; Larder always has a journal, and runs with `--sync os`.
Larder's time includes its checkpoints and compaction, but Valkey does not rewrite its append-only file.
Each server is suspended during the other's turn, so the figures are those of a continuous load.
CPU time is per command, or per job for BullMQ and RQ. It is the mean of the rounds, because
only some rounds have a checkpoint. Throughput and p99 are medians. The load generator has one core, which can limit the throughput."""
SERVER_CORE, LOAD_CORE = 0, 1
ALL_CORES = os.sched_getaffinity(0)
RQ_JOB_COUNT = 2_000
LIMITER = """
local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
return {count, redis.call('PTTL', KEYS[1])}
"""
# As the scripts of job libraries, it derives further keys from a declared one.
TAGGED = """
for field = 1, 6 do
  redis.call('HSET', KEYS[1] .. ':' .. field, 'data', ARGV[1])
  redis.call('HGET', KEYS[1] .. ':' .. field, 'data')
end
return redis.call('INCR', KEYS[1])
"""
# In commands, # is a random number, @ is a random number that repeats within a sequence, and $ is a value.
PLACEHOLDERS = str.maketrans({"#": "__rand_int__", "@": "__rand_1st__", "$": "__data__"})


@dataclass(frozen=True)
class Workload:
    commands: str
    fill: str = ""  # A command that runs once for each key, before the rounds.
    key_count: int = 1_000_000
    request_count: int = 1_000_000
    value_bytes: int = 64
    pipeline: int = 16
    flags: str = ""
    valkey_flags: str = ""
    sync: str = "everysec"
    connection_count: int = 50
    is_pinned: bool = True  # Whether the server has one core, and the load generator another.


SET = "SET key:# $"
HSET = "HSET session:# user 1234 seen 1700000000 data $"
SADD, ZADD, XADD = "SADD set member:#", "ZADD scores # member:#", "XADD stream MAXLEN ~ 100000 * field $"
BULLMQ, RQ = Workload("BullMQ"), Workload("RQ")
SINGLE_SET = Workload(SET, SET, request_count=100_000, pipeline=1)
LARGE_SET = Workload(SET, SET, key_count=50_000, request_count=100_000, value_bytes=4096)
WORKLOADS = {
    "SET": Workload(SET, SET),
    "GET": Workload("GET key:#", SET),
    "SET, not pipelined": SINGLE_SET,
    "GET, not pipelined": replace(SINGLE_SET, commands="GET key:#"),
    "SET, sync always": Workload(SET, SET, sync="always"),
    "SET, sync always, not pipelined": replace(SINGLE_SET, sync="always"),
    "SET, no persistence": Workload(SET, SET, valkey_flags="--appendonly no", sync="os"),
    "SET with EX": Workload(f"{SET} EX 3600", f"{SET} EX 3600"),
    "SET of 4 KiB": LARGE_SET,
    "SET of 4 KiB, no persistence": replace(LARGE_SET, valkey_flags="--appendonly no", sync="os"),
    "INCR": Workload("INCR count:#", "INCR count:#"),
    "MSET of 10": Workload("MSET" + " key:# $" * 10, SET, request_count=150_000),
    "MGET of 10": Workload("MGET" + " key:#" * 10, SET, request_count=200_000),
    "MULTI": Workload("MULTI ; INCR count:@ ; EXPIRE count:@ 3600 ; EXEC", "INCR count:#"),
    "HSET": Workload(HSET, HSET, request_count=600_000),
    "HGETALL": Workload("HGETALL session:#", HSET, request_count=600_000),
    "LPUSH and RPOP": Workload("LPUSH list $ ; RPOP list", "LPUSH list $", key_count=10_000),
    "LRANGE of 100": Workload("LRANGE list 0 99", "LPUSH list $", key_count=10_000, request_count=150_000),
    "SADD and SREM": Workload(f"{SADD} ; SREM set member:#", SADD),
    "ZADD": Workload(ZADD, ZADD, request_count=200_000),
    "ZRANGE of 10": Workload("ZRANGE scores # +inf BYSCORE LIMIT 0 10", ZADD, request_count=200_000),
    "XADD": Workload(XADD, XADD, key_count=100_000),
    "PFADD": Workload("PFADD visitors member:#", "PFADD visitors member:#"),
    "cache at its limit": Workload(
        f"3 GET key:# ; {SET} EX 3600",
        f"{SET} EX 3600",
        value_bytes=256,
        flags="--maxmemory 128mb --maxmemory-policy allkeys-lru",
    ),
    "sessions": Workload("HGETALL session:@ ; HSET session:@ seen # ; EXPIRE session:@ 1800", HSET),
    "rate limiter": Workload(
        f"EVALSHA {hashlib.sha1(LIMITER.encode()).hexdigest()} 1 limit:# 60000",
        key_count=100_000,
        request_count=200_000,
    ),
    "BullMQ": BULLMQ,
}
UNPINNED_SET = replace(SINGLE_SET, key_count=100_000, is_pinned=False)
UNPINNED_GET = replace(UNPINNED_SET, commands="GET key:#")
UNPINNED = {
    "SET, 1 connection": replace(UNPINNED_SET, connection_count=1),
    "GET, 1 connection": replace(UNPINNED_GET, connection_count=1),
    "SET, 50 connections": UNPINNED_SET,
    "GET, 50 connections": UNPINNED_GET,
    "script with undeclared keys and a hash tag": replace(
        UNPINNED_SET,
        commands=f"EVALSHA {hashlib.sha1(TAGGED.encode()).hexdigest()} 1 {{q#}} $",
        fill="",
        key_count=1_000,
    ),
    "BullMQ jobs": replace(BULLMQ, is_pinned=False),
    "RQ jobs": replace(RQ, is_pinned=False),
}
TABLES = {"Default settings": UNPINNED, "Workloads": WORKLOADS}


@dataclass(frozen=True)
class Round:
    request_count: int
    per_second: float
    p99_ms: float  # 0 if the load generator does not report it.


def output_of(*arguments: object) -> str:
    return subprocess.run(list(map(str, arguments)), check=True, capture_output=True, text=True).stdout.strip()


def send(server: Server, workload: Workload, commands: str, flags: str) -> tuple[float, float]:
    """Runs `valkey-benchmark`. Returns the requests per second, and their p99 in milliseconds."""
    sizes = f"-c {workload.connection_count} -r {workload.key_count} -d {workload.value_bytes}"
    line = f"valkey-benchmark --csv -p {server.port} {sizes} {flags}"
    output = output_of(*shlex.split(f"{line} -- {commands.translate(PLACEHOLDERS)}"))
    *_, per_second, _mean, _min, _p50, _p95, p99, _max = output.replace('"', "").split(",")
    return float(per_second), float(p99)


def fill(server: Server, workload: Workload) -> None:
    if workload.fill:
        send(server, workload, workload.fill, f"-P 16 --sequential -n {workload.key_count}")
    if not isinstance(server, RedisServer):
        # Otherwise the checkpoint of these writes would count towards the first round.
        server.call("SAVE")


def start(server: Server, workload: Workload) -> None:
    os.sched_setaffinity(0, {SERVER_CORE} if workload.is_pinned else ALL_CORES)
    server.start()
    os.sched_setaffinity(0, {LOAD_CORE} if workload.is_pinned else ALL_CORES)
    for script in (LIMITER, TAGGED):
        server.call("SCRIPT", "LOAD", script)
    fill(server, workload)


def run_rq(server: Server) -> Round:
    """Enqueues jobs, and then runs them in a worker that does not fork."""
    begun = time.monotonic()
    with redis.Redis(port=server.port) as connection:
        queue = rq.Queue(connection=connection)
        for _ in range(RQ_JOB_COUNT):
            queue.enqueue("os.getpid")
        rq.SimpleWorker([queue], connection=connection).work(burst=True, logging_level="WARNING")
        assert queue.is_empty()
    return Round(RQ_JOB_COUNT, RQ_JOB_COUNT / (time.monotonic() - begun), 0)


def load(server: Server, workload: Workload) -> Round:
    if workload.commands == RQ.commands:
        return run_rq(server)
    if workload.commands == BULLMQ.commands:
        connections, in_flight, body_bytes, seconds = 4, 25, 256, 3
        output = output_of(*node_program("load.js"), server.port, connections, in_flight, body_bytes, seconds)
        result = json.loads(output)
        return Round(result["jobs"], result["jobs"] / result["seconds"], 0)
    flags = f"-P {workload.pipeline} -n {workload.request_count}"
    return Round(workload.request_count, *send(server, workload, workload.commands, flags))


def load_alone(server: Server, others: list[Server], workload: Workload) -> Round:
    """Suspends the other servers, whose background work would take the core that they share."""
    with contextlib.ExitStack() as stack:
        for other in others:
            os.kill(other.pid, signal.SIGSTOP)
            stack.callback(os.kill, other.pid, signal.SIGCONT)
        return load(server, workload)


def new_valkey(flags: str, sync: str = "everysec") -> Server:
    return RedisServer(flags, "--auto-aof-rewrite-percentage 0", sync=sync, program="valkey-server")


def ratio_cell(values: list[float], divisors: list[float]) -> str:
    """Returns the ratio of the means, with the range of the rounds."""
    ratios = [value / divisor for value, divisor in zip(values, divisors, strict=True)]
    ratio = sum(values) / sum(divisors)
    spread = f" ({min(ratios):.2f}..{max(ratios):.2f})" if len(ratios) > 1 else ""
    return f"{ratio:.2f}{spread}"


def workload_cells(workload: Workload, options: argparse.Namespace) -> Iterator[str]:
    valkey = new_valkey(f"{workload.flags} {workload.valkey_flags}", workload.sync)
    builds = [LARDER, *options.baseline]
    servers = [valkey, *(Server(workload.flags, sync=workload.sync, program=path) for path in builds)]
    cpu_us: dict[Server, list[float]] = {server: [] for server in servers}
    rounds: dict[Server, list[Round]] = {server: [] for server in servers}
    with contextlib.ExitStack() as stack:
        for server in [stack.enter_context(server) for server in servers]:
            start(server, workload)
        for _ in range(options.rounds):
            before = {server: server.cpu_seconds() for server in servers}
            for server in servers:
                rounds[server].append(load_alone(server, [other for other in servers if other is not server], workload))
            for server in servers:
                cpu_us[server].append((server.cpu_seconds() - before[server]) / rounds[server][-1].request_count * 1e6)
    for server in servers:
        per_second = statistics.median(one.per_second for one in rounds[server])
        p99_ms = statistics.median(one.p99_ms for one in rounds[server])
        yield f"{statistics.mean(cpu_us[server]):.2f} | {per_second / 1000:.1f} | {round(p99_ms, 1) or '-'}"
        if server is not valkey:
            yield ratio_cell(cpu_us[server], cpu_us[valkey])


def follower_row(round_count: int) -> str:
    workload = Workload("GET key:#", SET, key_count=100_000, request_count=100_000, pipeline=1)
    os.sched_setaffinity(0, {SERVER_CORE, LOAD_CORE})
    with Cluster(elections=True) as cluster:
        fill(cluster.leader(), workload)
        seconds = []
        for target in [cluster.follower(), cluster.leader()] * round_count:
            before = sum(node.cpu_seconds() for node in cluster.running())
            load(target, workload)
            seconds.append(sum(node.cpu_seconds() for node in cluster.running()) - before)
    cell = ratio_cell(seconds[::2], seconds[1::2])
    return f"| CPU of three nodes for GET through a follower ÷ at the leader; not pipelined, not pinned | {cell} |"


def section(options: argparse.Namespace) -> Iterator[str]:
    models = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text()) or [platform.machine()]
    yield f"## Commands and mixes\n\n{METHOD}\n\n- date: {time.strftime('%Y-%m-%d')}"
    yield f"- machine: {os.cpu_count()} cores of {models[0]}"
    yield f"- kernel: {platform.release().partition('-')[0]}\n- larder: {output_of(LARDER, '--version')}"
    yield f"- valkey: {output_of('valkey-server', '--version')}\n- rounds: {options.rounds}\n"
    yield "To repeat it:\n\n```sh\ncargo build --release && python -m tests.measure.commands --publish\n```\n"
    heads = ["Valkey, CPU µs", "thousand/s", "p99 ms"]
    for name in ["Larder", *options.baseline]:
        heads += [f"{name}, CPU µs", "thousand/s", "p99 ms", "CPU ÷ Valkey"]
    for title, workloads in TABLES.items():
        if names := [name for name in workloads if name in options.workloads or not options.workloads]:
            yield f"### {title}\n\n| workload | {' | '.join(heads)} |\n|---|{'---:|' * len(heads)}"
            for name in names:
                yield f"| {name} | {' | '.join(workload_cells(workloads[name], options))} |"
            yield ""
    if not options.workloads:
        yield "### Forwarding\n\n| ratio | measured |\n|---|---:|"
        yield follower_row(options.rounds)


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("workloads", nargs="*", help="their names; by default, all")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--baseline", type=Path, action="append", default=[], help="another build of Larder")
    parser.add_argument("--publish", action="store_true", help="replace the section of the page")
    options, text = parser.parse_args(), ""
    if unknown := [name for name in options.workloads if name not in UNPINNED | WORKLOADS]:
        parser.error(f"there is no workload {unknown[0]!r}")
    for lines in section(options):
        print(lines, flush=True)
        text += f"{lines}\n"
    if options.publish:
        before, after = PAGE.read_text().split(START)
        PAGE.write_text(f"{before}{START}\n\n{text}\n{after[after.index(END) :]}")


if __name__ == "__main__":
    main()
