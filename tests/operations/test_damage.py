"""A single node finds damaged values and pages, reports them, and loses nothing else."""

import pytest

from tests.harness import run_larder, wait_until
from tests.harness.damage import FINDABLE, content, damage, persistence, scrub, spill, wait_until_repaired
from tests.harness.faults import flip_bit
from tests.harness.health import findings, wait_for_finding

COUNT = 100


def start_cold(start_server):
    """Starts a server with strings and a paged hash, none of which is in memory."""
    server = start_server(FINDABLE, "--maxmemory 64mb", http=True)
    commands = [("SET", f"key:{number}", content(f"string:{number}", 8000)) for number in range(COUNT)]
    commands += [("HSET", "hash", number, content(f"field:{number}", 2000)) for number in range(COUNT)]
    with server.connect() as client:
        client.pipeline(commands)
    spill(server)
    server.restart()
    return server


@pytest.mark.parametrize(
    ("name", "key", "command"),
    [
        ("string:5", "key:5", ("SCRUB",)),
        ("field:5", "hash", ("SCRUB",)),
        ("field:5", "hash", ("HGET", "hash", 5)),
        ("field:5", "hash", ("EVAL", "return redis.pcall('HGETALL', 'hash')", 0)),
    ],
)
def test_damage_raises_a_finding_until_the_key_is_deleted(start_server, name, key, command):
    server = start_cold(start_server)
    assert damage(server.dir, [name])
    server.call(*command)
    assert "is damaged at" in wait_for_finding(server, "data-damaged")["detail"]
    assert persistence(server, "damaged_values") == 1
    assert f"key={key}" in server.log()
    assert server.call("GET", "key:6") == content("string:6", 8000)
    assert server.call("DEL", key) == 1
    wait_until_repaired(server)
    wait_until(lambda: "data-damaged" not in findings(server), "the finding clears")
    assert server.stop() == 0
    assert run_larder("check", "--data-dir", server.dir).returncode == 0


def test_the_scrub_rewrites_a_value_that_is_in_memory_and_a_checkpoint(start_server):
    server = start_server()
    server.call("SET", "key", content("string", 8000))
    assert server.call("SAVE") == b"OK"
    assert damage(server.dir, ["string"])
    flip_bit(server.dir / "checkpoints/0001.ckpt", 60)
    scrub(server)
    assert (persistence(server, "damage_found"), persistence(server, "damage_repaired")) == (2, 1)
    wait_until_repaired(server)
    server.restart(kill=True)
    assert server.call("GET", "key") == content("string", 8000)


def test_the_scrub_reads_blob_files(start_server):
    server = start_server(http=True)
    server.http().request("PUT", "/v1/blobs/box")
    assert server.http().request("PUT", "/v1/blobs/box/one", content("blob", 200_000)).status == 204
    flip_bit(wait_until(lambda: next(server.dir.glob("blobs/??/*"), None), "the file is in place"), 1000)
    scrub(server)
    assert len(list(server.dir.glob("blobs/bad/*"))) == 1


def test_after_a_salvage_a_damaged_string_is_gone(start_server):
    server = start_cold(start_server)
    # The replay needs the second value.
    assert server.call("APPEND", "key:6", "x") == 8001
    server.call("WAITAOF", 1, 0, 0)
    server.kill()
    assert damage(server.dir, ["string:5", "string:6"])
    assert run_larder("repair", "--salvage", "records", "--data-dir", server.dir).returncode == 0
    assert run_larder("check", "--data-dir", server.dir).returncode == 0
    for _ in range(2):
        server.start()
        assert server.call("MGET", "key:4", "key:5") == [content("string:4", 8000), None]
        assert server.call("STRLEN", "key:6") in (0, 8001)
        assert server.stop() == 0
    assert run_larder("check", "--data-dir", server.dir).returncode == 0
