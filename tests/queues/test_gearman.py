"""The gearman protocol, with raw packets, Debian's `gearman` and `gearadmin`, and pygearman."""

import contextlib
import functools
import pathlib
import subprocess
import threading
import time

import pytest

from tests.harness import Server, free_port, python_with, wait_until
from tests.harness.gearman import (
    ALL_YOURS,
    CAN_DO,
    CAN_DO_TIMEOUT,
    ECHO_REQ,
    ECHO_RES,
    ERROR,
    GET_STATUS,
    GET_STATUS_UNIQUE,
    GRAB_JOB,
    GRAB_JOB_ALL,
    GRAB_JOB_UNIQ,
    JOB_ASSIGN,
    JOB_ASSIGN_UNIQ,
    JOB_CREATED,
    NO_JOB,
    NOOP,
    OPTION_REQ,
    OPTION_RES,
    PRE_SLEEP,
    SET_CLIENT_ID,
    STATUS_RES,
    STATUS_RES_UNIQUE,
    SUBMIT_JOB,
    SUBMIT_JOB_BG,
    SUBMIT_JOB_EPOCH,
    SUBMIT_JOB_HIGH_BG,
    SUBMIT_JOB_LOW_BG,
    SUBMIT_JOB_SCHED,
    SUBMIT_REDUCE_JOB,
    SUBMIT_REDUCE_JOB_BACKGROUND,
    WORK_COMPLETE,
    WORK_DATA,
    WORK_EXCEPTION,
    WORK_FAIL,
    WORK_STATUS,
    WORK_WARNING,
    Gearman,
)

SLEEPERS = 5


class GearmanServer(Server):
    """A server with a gearman port."""

    def client(self):
        return Gearman(self.gearman_port)

    def worker(self, *functions):
        """Opens a connection and registers these functions."""
        worker = self.client()
        for function in functions:
            worker.send(CAN_DO, function)
        return worker


@pytest.fixture
def server(start_server):
    return start_server(kind=GearmanServer, gearman=True, http=True)


def test_a_client_receives_progress_and_the_result(server):
    client, worker = server.client(), server.worker("reverse")
    assert worker.request(GRAB_JOB) == (NO_JOB,)
    worker.send(PRE_SLEEP)
    handle = client.submit(SUBMIT_JOB, "reverse", "", "test")
    assert worker.read() == (NOOP,)
    assert worker.request(GRAB_JOB) == (JOB_ASSIGN, handle, b"reverse", b"test")
    worker.send(WORK_STATUS, handle, 1, 2)
    worker.send(WORK_DATA, handle, "half")
    worker.send(WORK_WARNING, handle, "slow")
    assert [client.read() for _ in range(3)] == [
        (WORK_STATUS, handle, b"1", b"2"),
        (WORK_DATA, handle, b"half"),
        (WORK_WARNING, handle, b"slow"),
    ]
    assert client.request(GET_STATUS, handle) == (STATUS_RES, handle, b"1", b"1", b"1", b"2")
    worker.send(WORK_COMPLETE, handle, b"tset")
    assert client.read() == (WORK_COMPLETE, handle, b"tset")
    assert client.request(GET_STATUS, handle) == (STATUS_RES, handle, b"0", b"0", b"0", b"0")
    assert worker.request(WORK_COMPLETE, handle, b"again")[:2] == (ERROR, b"JOB_NOT_FOUND")
    handle = client.submit(SUBMIT_JOB, "reverse", "", "bad")
    assert worker.request(GRAB_JOB)[:2] == (JOB_ASSIGN, handle)
    worker.send(WORK_FAIL, handle)
    assert client.read() == (WORK_FAIL, handle)
    for option, answers in ("plain", (WORK_FAIL,)), ("exceptions", (WORK_EXCEPTION, b"why")):
        if option == "exceptions":
            assert client.request(OPTION_REQ, option) == (OPTION_RES, b"exceptions")
        handle = client.submit(SUBMIT_JOB, "reverse", "", "bad")
        assert worker.request(GRAB_JOB)[:2] == (JOB_ASSIGN, handle)
        worker.send(WORK_EXCEPTION, handle, "why")
        assert client.read() == (answers[0], handle, *answers[1:])


