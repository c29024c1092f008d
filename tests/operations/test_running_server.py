"""What an operator relies on while a server runs: the memory limit, signals, logs, diagnostics and metrics."""

import contextlib
import os
import re
import resource
import signal
import socket
import subprocess
import threading
import time

import pytest

from tests.harness import ROOT, Background, Closed, Http, Server, StartServer, encode, wait_until
from tests.harness.programs import run_program

USERS_COUNT = 40_000
# Loading takes about one second. Comparing each user with all others would take far longer.
LOAD_CPU_SECONDS_MAX = 10
# A writer may wait this long or, on a busy machine, for half of the load.
PAUSE_SECONDS_MAX = 1.0
STOP_SECONDS_MAX = 30


@pytest.mark.long
def test_freed_memory_is_available_within_a_pipeline(start_server: StartServer):
    server = start_server("--maxmemory 8mb --maxmemory-policy noeviction")
    client = server.connect()
    value = "v" * 1000
    count = next(number for number in range(100_000) if client.call("SET", f"k{number}", value) != b"OK")
    assert count > 1000, f"only {count} values fit"
    for at in range(0, count, count // 50):
        deleted, stored = client.pipeline([("DEL", f"k{at}"), ("SET", f"k{at}", value)])
        assert (deleted, stored) == (1, b"OK"), (at, deleted, stored)
    for free in (("GETDEL", "k1"), ("EXPIRE", "k3", -1), ("FLUSHALL",)):
        assert client.pipeline([free, ("SET", "new", value)])[1] == b"OK", free
        client.call("DEL", "new")
    filled = client.pipeline([("SET", f"n{number}", value) for number in range(2 * count)])
    assert sum(reply == b"OK" for reply in filled) <= count + 100, "one pipeline does not run past the limit"


def test_sighup_is_ignored(server: Server):
    server.process.send_signal(signal.SIGHUP)
    assert server.call("PING") == b"PONG"
    assert server.stop() == 0


@pytest.mark.long
def test_sigterm_is_clean_as_soon_as_the_port_is_open(start_server: StartServer):
    server = start_server(start=False, http=True, s3=True, amqp=True, gearman=True)
    for _ in range(10):
        server.spawn()
        # No pause between attempts: the window is short.
        while server.process.poll() is None:
            with socket.socket() as probe:
                if probe.connect_ex((server.host, server.port)) == 0:
                    break
        assert server.stop() == 0


@pytest.mark.long
def test_a_server_is_ready_by_its_first_reply(start_server: StartServer, tmp_path):
    server = start_server("--archive", tmp_path, start=False, admin=True, http=True, s3=True, amqp=True, gearman=True)
    for _ in range(20):
        server.spawn()
        client = None
        # Without pauses, to be the first client.
        while client is None:
            assert server.process.poll() is None
            with contextlib.suppress(ConnectionRefusedError):
                client = server.connect()
        with client, socket.create_connection((server.host, server.admin_port)) as admin:
            assert re.search(b"archive_status:(?!off)", client.call("INFO", "persistence"))
            admin.sendall(b"GET /health/ready HTTP/1.0\r\n\r\n")
            assert b" 200 " in admin.recv(100)
        server.kill()


def test_sigterm_stops_a_server_that_cannot_write(server: Server):
    """A file size limit makes writes fail, as a full copy-on-write file system does."""
    client = server.connect()
    assert client.call("SET", "kept", "v") == b"OK"
    resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (4096, resource.RLIM_INFINITY))
    acknowledged = 0
    with contextlib.suppress(Closed):
        while client.call("SET", f"k{acknowledged}", "v" * 100) == b"OK" and acknowledged < 10_000:
            acknowledged += 1
    assert acknowledged < 10_000, "the limit had no effect"
    assert server.call("GET", "kept") == b"v", "reads go on"
    assert server.stop() == 0
    server.start()
    client = server.connect()
    assert client.call("GET", "kept") == b"v"
    assert all(client.call("EXISTS", f"k{number}") == 1 for number in range(acknowledged))


def test_low_file_size_limit_is_reported_at_startup(start_server: StartServer):
    """Otherwise the kernel would kill the server later without a message."""
    server = start_server(start=False)
    command = ["sh", "-c", 'ulimit -f 100; exec "$@"', "sh", *server.command()]
    done = run_program(*command, status=8, timeout=STOP_SECONDS_MAX)
    log = done.stdout + done.stderr
    assert "`ulimit -f` limits files to" in log and "--segment-bytes" in log, log


