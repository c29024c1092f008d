"""How the stored users combine with a node's configuration, with backups and with a lost file CATALOG."""

import contextlib
import os
import socket
import stat

import pytest

from tests.harness import Connection, Server, run_larder, wait_until
from tests.harness.catalog import accepts, change


def anonymous(server: Server, *command: object) -> object:
    with contextlib.closing(Connection(server.port, server.host)) as connection:
        return connection.call(*command)


def test_a_restart_with_a_shared_acl_file_undoes_no_command(start_cluster, tmp_path):
    users = tmp_path / "users.acl"
    users.write_text("user eve on >pw\n")
    cluster = start_cluster("--aclfile", users, size=2)
    first, second = cluster.nodes
    change(first, "ACL", "SETUSER", "joe", "on", ">pw")
    change(first, "ACL", "SAVE")
    users.write_text(users.read_text().replace("user eve", "user ann") + "user bob on >pw\n")
    change(first, "ACL", "LOAD")
    change(first, "ACL", "DELUSER", "bob", "joe")
    change(first, "ACL", "SETUSER", "ann", "resetpass", ">new")
    change(first, "ACL", "SETUSER", "eve", "on", ">new")
    second.restart()
    # This follows the commit of the changed configuration.
    change(second, "ACL", "SETUSER", "last")
    for node in cluster.nodes:
        wait_until(lambda n=node: b"last" in n.call("ACL", "USERS"))
        assert node.call("ACL", "USERS") == [b"ann", b"default", b"eve", b"last"]
        assert [accepts(node, "ann", password) for password in ("pw", "new")] == [False, True]


def test_a_member_without_a_catalog_serves_nobody_until_another_sends_it(start_cluster):
    cluster = start_cluster("--shard-copies 4", size=4)
    first, second = cluster.nodes[:2]
    with first.connect() as connection:
        wait_until(lambda: connection.call("CONFIG", "SET", "requirepass", "pw") == b"OK")
    wait_until(lambda: not accepts(second, "default", "other"))
    for node in cluster.nodes:
        node.kill()
    (first.dir / "CATALOG").unlink()
    first.spawn()
    wait_until(lambda: "accepts no clients" in first.log(), "the node waits")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((first.host, first.port)).close()
    assert first.stop() == 0
    # Two of four members elect no leader.
    second.start()
    first.start()
    assert [accepts(first, "default", password) for password in ("other", "pw")] == [False, True]


def test_the_same_password_protects_a_server_again(server):
    with server.connect() as connection:
        for _ in range(2):
            assert connection.call("ACL", "SETUSER", "default", "nopass") == b"OK"
            assert connection.call("CONFIG", "SET", "requirepass", "pw") == b"OK"
            assert "NOAUTH" in str(anonymous(server, "PING"))


def test_a_new_password_applies_after_acl_save(start_server, tmp_path):
    server = start_server("--aclfile", tmp_path / "users.acl", password="first")
    with server.connect() as connection:
        assert connection.call("CONFIG", "SET", "requirepass", "second") == b"OK"
        assert connection.call("ACL", "SETUSER", "default", "-flushall") == b"OK"
        assert connection.call("ACL", "SAVE") == b"OK"
    server.password = "third"
    for _ in range(2):
        server.restart()
        assert [accepts(server, "default", word) for word in ("first", "second", "third")] == [False, False, True]
        assert "NOPERM" in str(server.call("FLUSHALL"))


def test_renaming_the_amqp_administrator_removes_the_old_one(start_cluster):
    cluster = start_cluster("--amqp-default-user old --amqp-default-pass pw", size=2)
    node = cluster.nodes[1]
    node.flags[node.flags.index("old")] = "new"
    node.restart()
    wait_until(lambda: all(other.call("ACL", "USERS") == [b"default", b"new"] for other in cluster.nodes))


def test_the_first_password_can_be_sent_to_each_node(start_cluster):
    cluster = start_cluster(size=2)
    for node in cluster.nodes:
        wait_until(lambda n=node: anonymous(n, "CONFIG", "SET", "requirepass", "pw") == b"OK")
    with contextlib.closing(Connection(node.port, node.host)) as connection:
        assert connection.call("CONFIG", "SET", "requirepass", "pw") == b"OK"
        for command in (["other"], [""], ["pw", "maxmemory", 1]):
            assert "NOAUTH" in str(connection.call("CONFIG", "SET", "requirepass", *command))
        assert "NOAUTH" in str(connection.call("PING"))
    node.password = "pw"
    assert node.info("stats")["acl_access_denied_auth"] == "2"


def test_a_restored_backup_has_the_users_and_only_the_owner_reads_them(start_server, tmp_path):
    umask = os.umask(0o022)
    try:
        server = start_server()
        server.stop()
        for segment in (server.dir / "journal").iterdir():
            segment.chmod(0o644)
        server.start()
        assert server.call("ACL", "SETUSER", "joe", "on", ">pw") == b"OK"
        key = server.call("ACCESSKEY", "ADD", "joe")[0]
        server.restart(kill=True)
        assert accepts(server, "joe", "pw")
        run_larder("backup", tmp_path / "backups", "--port", server.port, check=True)
        with Server() as restored:
            run_larder("restore", tmp_path / "backups", "--data-dir", restored.dir, check=True)
            for root in (server.dir, tmp_path / "backups", restored.dir):
                files = [path for path in root.rglob("*") if path.is_file() and b"user/joe" in path.read_bytes()]
                assert {stat.S_IMODE(path.stat().st_mode) & 0o077 for path in files} == {0}
            restored.start()
            assert accepts(restored, "joe", "pw")
            assert [row[:2] for row in restored.call("ACCESSKEY", "LIST")] == [[key, b"joe"]]
    finally:
        os.umask(umask)