def test_priority_applies_across_functions(server):
    client, worker = server.client(), server.worker("a", "b")
    for kind, function, data in [
        (SUBMIT_JOB_LOW_BG, "a", "low"),
        (SUBMIT_JOB_BG, "a", "normal"),
        (SUBMIT_JOB_HIGH_BG, "b", "high"),
        (SUBMIT_JOB_EPOCH, "b", "late"),
    ]:
        client.submit(kind, function, f"id-{data}", *([int(time.time()) - 5] if data == "late" else []), data)
    assert client.lines("prioritystatus") == ["a\t0\t1\t1\t1", "b\t1\t1\t0\t1"]
    got = [worker.request(kind) for kind in (GRAB_JOB_UNIQ, GRAB_JOB_ALL, GRAB_JOB_UNIQ, GRAB_JOB_UNIQ)]
    assert [one[4] for one in got] == [b"high", b"normal", b"late", b"low"]
    assert {one[0] for one in got} == {JOB_ASSIGN_UNIQ}
    assert [one[3] for one in got] == [b"id-high", b"id-normal", b"id-late", b"id-low"]
    assert client.lines("status") == ["a\t2\t2\t1", "b\t2\t2\t1"]
    for _, handle, *_ in got:
        worker.send(WORK_COMPLETE, handle, b"")
    assert worker.request(ECHO_REQ, b"a", b"b") == (ECHO_RES, b"a", b"b")
    assert client.lines("status") == ["a\t0\t0\t1", "b\t0\t0\t1"]


def test_equal_unique_ids_are_one_job(server):
    """All waiting clients get the result, even if the job existed before they submitted it."""
    background, one, other, worker = server.client(), server.client(), server.client(), server.worker("sum")
    handle = background.submit(SUBMIT_JOB_BG, "sum", "u", "1 2")
    assert [client.submit(SUBMIT_JOB, "sum", "u", "1 2") for client in (one, other)] == [handle] * 2
    assert one.request(GET_STATUS_UNIQUE, "u") == (STATUS_RES_UNIQUE, b"u", b"1", b"0", b"0", b"0", b"2")
    assert worker.request(GRAB_JOB_UNIQ) == (JOB_ASSIGN_UNIQ, handle, b"sum", b"u", b"1 2")
    assert other.submit(SUBMIT_JOB, "sum", "u", "1 2") == handle
    worker.send(WORK_COMPLETE, handle, "3")
    assert [one.read(), other.read(), other.read()] == [(WORK_COMPLETE, handle, b"3")] * 3
    # `-` stands for the data.
    handles = [background.submit(SUBMIT_JOB_BG, "sum", "-", data) for data in ("x", "x", "y")]
    assert handles[0] == handles[1] != handles[2], handles
    assert [worker.request(GRAB_JOB_UNIQ)[3:] for _ in range(2)] == [(b"-", b"x"), (b"-", b"y")]


def test_as_many_workers_wake_as_there_are_jobs(server):
    client, workers = server.client(), [server.worker("wake") for _ in range(SLEEPERS)]
    for worker in workers:
        worker.send(PRE_SLEEP)
        assert worker.request(ECHO_REQ, b"x") == (ECHO_RES, b"x")
    for data in ("one", "two"):
        client.submit(SUBMIT_JOB_BG, "wake", "", data)
    assert client.lines("status") == [f"wake\t2\t2\t{SLEEPERS}"]
    # A woken worker gets a job, even if another worker asks first.
    assert server.worker("wake").request(GRAB_JOB) == (NO_JOB,)
    assert [worker.read() for worker in workers[:2]] == [(NOOP,)] * 2
    assert [worker.request(GRAB_JOB)[3] for worker in workers[:2]] == [b"one", b"two"]
    assert [worker.request(ECHO_REQ, b"x") for worker in workers[2:]] == [(ECHO_RES, b"x")] * (SLEEPERS - 2)
    # A worker that wakes and goes away leaves its job to the next.
    client.submit(SUBMIT_JOB_BG, "wake", "", "three")
    assert workers[2].read() == (NOOP,)
    workers[2].close()
    assert workers[3].read() == (NOOP,)
    assert workers[3].request(GRAB_JOB)[3] == b"three"


