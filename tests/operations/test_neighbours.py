"""One user cannot stop another, or exhaust the memory of the process. `tests.measure.neighbours` runs larger loads."""

import contextlib
import hashlib
import os
import resource

import pytest
from pika.exceptions import AMQPError

from tests.harness import Background, Closed, Connection, Refused, encode, tenants, wait_until
from tests.harness.broker import open_channel
from tests.harness.confined import HAS_NAMESPACES, Confined, memory_parts
from tests.harness.health import wait_for_finding
from tests.harness.s3_requests import error_of
from tests.harness.s3_server import s3_client
from tests.harness.tenants import CAP_BYTES, LOADS, SECRET, modest_requests, shared_server

pytestmark = pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")

TOO_MANY = Refused("ERR max number of clients reached")
# A debug build routes too slowly.
SLOW = [tenants.routing_keys]


@pytest.fixture
def server():
    with shared_server() as [one]:
        yield one


@pytest.mark.long
@pytest.mark.parametrize("load", [pytest.param(one, marks=[pytest.mark.slow] * (one in SLOW)) for one in LOADS])
def test_another_user_is_served(load):
    with (
        shared_server(is_follower=load is tenants.unread_through_follower, forwards=True) as servers,
        contextlib.ExitStack() as held,
    ):
        request = modest_requests(servers[-1])
        greedy = Background(load, servers[-1], 1, held)
        wait_until(lambda: request() or greedy.done(), "the load has been sent", timeout=300)
        request()
        assert max(one.peak_bytes() for one in servers) < CAP_BYTES


@pytest.mark.long
@pytest.mark.serial
def test_the_parts_add_up_to_the_memory_of_the_process(server):
    with contextlib.ExitStack() as held:
        client = held.enter_context(server.connect("greedy"))
        client.pipeline([("SET", number, b"v" * 1000) for number in range(30_000)])
        client.pipeline([("SCRIPT", "LOAD", f"return {number} --{'x' * 10_000}") for number in range(2000)])
        channel = held.enter_context(open_channel(server, login=f"greedy:{SECRET}"))
        for number in range(500):
            channel.exchange_bind("amq.fanout", "amq.headers", str(number), arguments={"v": "v" * 10_000})
        client.send(b"*2\r\n$4\r\nECHO\r\n$40000000\r\n" + bytes(39_999_999))

        def add_up():
            known = sum(part["used"] for name, part in memory_parts(server).items() if name != "other")
            return 0.85 < known / server.rss_bytes("RssAnon") < 1.15

        wait_until(add_up, "the parts add up")
        parts = memory_parts(server)
        for name, megabytes in {"data": 30, "clients": 40, "scripts": 15, "topology": 5}.items():
            assert megabytes <= parts[name]["used"] / 1e6 < 1.5 * megabytes, parts
        metrics = server.http_as("default", "admin").request("GET", "/metrics").body.decode()
        assert f'larder_memory_part_bytes{{part="scripts"}} {parts["scripts"]["used"]}' in metrics
        assert wait_for_finding(server, "memory-refused")["detail"] == "the script cache is full"
    assert server.call("SCRIPT", "FLUSH") == b"OK"
    wait_until(
        lambda: sum(memory_parts(server)[name]["used"] for name in ("clients", "scripts")) < 1 << 20, "it is freed"
    )


def test_a_lower_limit_evicts_clients_except_with_no_evict(server):
    with server.connect() as exempt, server.connect() as other:
        assert exempt.call("CLIENT", "NO-EVICT", "ON") == b"OK"
        assert [one.call("CLIENT", "SETNAME", "n" * 1_000_000) for one in (exempt, other)] == [b"OK"] * 2
        assert server.call("CONFIG", "SET", "maxmemory-clients", "1%") == b"OK"
        assert exempt.call("PING") == b"PONG"
        with pytest.raises(Closed):
            other.call("PING")
        assert server.info("stats")["evicted_clients"] == "1"


@pytest.mark.long
@pytest.mark.serial
def test_many_idle_connections_keep_small_buffers(server):
    value, before = bytes(30_000), server.rss_bytes("RssAnon")
    with contextlib.ExitStack() as held:
        for _ in range(900):
            client = held.enter_context(server.connect("greedy"))
            assert [client.call("SET", "key", value), client.call("GET", "key")] == [b"OK", value]
        wait_until(lambda: server.rss_bytes("RssAnon") - before < 900 * 65_000, "the buffers are freed", timeout=20)


@pytest.mark.long
@pytest.mark.serial
def test_connections_are_refused_before_they_exhaust_the_memory(start_server):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    server = start_server(kind=Confined, group_bytes=64 << 20)
    with contextlib.ExitStack() as held:
        clients = []
        with contextlib.suppress(Closed):
            while (client := held.enter_context(Connection(server.port))).call("PING") == b"PONG":
                clients.append(client)
        assert len(clients) >= 900 and clients[0].call("PING") == b"PONG"
        assert server.peak_bytes() < server.group_bytes


@pytest.mark.long
@pytest.mark.serial
def test_deleted_values_return_their_memory_between_others(server):
    with server.connect() as client:
        for key in range(500):
            client.call("SET", key, os.urandom(100_000))
        before = server.rss_bytes("RssAnon")
        assert client.call("DEL", *(key for key in range(500) if key % 5)) == 400
        wait_until(lambda: server.rss_bytes("RssAnon") < before - 30_000_000, "the memory is returned", timeout=20)


