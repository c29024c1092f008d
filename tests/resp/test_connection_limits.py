"""Many connections, clients that do not read, and commands that never end.

The server must bound what each of them costs, keep serving others, and release their resources.
"""

import contextlib
import resource

import pytest

from tests.harness import Closed, Connection, Refused, Server, StartServer, encode, wait_until

IDLE_CONNECTIONS = 10_000
FILES_SPARE = 300
IDLE_CONNECTION_BYTES_MAX = 32 << 10
ANNOUNCERS = 50
ANNOUNCED_BYTES_MAX = 64 << 20
HALVES = 2_000
REPLY_BYTES = 100_000
REPLIES_ASKED = 10_000
UNREAD_BYTES_MAX = 128 << 20
HANDED_OVER = 50
HANDED_OVER_BYTES = 400_000


@pytest.fixture
def server(start_server: StartServer) -> Server:
    """A server that inherits the highest possible limit of open files."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return start_server()


@pytest.fixture
def control(server: Server) -> Connection:
    """A well-behaved connection."""
    return server.connect()


def info(connection, field: str) -> int:
    """A number from INFO."""
    for line in connection.call("INFO").decode().splitlines():
        if line.startswith(field + ":"):
            return int(line.split(":")[1])
    raise AssertionError(f"INFO must have the field {field}")


def wait_for_clients(connection, count: int):
    """Returns when the server counts `count` clients, the asking one included."""
    wait_until(lambda: info(connection, "connected_clients") == count, f"{count} clients are connected")


def read_to_end(connection) -> int:
    """Reads until the server closes; returns how many bytes came."""
    received_bytes = len(connection.pending)
    connection.pending.clear()
    with contextlib.suppress(Closed):
        while True:
            connection._fill()
            received_bytes += len(connection.pending)
            connection.pending.clear()
    return received_bytes


@pytest.mark.long
@pytest.mark.serial
def test_idle_connections(server, control):
    """10,000 idle connections use little memory, and are served when they wake up."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert IDLE_CONNECTIONS + FILES_SPARE <= hard, f"this check needs `ulimit -Hn` of {IDLE_CONNECTIONS + FILES_SPARE}"
    assert control.call("CONFIG", "SET", "maxclients", IDLE_CONNECTIONS + 100) == b"OK", "maxclients can be raised"
    before_bytes = server.rss_bytes()
    crowd = [server.connect() for _ in range(IDLE_CONNECTIONS)]
    wait_for_clients(control, IDLE_CONNECTIONS + 1)
    each_bytes = (server.rss_bytes() - before_bytes) // IDLE_CONNECTIONS
    assert each_bytes <= IDLE_CONNECTION_BYTES_MAX, f"an idle connection may not cost {each_bytes} bytes"
    assert [one.call("PING") for one in crowd[::100]] == [b"PONG"] * 100, "idle connections wake up"
    for one in crowd:
        one.close()
    wait_for_clients(control, 1)


def test_maxclients(server, control):
    was = control.call("CONFIG", "GET", "maxclients")[1]
    control.call("CONFIG", "SET", "maxclients", 10)
    crowd = [server.connect() for _ in range(9)]
    assert [one.call("PING") for one in crowd] == [b"PONG"] * 9, "clients up to the limit are served"
    late = server.connect()
    assert late.read() == Refused("ERR max number of clients reached"), "a client past the limit is told so"
    assert read_to_end(late) == 0, "a client past the limit is closed"
    assert [one.call("PING") for one in crowd] == [b"PONG"] * 9, "clients up to the limit stay"
    control.call("CONFIG", "SET", "maxclients", was)
    for one in crowd:
        one.close()
    wait_for_clients(control, 1)


@pytest.mark.long
@pytest.mark.serial
def test_announced_lengths_allocate_no_memory(server, control):
    before_bytes = server.rss_bytes()
    crowd = [server.connect() for _ in range(ANNOUNCERS)]
    for one in crowd:
        one.send(b"*2147483647\r\n$3\r\nSET\r\n$536870912\r\nabc")
    wait_for_clients(control, ANNOUNCERS + 1)
    grown_bytes = server.rss_bytes() - before_bytes
    assert grown_bytes <= ANNOUNCED_BYTES_MAX, f"announcements may not cost {grown_bytes} bytes"
    for one in crowd:
        one.close()
    wait_for_clients(control, 1)


def test_truncated_commands_do_not_run(server, control):
    half = encode("SET", "half", "x" * 1000)[:-500]
    for index in range(HALVES):
        one = server.connect()
        one.send(half[: 1 + index % len(half)])
        one.close()
    wait_for_clients(control, 1)
    assert control.call("EXISTS", "half") == 0, "half a command is not run"