def test_a_disconnect_releases_jobs(server):
    """A worker's jobs go to the next worker. A foreground job without a waiting client is removed."""
    client, worker, next_worker = server.client(), server.worker("leave"), server.worker("leave")
    handle = client.submit(SUBMIT_JOB, "leave", "", "x")
    assert worker.request(GRAB_JOB)[1] == handle
    next_worker.send(PRE_SLEEP)
    worker.close()
    assert next_worker.read() == (NOOP,)
    assert next_worker.request(GRAB_JOB)[1] == handle
    kept = client.submit(SUBMIT_JOB, "leave", "kept", "x")
    dropped = client.submit(SUBMIT_JOB, "leave", "", "x")
    observer = server.client()
    # Another producer adds the same job, and gets its id.
    job = server.call("ADDJOB", "leave", "x", 0, "KEY", "kept")
    assert job.split(b"-")[1] in kept, (job, kept)
    client.close()
    wait_until(lambda: observer.request(GET_STATUS, dropped)[2] == b"0", "the job is removed")
    assert observer.request(GET_STATUS, kept)[2] == b"1"
    next_worker.send(WORK_COMPLETE, handle, b"for nobody")
    assert next_worker.request(GRAB_JOB)[1] == kept
    slow = server.client()
    slow.send(CAN_DO_TIMEOUT, "slow", 200)
    handle = observer.submit(SUBMIT_JOB_BG, "slow", "", "x")
    assert slow.request(GRAB_JOB)[1] == handle
    next_worker.send(CAN_DO, "slow")
    next_worker.send(PRE_SLEEP)
    assert next_worker.read() == (NOOP,)
    assert next_worker.request(GRAB_JOB)[1] == handle


def test_a_job_timeout_is_at_least_one_second(server):
    client, slow, worker = server.client(), server.client(), server.worker("short")
    slow.send(CAN_DO_TIMEOUT, "short", 30)
    handle = client.submit(SUBMIT_JOB_BG, "short", "", "x")
    server.call("ADDJOB", "marker", "x", 0, "DELAY", 0.9)
    assert slow.request(GRAB_JOB)[1] == handle
    worker.send(PRE_SLEEP)
    assert worker.read() == (NOOP,)
    assert server.call("GETJOB", "NOHANG", "FROM", "marker"), "the marker is due before the job times out"


def test_a_worker_that_timed_out_cannot_report_on_the_job(server):
    client, slow, worker = server.client(), server.client(), server.worker("late")
    slow.send(CAN_DO_TIMEOUT, "late", 1)
    handle = client.submit(SUBMIT_JOB, "late", "", "x")
    assert slow.request(GRAB_JOB)[1] == handle
    worker.send(PRE_SLEEP)
    assert worker.read() == (NOOP,)
    assert worker.request(GRAB_JOB)[1] == handle
    for kind in (WORK_DATA, WORK_WARNING, WORK_COMPLETE, WORK_EXCEPTION):
        assert slow.request(kind, handle, "late")[:2] == (ERROR, b"JOB_NOT_FOUND")
    assert slow.request(WORK_STATUS, handle, 1, 2)[:2] == (ERROR, b"JOB_NOT_FOUND")
    assert slow.request(WORK_FAIL, handle)[:2] == (ERROR, b"JOB_NOT_FOUND")
    worker.send(WORK_DATA, handle, "part")
    worker.send(WORK_COMPLETE, handle, "end")
    assert [client.read() for _ in range(2)] == [(WORK_DATA, handle, b"part"), (WORK_COMPLETE, handle, b"end")]


def test_clients_are_refused_if_the_default_user_needs_a_password(server):
    server.call("CONFIG", "SET", "requirepass", "secret")
    client = server.client()
    assert client.request(CAN_DO, "f")[:2] == (ERROR, b"NOAUTH")
    assert client.file.read() == b""
    client = server.client()
    assert client.line("workers").startswith("ERR NOAUTH"), "a line is refused"
    assert client.file.read() == b""


def test_worker_names_and_functions_are_limited(server):
    worker = server.worker(*(f"f{number}" for number in range(1000)))
    assert worker.request(CAN_DO, "one-more")[:2] == (ERROR, b"INVALID_ARGUMENTS")
    worker.send(CAN_DO, "f0")
    assert worker.request(CAN_DO, "f" * 513)[:2] == (ERROR, b"INVALID_ARGUMENTS")
    assert worker.request(SET_CLIENT_ID, "n" * 1025)[:2] == (ERROR, b"INVALID_ARGUMENTS")
    assert worker.request(ECHO_REQ, b"x") == (ECHO_RES, b"x")


