"""The log goes to a pipe or socket whose reader is absent, slow, or gone."""

import contextlib
import json
import os
import resource
import select
import shutil
import signal
import socket
import subprocess
import time

import pytest

from tests.harness import Background, Http, Server, encode, wait_until
from tests.harness.dev import DevServer, wait_for_end
from tests.harness.programs import run_program

SYNC_FAILED = 3
# Three times what the pipe and the server's queue hold.
LINE_COUNT = 3000
FLOOD = "for n = 1, ARGV[1] do redis.log(redis.LOG_WARNING, 'line ' .. n .. ' ' .. string.rep('x', 1000)) end"

# Once the file exists, a sync fails or overflows the stack. Or the wall clock fails, which makes Rust panic.
FAULTS = """
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int fails(const char *variable) {
    const char *file = getenv(variable);
    return file && access(file, F_OK) == 0 && (errno = EIO);
}

int fdatasync(int file) {
    if (fails("TEST_STACK_FAULT"))
        for (;;) *(volatile char *)alloca(256) = 0;
    return fails("TEST_SYNC_FAULT") ? -1 : syscall(SYS_fdatasync, file);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    return clock == CLOCK_REALTIME && fails("TEST_CLOCK_FAULT") ? -1 : syscall(SYS_clock_gettime, clock, time);
}
"""


class PipedServer(Server):
    """Its stdout and stderr are one pipe, which only `read` empties."""

    is_blocking = True

    def open_pipe(self):
        return os.pipe()

    def spawn(self):
        source, sink = self.open_pipe()
        os.set_blocking(sink, self.is_blocking)
        self.pipe, self.output = os.fdopen(source, "rb", buffering=0), b""
        self.process = subprocess.Popen(
            self.command(), stdin=subprocess.DEVNULL, stdout=sink, stderr=sink, env=os.environ | self.env
        )
        os.close(sink)

    def read(self):
        """Reads what has arrived, and returns all output so far."""
        while select.select([self.pipe], [], [], 0)[0] and (data := self.pipe.read(1 << 16)):
            self.output += data
        return self.output.decode()

    def read_slowly(self):
        """Reads to the end, too slowly to empty the queue before the server exits."""
        while data := self.pipe.read(4096):
            self.output += data
            time.sleep(0.02)

    def flood(self):
        assert self.call("EVAL", FLOOD, 0, LINE_COUNT) is None

    def fill(self):
        """Unlike `flood`, this leaves no room even for a short message."""
        assert self.call("EVAL", "for n = 1, 5000 do redis.log(redis.LOG_WARNING, 'x') end", 0) is None

    def dropped_count(self):
        return int(self.info("stats")["log_lines_dropped"])

    def close(self):
        self.pipe.close()
        super().close()


class NonBlockingServer(PipedServer):
    is_blocking = False


class SocketServer(PipedServer):
    """Its log goes to a socket, as under systemd."""

    def open_pipe(self):
        return [end.detach() for end in socket.socketpair()]


class PipedDevServer(PipedServer, DevServer):
    pass


def prepare_fault(directory, fault):
    """Returns the environment for a server, and the file that triggers the fault."""
    library, trigger = directory / "faults.so", directory / "trigger"
    run_program("cc", "-shared", "-fPIC", "-o", library, "-x", "c", "-", input=FAULTS)
    return {"LD_PRELOAD": str(library), f"TEST_{fault}_FAULT": str(trigger), "RUST_BACKTRACE": "0"}, trigger


