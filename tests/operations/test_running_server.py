"""What an operator relies on while a server runs: it stops when told to, says what is in its way, and holds nobody up.

    memory      at the limit, what a command frees counts before the next one of the same pipeline is refused
    signals     SIGHUP does nothing; SIGTERM ends a server whose files cannot grow, and what was acknowledged stays
    file sizes  `ulimit -f` too low for the journal is told at the start
    users       ACL LOAD of very many users, and a writer beside it
    logs        a script cannot forge lines; colours can be turned off
    questions   which key is hot, what takes memory, and why a command was slow
    figures     the fields of INFO that job queues and Prometheus exporters read; the metrics that alerts and dashboard name

What this is not: a test of recovery (`crash_rounds.py`) or of mistaken command lines (`stumbles.py`).

Prints a line per check; exit status 1 if one fails.
"""

import contextlib
import os
import re
import resource
import shlex
import signal
import subprocess
import sys
import threading
import time

from resp import Closed, Connection, encode
from support import ROOT, Http, Server, attempt, free_port, parser, verdict

USERS_COUNT = 40_000
# A second on two idle processors; comparing each user with all others takes half a minute on busy ones.
LOAD_SECONDS_MAX = 10
# Of a second: a writer is answered within so much whatever else is done, even on a busy machine.
PAUSE_SECONDS_MAX = 1.0
STOP_SECONDS_MAX = 30


def freed_memory_counts_at_once(template: str):
    """DEL and SET in one pipeline at the limit."""
    with Server(template, flags="--maxmemory 8mb --maxmemory-policy noeviction") as server:
        server.start()
        client = Connection(server.port)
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


def a_closed_terminal_ends_nothing(template: str):
    """SIGHUP, as when the terminal is closed that the server was started from."""
    with Server(template) as server:
        server.start()
        server.process.send_signal(signal.SIGHUP)
        assert Connection(server.port).call("PING") == b"PONG"
        assert server.terminate() == 0


def a_server_that_cannot_write_stops_when_told_to(template: str):
    """A limit on the sizes of files refuses writes as a full copy-on-write file system does."""
    with Server(template) as server:
        server.start()
        client = Connection(server.port)
        assert client.call("SET", "kept", "v") == b"OK"
        resource.prlimit(server.process.pid, resource.RLIMIT_FSIZE, (4096, resource.RLIM_INFINITY))
        acknowledged = 0
        with contextlib.suppress(Closed):
            while client.call("SET", f"k{acknowledged}", "v" * 100) == b"OK" and acknowledged < 10_000:
                acknowledged += 1
        assert acknowledged < 10_000, "the limit is not felt"
        assert Connection(server.port).call("GET", "kept") == b"v", "reads go on"
        server.process.send_signal(signal.SIGTERM)
        assert server.process.wait(timeout=STOP_SECONDS_MAX) == 0
        server.process = None
        server.start()
        client = Connection(server.port)
        assert client.call("GET", "kept") == b"v"
        assert all(client.call("EXISTS", f"k{number}") == 1 for number in range(acknowledged))


def files_that_may_not_be_long_enough_are_told_of(template: str):
    """`ulimit -f 100`: the system would kill the server without a word."""
    with Server(template) as server:
        limited = server.template
        server.template = f"sh -c {shlex.quote(f'ulimit -f 100; exec {limited}')}"
        server.spawn()
        assert server.process.wait(timeout=STOP_SECONDS_MAX) == 8
        server.process = None
        log = server.log_path.read_text()
        assert "`ulimit -f` lets files have" in log and "--segment-bytes" in log, log


def loading_many_users_holds_nobody_up(template: str) -> str:
    """ACL LOAD, with somebody who writes all the while."""
    with Server(template) as server:
        path = server.home / "users.acl"
        path.touch()
        server.flags = f"--aclfile {path}"
        server.start()
        lines = (
            f"user tenant:{number} on nopass ~t{number}:* resetchannels -@all +@read +@write"
            for number in range(USERS_COUNT)
        )
        path.write_text("user default on nopass ~* &* +@all\n" + "\n".join(lines) + "\n")
        loaded = threading.Event()
        pauses = []

        def write():
            client = Connection(server.port)
            while not loaded.is_set():
                begun = time.monotonic()
                assert client.call("SET", "k", "v") == b"OK"
                pauses.append(time.monotonic() - begun)

        writer = threading.Thread(target=write)
        writer.start()
        client = Connection(server.port)
        begun = time.monotonic()
        reply = client.call("ACL", "LOAD")
        seconds = time.monotonic() - begun
        loaded.set()
        writer.join()
        assert reply == b"OK", reply
        assert len(client.call("ACL", "USERS")) == USERS_COUNT + 1
        assert seconds < LOAD_SECONDS_MAX
        assert max(pauses) < PAUSE_SECONDS_MAX
        return f"{seconds:.2f} s; a writer waited {max(pauses) * 1000:.0f} ms at most"


def a_script_cannot_forge_lines_of_the_log(template: str):
    """`redis.log` with line ends and what controls a terminal."""
    with Server(template) as server:
        server.start()
        forged = "done\n2026-01-01T00:00:00Z ERROR all is lost\r\x1b[2J"
        Connection(server.port).call("EVAL", "redis.log(redis.LOG_WARNING, ARGV[1])", 0, forged)
        lines = [line for line in server.log_path.read_bytes().split(b"\n") if b"all is lost" in line]
        assert len(lines) == 1 and b"WARN" in lines[0] and b"done\\n2026" in lines[0], lines
        assert not any(byte < 0x20 for byte in lines[0]), lines