def test_no_element_is_lost_because_its_reply_is_too_large(server):
    with server.connect() as client:
        client.pipeline([("RPUSH", "list", tenants.VALUE)] * 30 + [("SET", "value", tenants.VALUE * 20)])
        assert client.call("CONFIG", "SET", "maxmemory-clients", "1mb") == b"OK"
        reply = client.pipeline([("MULTI",), ("LRANGE", "list", 0, -1), ("DEL", "list"), ("EXEC",)])[-1]
        assert str(reply).startswith("EXECABORT Transaction discarded because of: OOM the request")
        assert client.call("LPOP", "list", 30) == [tenants.VALUE] * 30
    assert server.http_as("modest").request("GET", "/v1/get/value").json() == {"result": tenants.VALUE.decode() * 20}


@pytest.mark.long
def test_a_follower_delivers_replies_above_its_limit():
    with shared_server(is_follower=True, forwards=True) as [leader, follower], follower.connect("modest") as client:
        assert leader.call("RPUSH", "list", *[tenants.VALUE] * 120) == 120
        assert follower.call("CONFIG", "SET", "maxmemory-clients", "1mb") == b"OK"
        client.send(b"LPOP list 120\r\n")
        wait_until(
            lambda: memory_parts(follower)["clients"]["used"] > 2 << 20, "the reply waits on the follower", timeout=20
        )
        assert client.read() == [tenants.VALUE] * 120


def test_a_large_script_is_compiled_without_locks_and_a_refused_one_never_runs(server):
    padding = " " * 20_000
    with server.connect() as slow, server.connect() as waiting, server.connect() as other:
        assert other.call("CONFIG", "SET", "busy-reply-threshold", 0) == b"OK"
        endless = other.call("SCRIPT", "LOAD", "redis.log(redis.LOG_WARNING, 'looping') while true do end")
        slow.send(encode("EVALSHA", endless, 1, "key"))
        wait_until(lambda: "looping" in server.log(), "the script has locked its key")
        waiting.send(encode("EVAL", "return 'refused'" + padding, 1, "key"))
        name = hashlib.sha1(f"return 'refused'{padding}".encode()).hexdigest()
        wait_until(lambda: other.call("SCRIPT", "EXISTS", name) == [1], "it is compiled", timeout=20)
        assert "Error compiling" in str(other.call("EVAL", "return )" + padding, 0))
        assert other.call("CONFIG", "SET", "busy-reply-threshold", 1) == b"OK"
        assert str(waiting.read()).startswith("BUSY")
        assert other.call("SCRIPT", "KILL") == b"OK" and "killed" in str(slow.read())
        assert waiting.pipeline([("MULTI",), ("EVAL", "return 'queued'", 0), ("EXEC",)])[-1] == [b"queued"]


def test_the_reply_of_a_blocked_client_does_not_count_for_the_writer(server):
    assert server.call("CONFIG", "SET", "client-output-buffer-limit", "normal 50000 0 0") == b"OK"
    with server.connect("greedy") as reader, server.connect("modest") as writer:
        reader.send(b"XREAD BLOCK 0 STREAMS stream $\r\n")
        wait_until(lambda: server.info("clients")["blocked_clients"] == "1", "the reader is blocked")
        assert writer.call("XADD", "stream", "1-1", "field", tenants.VALUE) == b"1-1"


@pytest.mark.long
@pytest.mark.serial
def test_a_script_keeps_its_writes_to_values_that_spill_again(server):
    with server.connect() as client:
        assert client.call("CONFIG", "SET", "maxmemory", "4mb") == b"OK"
        for key in range(1500):
            client.call("SET", key, b"v" * 200_000)
        script = """for key = 0, 1499 do
            if key % 50 == 0 then redis.call('APPEND', key, '!') else redis.call('GETRANGE', key, 0, 0) end
        end"""
        assert client.call("EVAL", script, 0) is None
        ends = client.pipeline([("GETRANGE", key, -1, -1) for key in range(0, 1500, 25)])
        assert ends == [b"!", b"v"] * 30
    assert server.peak_bytes() < CAP_BYTES


def test_users_share_the_connections_and_an_administrator_has_its_own(server):
    with contextlib.ExitStack() as held:
        assert server.call("CONFIG", "SET", "maxclients", 12) == b"OK"

        def connect_all(user):
            clients = []
            while (
                reply := (client := held.enter_context(Connection(server.port))).call("AUTH", user, SECRET)
            ) == b"OK":
                clients.append(client)
            assert reply == TOO_MANY
            return clients

        greedy = []
        wait_until(lambda: greedy.extend(connect_all("greedy")) or len(greedy) == 12, "all slots are taken")
        assert Connection(server.port).pipeline([("AUTH", "default", "wrong")]) == [TOO_MANY]
        assert server.info("stats")["acl_access_denied_auth"] == "1"
        assert server.http_as("greedy").request("PUT", "/v1/kv/key", "v").status == 503
        assert error_of(s3_client(server.s3_port, "greedy", SECRET).list_buckets) == "ServiceUnavailable"
        with pytest.raises(AMQPError, match="max number"), open_channel(server, login=f"greedy:{SECRET}"):
            pass

        assert server.http_as("default").request("GET", "/v1/kv/key").status == 404
        assert Connection(server.port).call("HELLO", 2, "AUTH", "default", SECRET)[0] == b"server"
        assert [client.call("PING") for client in greedy] == [b"PONG"] * 12

        assert len(connect_all("modest")) == 4