def test_other_protocols_share_the_jobs(server):
    client, worker, http = server.client(), server.worker("shared"), server.http()
    handle = client.submit(SUBMIT_JOB, "shared", "", "over HTTP")
    job = http.request("POST", "/v1/queues/shared/take").json()
    assert job["body"] == "over HTTP"
    assert http.request("POST", f"/v1/jobs/{job['id']}/ack", b"answer").status == 204
    assert client.read() == (WORK_COMPLETE, handle, b"answer")
    handle = client.submit(SUBMIT_JOB, "shared", "", "deleted")
    resp = server.connect()
    assert resp.call("QPURGE", "shared") == 1
    assert client.read() == (WORK_FAIL, handle)
    job = resp.call("ADDJOB", "shared", "from RESP", 0, "RESULT", 60)
    kind, handle, _, data = worker.request(GRAB_JOB)
    assert (kind, data) == (JOB_ASSIGN, b"from RESP")
    worker.send(WORK_COMPLETE, handle, "done")
    assert resp.call("AWAITJOB", job, "TIMEOUT", 10000) == [b"done", b"done"]
    # A queue whose name does not fit into a handle.
    name = "long" * 30
    handle = client.submit(SUBMIT_JOB_BG, name, "", "x")
    assert client.request(GET_STATUS, handle)[2] == b"1"
    worker.send(CAN_DO, name)
    assert worker.request(GRAB_JOB)[1] == handle


def test_invalid_requests_get_errors(server):
    client = server.client()
    for kind in (SUBMIT_JOB_SCHED, SUBMIT_REDUCE_JOB, SUBMIT_REDUCE_JOB_BACKGROUND, JOB_CREATED):
        assert client.request(kind, "f", "u", "r", "x") == (ERROR, b"INVALID_COMMAND", b"Command not expected")
    assert client.request(OPTION_REQ, "bogus")[:2] == (ERROR, b"UNKNOWN_OPTION")
    assert client.request(SUBMIT_JOB, "f")[:2] == (ERROR, b"INVALID_ARGUMENTS")
    assert client.request(GET_STATUS, "H:lap:1") == (STATUS_RES, b"H:lap:1", b"0", b"0", b"0", b"0")
    assert client.request(WORK_COMPLETE, "H:lap:1", "x")[:2] == (ERROR, b"JOB_NOT_FOUND")
    server.call("SET", "text", "x")
    assert client.request(SUBMIT_JOB_BG, "text", "", "x")[:2] == (ERROR, b"SERVER_ERROR")
    client.send(ALL_YOURS)
    assert client.line("nonsense") == "ERR UNKNOWN_COMMAND Unknown+server+commandnonsense"
    assert client.request(99)[:2] == (ERROR, b"INVALID_PACKET")
    assert client.file.read() == b""


@pytest.mark.long
def test_admin_commands_and_gearadmin_work(server):
    client, worker = server.client(), server.worker("admin")
    worker.send(SET_CLIENT_ID, "w1")
    assert worker.request(ECHO_REQ, b"x") == (ECHO_RES, b"x")
    assert client.line("maxqueue admin 2") == "OK"
    handles = [client.submit(SUBMIT_JOB_BG, "admin", f"u{number}", "x") for number in range(2)]
    assert client.request(SUBMIT_JOB_BG, "admin", "u2", "x")[:2] == (ERROR, b"JOB_QUEUE_FULL")
    assert client.lines("show jobs") == [f"{handle.decode()}\t0\t0\t1" for handle in handles]
    assert client.lines("show unique jobs") == ["u0", "u1"]
    assert [client.line(f"cancel job {handles[0].decode()}") for _ in range(2)] == ["OK", "ERR UNKNOWN_JOB"]
    assert any(line.endswith("127.0.0.1 w1 : admin") for line in client.lines("workers")), "the worker is shown"
    admin = ["gearadmin", "-h", "127.0.0.1", "-p", str(server.gearman_port)]
    shown = [
        subprocess.run([*admin, what], capture_output=True, text=True, check=True).stdout
        for what in ("--status", "--show-jobs")
    ]
    assert shown[0] == "admin\t1\t0\t1\n.\n"
    assert handles[1].decode() in shown[1], shown[1]