@pytest.mark.long
@pytest.mark.serial
def test_acl_load_of_many_users_does_not_block_writers(start_server: StartServer):
    server = start_server(start=False)
    path = server.home / "users.acl"
    path.touch()
    server.flags += ["--aclfile", str(path)]
    server.start()
    lines = (
        f"user tenant:{number} on nopass ~t{number}:* resetchannels -@all +@read +@write"
        for number in range(USERS_COUNT)
    )
    path.write_text("user default on nopass ~* &* +@all\n" + "\n".join(lines) + "\n")
    loaded = threading.Event()
    pauses = []

    def write():
        client = server.connect()
        while not loaded.is_set():
            begun = time.monotonic()
            assert client.call("SET", "k", "v") == b"OK"
            pauses.append(time.monotonic() - begun)

    writer = Background(write)
    wait_until(lambda: writer.done() or pauses, "the writer has started")
    client = server.connect()
    begun, cpu_before = time.monotonic(), server.cpu_seconds()
    reply = client.call("ACL", "LOAD")
    seconds, cpu_seconds = time.monotonic() - begun, server.cpu_seconds() - cpu_before
    loaded.set()
    writer.result()
    assert reply == b"OK", reply
    assert len(client.call("ACL", "USERS")) == USERS_COUNT + 1
    assert cpu_seconds < LOAD_CPU_SECONDS_MAX
    assert max(pauses) < max(PAUSE_SECONDS_MAX, seconds / 2)


def test_script_cannot_forge_log_lines(server: Server):
    forged = "done\n2026-01-01T00:00:00Z ERROR all is lost\r\x1b[2J"
    server.call("EVAL", "redis.log(redis.LOG_WARNING, ARGV[1])", 0, forged)
    lines = [line for line in server.log_path.read_bytes().split(b"\n") if b"all is lost" in line]
    assert len(lines) == 1 and b"WARN" in lines[0] and b"done\\n2026" in lines[0], lines
    assert not any(byte < 0x20 for byte in lines[0]), lines


def test_no_color_disables_colors():
    for value, has_colors in (("", True), ("1", False)):
        with Server() as server:
            ours, theirs = os.openpty()
            command = server.command()
            process = subprocess.Popen(command, stderr=theirs, env={**os.environ, "NO_COLOR": value, "TERM": "xterm"})
            os.close(theirs)
            output = b""
            while b"listening" not in output:
                output += os.read(ours, 4096)
            process.terminate()
            with contextlib.suppress(OSError):  # The end of a terminal.
                while os.read(ours, 4096):
                    pass
            os.close(ours)
            process.wait(timeout=STOP_SECONDS_MAX)
            assert (b"\x1b[" in output) == has_colors, (value, output)


def test_info_has_the_fields_that_clients_read(server: Server):
    """BullMQ and Sidekiq warn about a policy that may evict keys. Exporters divide by the allocator fields."""
    client = server.connect()
    client.pipeline([("SET", "a", 1, "EX", 100), ("SET", "b", 1, "EX", 300), ("SET", "c", 1)])

    def info() -> dict:
        lines = client.call("INFO", "everything").decode().splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    fields = info()
    assert (fields["maxmemory_policy"], fields["larder_maxmemory_policy"]) == ("noeviction", "spill")
    assert client.call("CONFIG", "GET", "maxmemory-policy") == [b"maxmemory-policy", b"spill"]
    ttl_ms = int(fields["db0"].split("avg_ttl=")[1].split(",")[0])
    assert 190_000 < ttl_ms <= 200_000, fields["db0"]
    assert (fields["rdb_last_bgsave_time_sec"], fields["aof_last_rewrite_time_sec"]) == ("-1", "-1")
    assert client.call("SAVE") == b"OK"
    assert 0 <= int(info()["rdb_last_bgsave_time_sec"]) < 60
    assert all(0 < float(fields[f"allocator_{name}"]) for name in ("allocated", "active", "resident", "frag_ratio"))
    client.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    assert info()["maxmemory_policy"] == info()["larder_maxmemory_policy"] == "allkeys-lru"


