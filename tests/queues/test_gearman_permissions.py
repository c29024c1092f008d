"""gearman clients have the permissions of the user `default`."""

from contextlib import closing

import pytest

from tests.harness import gearman, wait_until
from tests.harness.gearman import Gearman


@pytest.fixture
def server(start_server):
    server = start_server(gearman=True)
    server.call("ACL", "SETUSER", "admin", "on", ">secret", "~*", "&*", "+@all")
    return server


def admin(server, *command):
    with server.connect("admin", "secret") as connection:
        return connection.call(*command)


def restrict(server, *patterns):
    assert admin(server, "ACL", "SETUSER", "default", "resetkeys", *patterns) == b"OK"


def test_listings_show_only_permitted_functions(server):
    with closing(Gearman(server.gearman_port)) as client:
        for function in (b"own", b"theirs"):
            client.request(gearman.SUBMIT_JOB_BG, function, function + b"-id", b"data")
            client.send(gearman.CAN_DO, function)
        assert len(client.lines("status")) == 2
        restrict(server, "~own*")
        for command in ("status", "prioritystatus", "workers", "show jobs", "show unique jobs"):
            answer = "\n".join(client.lines(command))
            assert "own" in answer, command
            assert "theirs" not in answer, command


def test_status_is_known_only_for_permitted_jobs(server):
    with closing(Gearman(server.gearman_port)) as client:
        client.request(gearman.SUBMIT_JOB_BG, b"own", b"own-id", b"data")
        handle = client.submit(gearman.SUBMIT_JOB_BG, b"theirs", b"their-id", b"data")
        client.send(gearman.CAN_DO, b"theirs")
        client.request(gearman.GRAB_JOB)
        client.send(gearman.WORK_STATUS, handle, b"3", b"7")
        assert client.request(gearman.GET_STATUS, handle)[2:] == (b"1", b"1", b"3", b"7")
        restrict(server, "~own*")
        assert client.request(gearman.GET_STATUS, handle)[2:] == (b"0",) * 4
        assert client.request(gearman.GET_STATUS_UNIQUE, b"their-id")[2:] == (b"0",) * 5
        assert client.request(gearman.GET_STATUS_UNIQUE, b"own-id")[2] == b"1"
        assert "NOPERM" in client.line(f"cancel job {handle.decode()}")


def test_a_refused_function_does_not_block_the_others(server):
    restrict(server, "~own*")
    with closing(Gearman(server.gearman_port)) as worker:
        worker.request(gearman.SUBMIT_JOB_BG, b"own", b"", b"data")
        worker.send(gearman.CAN_DO, b"theirs")
        worker.send(gearman.CAN_DO, b"own")
        assert worker.request(gearman.ECHO_REQ, b"")[0] == gearman.ERROR
        assert worker.read()[0] == gearman.ECHO_RES
        assert worker.request(gearman.GRAB_JOB)[0] == gearman.JOB_ASSIGN


def test_a_foreground_job_needs_read_permission(server):
    restrict(server, "%W~own")
    with closing(Gearman(server.gearman_port)) as client:
        assert client.request(gearman.SUBMIT_JOB, b"own", b"", b"data")[0] == gearman.ERROR
        assert admin(server, "QLEN", "own") == 0
        assert client.request(gearman.SUBMIT_JOB_BG, b"own", b"", b"data")[0] == gearman.JOB_CREATED


def test_a_worker_that_lost_its_permission_returns_its_job(server):
    with closing(Gearman(server.gearman_port)) as worker:
        worker.request(gearman.SUBMIT_JOB_BG, b"theirs", b"", b"data")
        worker.send(gearman.CAN_DO, b"theirs")
        assert worker.request(gearman.GRAB_JOB)[0] == gearman.JOB_ASSIGN
        restrict(server, "~own*")
    # Otherwise the job returns when its lease of 60 seconds ends.
    wait_until(lambda: admin(server, "QLEN", "theirs") == 1, "the job returns", timeout=20)


def test_an_invalid_length_does_not_remove_the_limit(server):
    with closing(Gearman(server.gearman_port)) as client:
        assert client.line("maxqueue own 1") == "OK"
        assert client.line("maxqueue own many").startswith("ERR INVALID_ARGUMENTS")
        kinds = [client.request(gearman.SUBMIT_JOB_BG, b"own", b"", b"data")[0] for _ in range(2)]
        assert kinds == [gearman.JOB_CREATED, gearman.ERROR]