@pytest.mark.long
def test_the_gearman_program_works_as_worker_and_client(server):
    program = ["gearman", "-h", "127.0.0.1", "-p", str(server.gearman_port), "-f", "shout"]
    worker = subprocess.Popen([*program, "-w", "-c", "4", "--", "tr", "a-z", "A-Z"])
    try:
        for options in ([], ["-I"], ["-L"]):
            answer = subprocess.run([*program, *options], input=b"hello", capture_output=True, timeout=60, check=True)
            assert answer.stdout == b"HELLO"
        subprocess.run([*program, "-b"], input=b"nobody waits", timeout=60, check=True)
        assert worker.wait(60) == 0
    finally:
        worker.kill()
    # Results are kept for a second.
    wait_until(lambda: server.call("EXISTS", "shout") == 0, "nothing is left")


@pytest.mark.long
def test_pygearman_works(server):
    """Only its worker and admin client: its normal client gets no results from gearmand either."""
    program = [
        python_with("pygearman==0.2.6"),
        str(pathlib.Path(__file__).with_name("pygearman_program.py")),
        str(server.gearman_port),
    ]
    worker = subprocess.Popen(program)
    client = server.client()
    handle = client.submit(SUBMIT_JOB, "reverse", "", "olleh")
    assert [client.read() for _ in range(2)] == [(WORK_STATUS, handle, b"1", b"2"), (WORK_COMPLETE, handle, b"hello")]
    assert worker.wait(60) == 0


@pytest.mark.crash
def test_acknowledged_jobs_survive_a_kill(server):
    client = server.client()
    handles = [client.submit(SUBMIT_JOB_BG, "kept", f"u{number}", "x") for number in range(20)]
    worker = server.worker("kept")
    worker.send(WORK_COMPLETE, worker.request(GRAB_JOB)[1], b"")
    assert worker.request(ECHO_REQ, b"x") == (ECHO_RES, b"x")
    server.kill()
    server.start()
    worker = server.worker("kept")
    assert [worker.request(GRAB_JOB_UNIQ)[1] for _ in handles[1:]] == handles[1:]
    assert worker.request(GRAB_JOB) == (NO_JOB,)


def test_foreground_jobs_survive_a_shutdown(server):
    """Their clients have not abandoned them: the server closed the connections."""
    client = server.client()
    handle = client.submit(SUBMIT_JOB, "waits", "", "x")
    assert server.stop() == 0
    server.start()
    assert server.worker("waits").request(GRAB_JOB)[1] == handle


@pytest.mark.long
@pytest.mark.crash
@pytest.mark.elections
def test_every_member_of_a_cluster_serves_gearman(cluster):
    """Clients and workers use all members, before and after the leader is killed."""
    ports = {node: free_port() for node in cluster.nodes}
    for node, port in ports.items():
        assert node.call("CONFIG", "SET", "gearman-port", port) == b"OK"
    is_over = threading.Event()

    def serve(port):
        while not is_over.wait(0.1):
            # The connection breaks when the leader changes.
            with contextlib.suppress(OSError, AssertionError):
                worker = Gearman(port)
                worker.send(CAN_DO, "echo")
                while True:
                    worker.send(PRE_SLEEP)
                    assert worker.read() == (NOOP,)
                    job = worker.request(GRAB_JOB)
                    if job[0] == JOB_ASSIGN:
                        worker.send(WORK_COMPLETE, job[1], job[3])

    def echoes(port):
        client = Gearman(port)
        client.socket.settimeout(10)
        handle = client.submit(SUBMIT_JOB, "echo", "", "hello")
        return client.read() == (WORK_COMPLETE, handle, b"hello")

    def check_running_nodes():
        for node in cluster.running():
            wait_until(functools.partial(echoes, ports[node]), f"node {node.number} echoes", ignore=OSError)

    # They end when the fixture stops the cluster.
    for port in ports.values():
        threading.Thread(target=serve, args=(port,), daemon=True).start()
    try:
        check_running_nodes()
        cluster.leader().kill()
        check_running_nodes()
    finally:
        is_over.set()


def test_a_job_that_cannot_be_canceled_is_not_called_unknown(start_server):
    server = start_server(gearman=True)
    with contextlib.closing(Gearman(server.gearman_port)) as client:
        handle = client.submit(SUBMIT_JOB_BG, "f", "", "x").decode()
        assert server.call("REPLICAOF", "127.0.0.1", free_port(), "REPLACE") == b"OK"
        assert client.line(f"cancel job {handle}").startswith("ERR SERVER_ERROR READONLY")
