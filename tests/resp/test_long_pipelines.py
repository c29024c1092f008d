"""Clients that send a whole pipeline before they read a reply, as redis-py and Jedis do."""

import re
import socket

import pytest
import redis

from tests.harness import encode, wait_until

# Far more than the system's buffers hold, in both directions.
VALUES = [b"%01000d" % number for number in range(50_000)]
FLOOD_BYTES = 256 << 20


def check_pipeline(server):
    with redis.Redis(port=server.port, socket_timeout=30, retry=None) as client:
        client.set("last", "first")
        pipeline = client.pipeline(transaction=False)
        for value in VALUES:
            pipeline.set("last", value, get=True)
        # This command reads ahead, too, while it waits.
        pipeline.blpop("missing", 0.01).get("last")
        assert pipeline.execute() == [b"first", *VALUES[:-1], None, VALUES[-1]]


@pytest.mark.long
def test_a_single_node_answers_all_commands_in_order(server):
    check_pipeline(server)


@pytest.mark.long
def test_a_follower_answers_all_commands_in_order(cluster):
    check_pipeline(cluster.follower())


def test_the_commands_that_wait_are_reported(server):
    with server.connect() as client:
        client.send(b"".join(encode("ECHO", value) for value in VALUES))
        wait_until(lambda: 30 << 20 < int(server.info()["client_recent_max_input_buffer"]), "they are received")
        assert 30 << 20 < int(server.info()["mem_clients_normal"])
        assert 30 << 20 < max(map(int, re.findall(rb"qbuf=(\d+)", server.call("CLIENT", "LIST"))))
        assert [client.read() for _ in VALUES] == VALUES
        wait_until(lambda: int(server.info()["mem_clients_normal"]) < 1 << 20, "the buffers are released")


def test_the_script_debugger_gets_what_arrived_while_its_output_waited(server):
    script = "for i = 1, 60000 do redis.debug(string.rep('x', 200)) end\nredis.breakpoint()\nlocal a = 1\nreturn 42"

    def received_bytes():
        return int(re.search(rb"tot-net-in=(\d+)", server.call("CLIENT", "LIST", "ID", client_id))[1])

    with server.connect() as client:
        client_id = client.call("CLIENT", "ID")
        assert client.call("SCRIPT", "DEBUG", "YES") == b"OK"
        client.call("EVAL", script, 0)
        client.send(encode("c"))
        client.socket.recv(1, socket.MSG_PEEK)
        before = received_bytes()
        client.send(encode("c"))
        wait_until(lambda: before < received_bytes(), "the server has received the second command")
        client.socket.settimeout(30)
        assert [client.read() for _ in range(3)][1:] == [[b"<endsession>"], 42]


@pytest.mark.long
@pytest.mark.parametrize("flags", ["--client-query-buffer-limit 1mb", "--requirepass unknown"])
def test_a_client_beyond_the_limit_or_without_a_login_must_read_first(start_server, flags):
    server = start_server(flags)
    commands = encode("ECHO", "x" * 20) * 25_000
    with socket.create_connection((server.host, server.port), timeout=2) as client, pytest.raises(TimeoutError):
        for _ in range(FLOOD_BYTES // len(commands)):
            client.sendall(commands)
