"""The user that docs/hustdb.md creates for huststore's clients can use their APIs, and nothing else."""

import base64
import re
import shlex

import pytest

from tests.harness import ROOT, Http, free_port

LOGIN = "Basic " + base64.b64encode(b"huststore:huststore").decode()
PAGE = "offset=0&size=9"
STORE = f"""
    put?key=k&val=v get?key=k exist?key=k keys?file=0&{PAGE}&peer=0 del?key=k hset?tb=h&key=f&val=1 hget?tb=h&key=f
    hincrby?tb=h&key=f&val=1 hkeys?tb=h&{PAGE}&peer=0 stat?tb=h&peer=0 stat_all?peer=0 hdel?tb=h&key=f file_count?peer=0
"""
CACHE = "put?key=k&val=v get?key=k hset?tb=h&key=f&val=1 del?key=k"
QUEUES = """
    put?queue=q&item=x put?queue=q&item=y stat?queue=q get?queue=q&worker=worker1 worker?queue=q max?queue=q&num=9
    purge?queue=q&priori=0 pub?queue=t&item=x sub?queue=t&idx=1
"""


def documented_commands() -> list[list[str]]:
    """The command that creates the user, and the one that lets it use the binlog."""
    return list(
        map(shlex.split, re.findall(r"(?m)^\$ redis-cli (ACL SETUSER .*)", (ROOT / "docs/hustdb.md").read_text()))
    )


@pytest.fixture
def server(start_server):
    server = start_server("--hustcache-maxmemory 1mb", ports=["hustdb", "hustdb-ha", "hustmq-ha"], password="secret")
    assert server.call(*documented_commands()[0]) == b"OK"
    return server


def get(server, port, target):
    return Http(server.ports[port]).request("GET", target, authorization=LOGIN)


@pytest.mark.parametrize(
    ("port", "prefix", "targets"),
    [
        ("hustdb", "/hustdb/", f"{STORE} info task_info export?file=0"),
        ("hustdb", "/hustcache/", CACHE),
        ("hustdb", "/hustmq/", QUEUES),
        ("hustdb-ha", "/", f"{STORE} peer_count get_table"),
        ("hustdb-ha", "/cache/", CACHE),
        ("hustmq-ha", "/", QUEUES),
    ],
    ids=["hustdb", "hustcache", "hustmq", "hustdb-ha", "hustdb-ha-cache", "hustmq-ha"],
)
def test_the_login_works(server, port, prefix, targets):
    statuses = {target: get(server, port, prefix + target).status for target in targets.split()}
    assert statuses == dict.fromkeys(statuses, 200)


def test_the_login_survives_a_restart_and_lists_queues(server):
    server.restart()
    assert get(server, "hustdb", "/hustmq/put?queue=letters&item=x").status == 200
    assert [queue["queue"] for queue in get(server, "hustdb", "/hustmq/stat_all").json()] == ["letters"]


def test_the_binlog_needs_the_second_command(server):
    binlog = f"/hustdb/binlog?host=127.0.0.1:{free_port()}&method=1&key=k"
    assert get(server, "hustdb", "/hustdb/put?key=k&val=v").status == 200
    assert get(server, "hustdb", binlog).status == 401
    assert server.call(*documented_commands()[1]) == b"OK"
    assert get(server, "hustdb", binlog).status == 200
    with server.connect() as admin:
        assert admin.pipeline([("SELECT", 2), ("HLEN", "hustdb:binlog")]) == [b"OK", 1]


def test_other_commands_are_denied(server):
    assert server.call(*documented_commands()[1]) == b"OK"
    with server.connect("huststore", "huststore") as client:
        for command in (
            "FLUSHALL",
            "CONFIG GET *",
            "ACL LIST",
            "SELECT 2",
            "EVAL return 0",
            "HSET h f v",
            "HUSTDB RESYNC a",
        ):
            assert str(client.call(*command.split())).startswith("NOPERM"), command
