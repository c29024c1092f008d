"""gearman connections during CLIENT PAUSE and while a slow script runs."""

from contextlib import closing

import pytest

from tests.harness import gearman, wait_until
from tests.harness.gearman import Gearman
from tests.harness.resp import encode


@pytest.fixture
def server(start_server):
    return start_server("--busy-reply-threshold", 10, gearman=True)


@pytest.fixture
def worker(server):
    with closing(Gearman(server.gearman_port)) as worker:
        worker.socket.settimeout(10)
        worker.submit(gearman.SUBMIT_JOB_BG, b"work", b"", b"data")
        worker.send(gearman.CAN_DO, b"work")
        yield worker


def client_ids(server):
    lines = server.call("CLIENT", "LIST").decode().splitlines()
    return [line.split()[0].removeprefix("id=") for line in lines if "lib-name=gearman" in line]


def test_a_worker_that_disconnects_during_a_pause_takes_no_job(server, worker):
    server.call("CLIENT", "PAUSE", 600_000, "WRITE")
    worker.send(gearman.GRAB_JOB)
    worker.close()
    wait_until(lambda: not client_ids(server), "the connection ends", timeout=10)
    server.call("CLIENT", "UNPAUSE")
    assert server.call("QLEN", "work") == 1


def test_client_kill_disconnects_a_worker_during_a_pause(server, worker):
    assert worker.request(gearman.GRAB_JOB)[0] == gearman.JOB_ASSIGN
    server.call("CLIENT", "PAUSE", 600_000, "WRITE")
    assert server.call("CLIENT", "KILL", "ID", *client_ids(server)) == 1
    assert worker.file.read(1) == b""
    server.call("CLIENT", "UNPAUSE")
    wait_until(lambda: server.call("QLEN", "work") == 1, "the job is requeued")


@pytest.mark.parametrize("completes", [False, True])
def test_status_and_results_wait_for_a_slow_script(server, worker, completes):
    handle = worker.request(gearman.GRAB_JOB)[1]
    with server.connect() as script, server.connect() as admin:
        script.send(encode("EVAL", "while true do end", 0))
        wait_until(lambda: "BUSY" in str(admin.call("PING")), "the script is slow")
        if completes:
            worker.send(gearman.WORK_COMPLETE, handle, b"result")
        worker.send(gearman.GET_STATUS, handle)
        # Another connection's round trips give the server time to read these packets.
        with closing(Gearman(server.gearman_port)) as other:
            for _ in range(20):
                other.request(gearman.ECHO_REQ, b"x")
        assert admin.call("SCRIPT", "KILL") == b"OK"
    is_known = b"0" if completes else b"1"
    assert worker.read()[:3] == (gearman.STATUS_RES, handle, is_known)
