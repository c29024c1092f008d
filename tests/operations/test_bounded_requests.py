"""Requests of ordinary size end, and take a bounded amount of memory."""

import pytest

from tests.harness import wait_until


@pytest.mark.long
@pytest.mark.serial
def test_too_many_commands_are_refused_before_they_take_memory(start_server):
    server, body = start_server(http=True), b"[" + b'["PING"],' * 2_000_000 + b'["PING"]]'
    before = server.rss_bytes("VmHWM")
    response = server.http().request("POST", "/v1/pipeline", body=body)
    assert response.status == 400 and b"at most" in response.body
    assert server.rss_bytes("VmHWM") - before < 5 * len(body)


def test_the_limit_of_a_buckets_settings_applies_to_their_sum(start_server):
    server, value = start_server(), "v" * 60_000
    assert server.call("BLOB", "CREATE", "files") and server.call("BLOB", "SET", "files", "a", value) == b"OK"
    assert "at most" in str(server.call("BLOB", "SET", "files", "b", value))
    assert server.call("BLOB", "SET", "files", "a", "", "b", value) == b"OK"


def test_a_command_ends_although_its_values_exceed_the_memory_limit(start_server):
    server, keys = start_server("--maxmemory 1"), [f"key-{number}" for number in range(3000)]
    with server.connect() as client:
        client.pipeline([("ZADD", key, 1, key * 50) for key in keys])
        wait_until(
            lambda: len(keys) // 2 <= int(server.info("everything")["spilled_values"]), "the values have spilled"
        )
        assert len(client.call("ZUNION", len(keys), *keys)) == len(keys)