@pytest.mark.long
def test_hot_key_is_found_under_every_policy(server: Server):
    """By `redis-cli --hotkeys`, which Redis allows only under LFU, and by HOTKEYS."""
    client = server.connect()
    for policy in ("spill", "allkeys-lru", "allkeys-lfu", "noeviction"):
        client.call("CONFIG", "SET", "maxmemory-policy", policy)
        client.call("FLUSHALL")
        client.pipeline([("SET", f"cold:{number}", number) for number in range(1000)])
        share = 0
        # One command in a few milliseconds is sampled.
        while share < 20:
            client.pipeline([("GET", "hot")] * 100 + [("SET", "hot", "v" * 100)])
            share = client.call("OBJECT", "FREQ", "hot")
        done = subprocess.run(
            ["redis-cli", "-p", str(server.port), "--hotkeys"], capture_output=True, text=True, check=True
        )
        first = next(line for line in done.stdout.splitlines() if line.startswith("hot key found"))
        assert '"hot"' in first, (policy, done.stdout)
    client.call("SET", "hot", "v" * 100_000)
    assert client.call("HOTKEYS", "START", "METRICS", 2, "CPU", "NET", "COUNT", 2) == b"OK"
    # This needs far more CPU time than any other command, even one that is preempted.
    client.pipeline([("BITCOUNT", "hot")] * 5000 + [("GET", f"cold:{number}") for number in range(1000)])
    client.pipeline([("MULTI",), ("SET", "large", "v" * 500_000), ("EXEC",)])
    assert client.call("HOTKEYS", "STOP") == b"OK"
    (flat,) = client.call("HOTKEYS", "GET")
    report = dict(zip(flat[::2], flat[1::2], strict=True))
    assert report[b"by-cpu-time-us"][0] == b"hot", report
    assert report[b"by-net-bytes"][::2] == [b"large", b"hot"], report
    assert 500_000 < report[b"by-net-bytes"][1] < 600_000, report
    assert client.call("MEMORY", "PREFIXES", "COUNT", 1)[0][:2] == [b"", 2]


def test_slowlog_why_reports_lock_disk_and_sync_waits(start_server: StartServer):
    server = start_server("--slowlog-log-slower-than 0 --maxmemory 4mb", sync="always")
    client, other = server.connect(), server.connect()

    def waited(reason: str) -> int:
        entries = client.call("SLOWLOG", "WHY", -1)
        assert isinstance(entries, list), entries
        flat = next(entry for entry in entries if dict_of(entry)[f"{reason}-us"] > 0)
        entry = dict_of(flat)
        waits = sum(entry[f"{name}-us"] for name in ("working", "lock", "disk", "sync", "network"))
        assert abs(entry["total-us"] - waits) <= 5, entry
        return entry[f"{reason}-us"]

    client.pipeline([("SET", f"key:{number}", "v" * 10_000) for number in range(1000)])
    client.call("SLOWLOG", "RESET")
    client.pipeline([("GET", f"key:{number}") for number in range(100)])
    assert waited("disk") > 0
    client.call("SET", "key", "v")
    assert waited("sync") > 0
    slow = "redis.call('SET', KEYS[1], 1); for _ = 1, 3e6 do end"
    lock_us = 0
    while lock_us < 1000:
        client.call("SLOWLOG", "RESET")
        other.send(encode("EVAL", slow, 1, "key"))
        client.pipeline([("GET", "key")] * 100)
        other.read()
        with contextlib.suppress(StopIteration):
            lock_us = waited("lock")
    # SLOWLOG GET keeps the format of Redis.
    assert all(len(entry) == 6 for entry in client.call("SLOWLOG", "GET", 10))


def dict_of(flat: list) -> dict:
    """A map, as RESP2 sends it."""
    return {name.decode(): value for name, value in zip(flat[::2], flat[1::2], strict=True)}


@pytest.mark.long
def test_alerts_and_dashboard_use_existing_metrics(start_cluster):
    """Checks the files in `contrib` against the leader of a cluster that distributes its blob files."""
    cluster = start_cluster(size=4)

    def metrics() -> str | None:
        text = Http(cluster.leader().admin_port).request("GET", "/metrics").body.decode()
        return text if "larder_blob_files_unavailable" in text else None

    served = wait_until(metrics, "the leader has counted the blob files")
    files = [ROOT / "contrib" / name for name in ("alerts.yml", "grafana.json")]
    named = {name for file in files for name in re.findall(r"\blarder_\w+", file.read_text())}
    # This leader lacks these, so the manual must list them.
    served += " ".join(re.findall(r"larder_(?:certificate|standby)_\w+", (ROOT / "docs/metrics.md").read_text()))
    assert len(named) > 10 and not {name for name in named if name not in served}, named