@pytest.mark.parametrize("kind", [PipedServer, NonBlockingServer])
def test_a_server_with_an_unread_log_serves_and_counts_the_dropped_lines(start_server, kind):
    server = start_server("--log-format json", kind=kind, admin=True)
    assert server.dropped_count() == 0
    server.flood()
    assert (server.call("SET", "key", "value"), server.call("PING")) == (b"OK", b"PONG")
    assert 0 < server.dropped_count() < LINE_COUNT
    wait_until(lambda: "log lines were dropped" in server.read() and server.output.endswith(b"\n"), "the warning")
    events, count = [json.loads(line) for line in server.read().splitlines()], server.dropped_count()
    assert [event["count"] for event in events if "were dropped" in event["message"]] == [count]
    assert f"larder_log_lines_dropped_total {count}" in Http(server.admin_port).request("GET", "/metrics").body.decode()
    numbers = [int(event["message"].split()[-2]) for event in events if event["message"].endswith("xxx")]
    assert numbers == sorted(set(numbers)) and numbers[-1] == LINE_COUNT
    assert LINE_COUNT <= len(numbers) + count


def test_a_server_outlives_the_reader_of_its_log(start_server):
    server = start_server(kind=PipedServer)
    server.pipe.close()
    server.flood()
    wait_until(lambda: LINE_COUNT <= server.dropped_count(), "all lines are counted")
    assert server.stop() == 0


@pytest.mark.long
def test_sigterm_stops_a_server_with_an_unread_log(start_server):
    server = start_server(kind=PipedServer)
    server.flood()
    # The watchdog has time to mistake the log's thread for a failed one.
    time.sleep(4)
    assert server.stop() == 0


@pytest.mark.long
def test_larder_dev_reports_a_dead_node_without_waiting_for_the_reader(start_server):
    server = start_server(kind=PipedDevServer)
    server.fill()
    node = int(server.info("server")["process_id"])
    os.kill(node, signal.SIGKILL)
    wait_for_end(node)
    assert server.wait() != 0


@pytest.mark.long
def test_a_slow_reader_gets_the_last_lines_before_a_stop(start_server):
    server = start_server(kind=PipedServer)
    server.flood()
    reader = Background(server.read_slowly)
    assert server.stop() == 0
    reader.result()
    assert b"stopping on SIGTERM" in server.output


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("cc"), reason="there is no C compiler")
@pytest.mark.parametrize("reader", ["prompt", "slow", "absent"])
@pytest.mark.parametrize(
    ("fault", "status", "words"), [("SYNC", SYNC_FAILED, "larder: fatal: "), ("CLOCK", -signal.SIGABRT, "panicked at")]
)
def test_a_fatal_error_ends_the_process_and_reaches_a_reader(start_server, tmp_path, reader, fault, status, words):
    env, trigger = prepare_fault(tmp_path, fault)
    server = start_server(kind=PipedServer, sync="always", env=env)
    if reader != "prompt":
        server.flood()
    reading = None if reader == "absent" else Background(server.read_slowly)
    trigger.touch()
    with contextlib.suppress(OSError):
        # The write needs a sync, and the log line needs the time.
        server.call("SET", "key", "value")
        server.call("EVAL", FLOOD, 0, 1)
    assert server.wait() == status
    if reading:
        reading.result()
        assert words in server.output.decode()


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("cc"), reason="there is no C compiler")
@pytest.mark.parametrize("kind", [PipedServer, SocketServer])
@pytest.mark.parametrize("reader", ["prompt", "slow", "absent"])
@pytest.mark.parametrize(
    ("fault", "words"), [("STACK", "has overflowed its stack"), ("MEMORY", "memory allocation of")]
)
def test_a_failure_in_the_runtime_aborts_the_process_and_reaches_a_reader(
    start_server, tmp_path, kind, reader, fault, words
):
    env, trigger = prepare_fault(tmp_path, "STACK")
    server = start_server(kind=kind, sync="always", env=env)
    if reader != "prompt":
        server.fill()
    with server.connect() as client:
        assert client.call("SET", "key", "value") == b"OK"
        if fault == "STACK":
            trigger.touch()
            client.send(encode("DEL", "key"))
        else:
            resource.prlimit(server.pid, resource.RLIMIT_AS, (server.rss_bytes("VmSize") + (16 << 20),) * 2)
            client.send(encode("SETRANGE", "key", 256 << 20, "x"))
        reading = None if reader == "absent" else Background(server.read_slowly)
        assert server.wait() == -signal.SIGABRT
    if reading:
        reading.result()
        assert words in server.output.decode()
