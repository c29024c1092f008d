"""Clients that send a whole pipeline before they read a reply, as redis-py and Jedis do."""

import socket

import pytest
import redis

from tests.harness import encode
from tests.harness.cluster import needs_stable_leader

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


def test_a_single_node_answers_all_commands_in_order(server):
    check_pipeline(server)


@needs_stable_leader
def test_a_follower_answers_all_commands_in_order(cluster):
    check_pipeline(cluster.follower())


@pytest.mark.parametrize("flags", ["--client-query-buffer-limit 1mb", "--requirepass unknown"])
def test_a_client_beyond_the_limit_or_without_a_login_must_read_first(start_server, flags):
    server = start_server(flags)
    commands = encode("ECHO", "x" * 20) * 25_000
    with socket.create_connection((server.host, server.port), timeout=2) as client, pytest.raises(TimeoutError):
        for _ in range(FLOOD_BYTES // len(commands)):
            client.sendall(commands)