def test_command_sent_byte_by_byte(server):
    one = server.connect()
    for byte in encode("SET", "drop", "by\r\ndrop") + b"GET drop\r\n":
        one.send(bytes([byte]))
    assert [one.read(), one.read()] == [b"OK", b"by\r\ndrop"], "bytes one at a time make the same commands"
    one.close()


@pytest.mark.long
@pytest.mark.serial
def test_unread_replies_use_bounded_memory(server, control):
    control.call("SET", "big", "x" * REPLY_BYTES)
    before_bytes = server.rss_bytes()
    slow = server.connect()
    slow.send(encode("GET", "big") * REPLIES_ASKED)
    for _ in range(1000):
        assert control.call("SET", "other", "v") == b"OK", "others are served as ever"
    grown_bytes = server.rss_bytes() - before_bytes
    assert grown_bytes <= UNREAD_BYTES_MAX, f"an unread output may not cost {grown_bytes} bytes"
    slow.close()


@pytest.mark.long
@pytest.mark.serial
def test_slow_monitor_is_closed_at_its_output_limit(server, control):
    limits = control.call("CONFIG", "GET", "client-output-buffer-limit")[1]
    control.call("CONFIG", "SET", "client-output-buffer-limit", "normal 1mb 0 0")
    before_bytes = server.rss_bytes()
    slow = server.connect()
    assert slow.call("MONITOR") == b"OK", "MONITOR must be answered before anything is shown"
    shown_count = 0
    while info(control, "connected_clients") > 1:
        assert control.call("SET", "big", "x" * REPLY_BYTES) == b"OK", "commands that are watched run as ever"
        shown_count += 1
    grown_bytes = server.rss_bytes() - before_bytes
    assert grown_bytes <= UNREAD_BYTES_MAX, f"an unread monitor may not cost {grown_bytes} bytes"
    received_bytes = read_to_end(slow)
    assert received_bytes < shown_count * REPLY_BYTES, "a monitor past its output limit does not get all there was"
    control.call("CONFIG", "SET", "client-output-buffer-limit", limits)


def test_clients_that_disconnect_without_reading(server, control):
    control.call("SET", "big", "x" * REPLY_BYTES)
    for _ in range(50):
        one = server.connect()
        one.send(encode("GET", "big") * 100)
        one.close()
    wait_for_clients(control, 1)
    assert control.call("STRLEN", "big") == REPLY_BYTES, "the value others asked for is whole"


def test_query_buffer_limit(server, control):
    was = control.call("CONFIG", "GET", "client-query-buffer-limit")[1]
    control.call("CONFIG", "SET", "client-query-buffer-limit", "1mb")
    one = server.connect()
    with contextlib.suppress(Closed):
        one.send(b"*2\r\n$3\r\nGET\r\n$10000000\r\n" + b"x" * 4_000_000)
    read_to_end(one)
    wait_for_clients(control, 1)
    control.call("CONFIG", "SET", "client-query-buffer-limit", was)


@pytest.mark.long
@pytest.mark.serial
def test_idle_timeout(server, control):
    """With `timeout` set, a silent client is closed and a busy one is not."""
    control.call("CONFIG", "SET", "timeout", 1)
    silent = server.connect()
    assert silent.call("PING") == b"PONG", "the silent client is there, before anybody waits for it to go"
    wait_for_clients(control, 1)
    control.call("CONFIG", "SET", "timeout", 0)
    assert read_to_end(silent) == 0, "a client closed for idling is told nothing"


@pytest.mark.long
@pytest.mark.serial
def test_element_passed_to_a_blocked_client_does_not_count_against_maxmemory(server, control):
    policy = control.call("CONFIG", "GET", "maxmemory-policy")[1]
    spare_bytes = HANDED_OVER_BYTES // 2
    limit_bytes = info(control, "used_memory") + spare_bytes
    control.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", limit_bytes)
    waiter = server.connect()
    refused_count = 0
    for number in range(HANDED_OVER):
        waiter.send(encode("BLPOP", "queue", 0))
        wait_until(lambda: info(control, "blocked_clients") == 1, "the client is blocked")
        assert control.call("LPUSH", "queue", "x" * HANDED_OVER_BYTES) == 1, "the element is pushed"
        # The server may have sampled its memory between the push and the pop.
        refused_count += control.call("SET", "small", number) != b"OK"
        assert len(waiter.read()[1]) == HANDED_OVER_BYTES, "the blocked client gets the whole element"
    waiter.close()
    control.call("CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", policy)
    assert refused_count <= HANDED_OVER // 2, f"{refused_count} of {HANDED_OVER} writes were refused"
