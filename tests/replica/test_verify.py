"""`larder verify` compares a Redis server with Larder."""

import contextlib
import subprocess

import pytest

from tests.harness import run_larder, wait_until
from tests.harness.health import CRITICAL, QUIET_DISK, doctor, wait_for_finding
from tests.harness.ports import free_port
from tests.harness.primary import Primary, follow, wait_for_state
from tests.harness.random_writes import RandomWrites
from tests.harness.redis8 import PROGRAMS

DIFFERS = 11


def verify(url, server):
    return run_larder("verify", url, "--port", server.port)


def test_every_kind_of_difference_is_listed(start_server, server):
    primary = start_server("--databases 20", kind=Primary, password="p@ss")
    both = "SET same 1; SET value 1; SET ttl 1; SADD set a b; XADD stream 1-1 f v; XGROUP CREATE stream group 0"
    theirs = "SET missing 1; SET type 1; SELECT 17; SET far 1"
    ours = (
        "SET value 2; EXPIRE ttl 1000; RPUSH type 1; XREADGROUP GROUP group me STREAMS stream >; SELECT 9; SET extra 1"
    )
    for side, commands in ((primary, theirs), (server, ours)):
        with side.connect() as connection:
            connection.pipeline([command.split() for command in f"{both}; {commands}".split("; ")])
    server.call("ADDJOB", "queue", "body", 0)
    server.call("FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('f', function() end)")
    url = f"redis://:p%40ss@127.0.0.1:{primary.port}"
    done = verify(url, server)
    *differences, summary = done.stdout.splitlines()
    assert sorted(differences) == [
        "database 0, key 'missing': missing in Larder",
        "database 0, key 'queue': exists only in Larder",
        "database 0, key 'stream': the values differ",
        "database 0, key 'ttl': the expiry times differ",
        "database 0, key 'type': the values differ",
        "database 0, key 'value': the values differ",
        "database 17: Larder has only databases 0 to 15",
        "database 9, key 'extra': exists only in Larder",
        "function library '#!lua name=lib': this code exists only in Larder",
    ]
    assert (done.returncode, summary.split(".")[0]) == (DIFFERS, "Keys compared: 7")
    assert (verify(f"{url}/1", server).returncode, verify(f"{url}/9", server).returncode) == (0, DIFFERS)


def test_writes_during_the_comparison_are_no_difference(start_server, server):
    primary = start_server(kind=Primary)
    follow(server, primary)
    with RandomWrites(primary, seed=1) as writes:
        writes.wait_for_rounds(20)
        done = verify(f"redis://127.0.0.1:{primary.port}", server)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("url", "status", "error"),
    [
        ("http://:secret@127.0.0.1:{port}", 2, "must have the form"),
        ("redis://:secret@127.0.0.1:{port}/x", 2, "must have the form"),
        ("redis://:secret@127.0.0.1:{port}", 1, "WRONGPASS"),
        ("redis://127.0.0.1:{port}", 1, "NOAUTH"),
        ("redis://127.0.0.1:{closed}", 1, "cannot connect to the source"),
    ],
)
def test_unusable_source_is_an_error_without_the_password(start_server, url, status, error):
    source = start_server(kind=Primary, password="other")
    done = verify(url.format(port=source.port, closed=free_port()), source)
    assert (done.returncode, done.stdout) == (status, "")
    assert error in done.stderr
    assert "secret" not in done.stderr


def fail_link(primary, replica):
    """Writes to a database that Larder does not have, and leaves the keys equal."""
    with primary.connect() as connection:
        connection.pipeline([("SELECT", 17), ("SET", "far", 1), ("DEL", "far")])
    wait_for_state(replica, "failed")


@contextlib.contextmanager
def incrementing(primary):
    """Changes the key `hot` all the time."""
    command = ["redis-benchmark", "-p", str(primary.port), "-c", "1", "-l", "-q", "INCR", "hot"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as writer:
        try:
            wait_until(lambda: 10 < int(primary.call("GET", "hot")))
            yield
        finally:
            writer.kill()


@pytest.mark.long
def test_failed_link_is_reported_by_verify_and_doctor(start_server):
    primary, server = start_server("--databases 20", kind=Primary), start_server(QUIET_DISK, http=True)
    primary.call("SET", "hot", 0)
    follow(server, primary)
    url = f"redis://127.0.0.1:{primary.port}"
    assert (verify(url, server).returncode, doctor(server).returncode) == (0, 0)
    fail_link(primary, server)
    done = verify(url, server)
    assert (done.returncode, "Differences: 0." in done.stdout) == (DIFFERS, True)
    assert "has stopped: the command SELECT '17'" in done.stdout
    diagnosis = doctor(server)
    assert (diagnosis.returncode, "CRITICAL replication-failed" in diagnosis.stdout) == (CRITICAL, True)
    with incrementing(primary):
        assert "key 'hot': the values differ" in verify(url, server).stdout
        server.call("REPLICAOF", "NO", "ONE")
        assert (verify(url, server).returncode, doctor(server).returncode) == (DIFFERS, 0)
    follow(server, primary, "REPLACE")
    primary.kill()
    wait_for_finding(server, "replication-interrupted", severity="warning")


@pytest.mark.long
def test_follower_reports_the_failed_link_of_its_leader(start_server, cluster):
    primary, leader, follower = start_server("--databases 20", kind=Primary), cluster.leader(), cluster.follower()
    follow(leader, primary)
    fail_link(primary, leader)
    wait_until(lambda: "replication-failed" in doctor(follower).stdout)
    done = verify(f"redis://127.0.0.1:{primary.port}", follower)
    assert (done.returncode, "has stopped" in done.stdout) == (DIFFERS, True), done.stdout + done.stderr


@pytest.mark.long
@pytest.mark.parametrize("program", PROGRAMS)
def test_source_that_lacks_slots_is_refused(start_server, server, program):
    primary = start_server("--cluster-enabled yes --cluster-port", free_port(), kind=Primary, program=program)
    assert primary.call("CLUSTER", "ADDSLOTS", *range(5461)) == b"OK"
    url = f"redis://127.0.0.1:{primary.port}"
    done = verify(url, server)
    assert (done.returncode, "only 5461 of 16384 slots" in done.stderr) == (1, True)
    server.call("REPLICAOF", primary.host, primary.port)
    assert "larder import --merge" in wait_for_state(server, "failed")["replicaof_error"]
    assert primary.sync_counts() == (0, 0)

    assert primary.call("CLUSTER", "ADDSLOTS", *range(5461, 16384)) == b"OK"
    wait_until(lambda: primary.call("SET", "key", 1) == b"OK", "the cluster is up")
    follow(server, primary)
    assert (verify(url, server).returncode, server.call("GET", "key")) == (0, b"1")