def colours_are_for_terminals_that_want_them(template: str):
    """`NO_COLOR`, as https://no-color.org has it."""
    for value, is_coloured in (("", True), ("1", False)):
        with Server(template) as server:
            ours, theirs = os.openpty()
            words = shlex.split(
                server.template.format(dir=server.dir, port=server.port, sync="everysec", appendfsync="", flags="")
            )
            process = subprocess.Popen(words, stderr=theirs, env={**os.environ, "NO_COLOR": value, "TERM": "xterm"})
            os.close(theirs)
            said = b""
            while b"listening" not in said:
                said += os.read(ours, 4096)
            process.terminate()
            with contextlib.suppress(OSError):  # The end of a terminal.
                while os.read(ours, 4096):
                    pass
            os.close(ours)
            process.wait(timeout=STOP_SECONDS_MAX)
            assert (b"\x1b[" in said) == is_coloured, (value, said)


def figures_say_what_programs_look_for(template: str):
    """BullMQ and Sidekiq warn of a policy that may evict; exporters divide by what they find."""
    with Server(template) as server:
        server.start()
        client = Connection(server.port)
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


def the_hot_key_is_found_under_every_policy(template: str) -> str:
    """By `redis-cli --hotkeys`, which Redis allows only under LFU, and by HOTKEYS."""
    with Server(template) as server:
        server.start()
        client = Connection(server.port)
        found = []
        for policy in ("spill", "allkeys-lru", "allkeys-lfu", "noeviction"):
            client.call("CONFIG", "SET", "maxmemory-policy", policy)
            client.call("FLUSHALL")
            client.pipeline([("SET", f"cold:{number}", number) for number in range(1000)])
            share = 0
            # One command in a few milliseconds is sampled.
            while share < 20:
                client.pipeline([("GET", "hot")] * 100 + [("SET", "hot", "v" * 100)])
                share = client.call("OBJECT", "FREQ", "hot")
            told = subprocess.run(["redis-cli", "-p", str(server.port), "--hotkeys"], capture_output=True, text=True, check=True)
            first = next(line for line in told.stdout.splitlines() if line.startswith("hot key found"))
            assert '"hot"' in first, (policy, told.stdout)
            found.append(f"{policy} {first.split()[5]}")
        client.call("SET", "hot", "v" * 100_000)
        assert client.call("HOTKEYS", "START", "METRICS", 2, "CPU", "NET", "COUNT", 2) == b"OK"
        # It needs much more time than any other command in which the server loses its core.
        client.pipeline([("BITCOUNT", "hot")] * 5000 + [("GET", f"cold:{number}") for number in range(1000)])
        client.pipeline([("MULTI",), ("SET", "large", "v" * 500_000), ("EXEC",)])
        assert client.call("HOTKEYS", "STOP") == b"OK"
        (flat,) = client.call("HOTKEYS", "GET")
        report = dict(zip(flat[::2], flat[1::2], strict=True))
        assert report[b"by-cpu-time-us"][0] == b"hot", report
        assert report[b"by-net-bytes"][::2] == [b"large", b"hot"], report
        assert 500_000 < report[b"by-net-bytes"][1] < 600_000, report
        assert client.call("MEMORY", "PREFIXES", "COUNT", 1)[0][:2] == [b"", 2]
        return ", ".join(found)


def a_slow_command_says_what_it_waited_for(template: str) -> str:
    """A lock that a script holds, a value that is on disk, and a sync."""
    with Server(template, "always", flags="--slowlog-log-slower-than 0 --maxmemory 4mb") as server:
        server.start()
        client, other = Connection(server.port), Connection(server.port)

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
        disk_us = waited("disk")
        client.call("SET", "key", "v")
        sync_us = waited("sync")
        slow = "redis.call('SET', KEYS[1], 1); for _ = 1, 3e6 do end"
        lock_us = 0
        while lock_us < 1000:
            client.call("SLOWLOG", "RESET")
            other.send(encode("EVAL", slow, 1, "key"))
            client.pipeline([("GET", "key")] * 100)
            other.read()
            with contextlib.suppress(StopIteration):
                lock_us = waited("lock")
        # What other programs read has not changed.
        assert all(len(entry) == 6 for entry in client.call("SLOWLOG", "GET", 10))
        return f"lock {lock_us}, disk {disk_us}, sync {sync_us} microseconds"


def dict_of(flat: list) -> dict:
    """A map, as RESP2 sends it."""
    return {name.decode(): value for name, value in zip(flat[::2], flat[1::2], strict=True)}


def alerts_and_dashboard_name_metrics_that_exist(template: str):
    """What is in `contrib`, on the first member of a cluster."""
    admin = free_port()
    flags = f"--cluster-port {free_port()}"
    with Server(template.replace("--admin-port 0", f"--admin-port {admin}"), flags=flags) as server:
        server.start()
        served = Http(admin).ask("GET", "/metrics").body.decode()
        files = [ROOT / "contrib" / name for name in ("alerts.yml", "grafana.json")]
        named = {name for file in files for name in re.findall(r"\blarder_\w+", file.read_text())}
        assert len(named) > 10 and not {name for name in named if name not in served}, named


CHECKS = (
    freed_memory_counts_at_once,
    a_closed_terminal_ends_nothing,
    a_server_that_cannot_write_stops_when_told_to,
    files_that_may_not_be_long_enough_are_told_of,
    loading_many_users_holds_nobody_up,
    a_script_cannot_forge_lines_of_the_log,
    colours_are_for_terminals_that_want_them,
    figures_say_what_programs_look_for,
    the_hot_key_is_found_under_every_policy,
    a_slow_command_says_what_it_waited_for,
    alerts_and_dashboard_name_metrics_that_exist,
)


def main():
    chosen = parser(__doc__).parse_args()
    sys.exit(verdict([attempt(check, chosen.server_command) for check in CHECKS]))


if __name__ == "__main__":
    main()
