"""How the stored users combine with a node's configuration, with backups and with a lost file CATALOG."""

import contextlib
import os
import socket
import stat

import pytest

from tests.harness import Connection, Server, run_larder, wait_until
from tests.harness.catalog import accepts, change
from tests.harness.files import contents
from tests.harness.server import ServerDied


def anonymous(server: Server, *command: object) -> object:
    with contextlib.closing(Connection(server.port, server.host)) as connection:
        return connection.call(*command)


@pytest.mark.long
@pytest.mark.elections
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


@pytest.mark.long
@pytest.mark.elections
def test_a_restart_does_not_enable_a_user_of_a_shared_acl_file(start_cluster, tmp_path):
    users = tmp_path / "users.acl"
    users.write_text("user bob on >first\n")
    cluster = start_cluster("--aclfile", users, size=2)
    first, second = cluster.nodes

    def check_stays_disabled(user: str, restarted: Server) -> None:
        change(first, "ACL", "SETUSER", user, "off")
        restarted.restart()
        # This follows the commit of the changed configuration.
        change(restarted, "ACL", "DELUSER", "nobody")
        assert b"off" in restarted.call("ACL", "GETUSER", user)[1]

    for password in ("second", "third"):
        users.write_text(f"user bob on >{password}\n")
        change(first, "ACL", "LOAD")
    check_stays_disabled("bob", second)

    change(first, "CONFIG", "SET", "acl-pubsub-default", "allchannels")
    check_stays_disabled("bob", first)
    change(second, "ACL", "LOAD")
    check_stays_disabled("bob", second)

    change(first, "ACL", "SETUSER", "eve", "on", ">pw")
    change(first, "ACL", "SAVE")
    check_stays_disabled("eve", second)


def test_config_rewrite_keeps_the_users_if_a_flag_overrides_the_file(start_server, tmp_path):
    config = tmp_path / "larder.toml"
    config.write_text("")
    server = start_server("--config", config, "--users", "'ann on >pw'")
    assert server.call("ACL", "SETUSER", "bob", "on", ">pw") == b"OK"
    assert server.call("ACL", "SETUSER", "ann", "off") == b"OK"
    assert server.call("CONFIG", "REWRITE") == b"OK"
    server.restart()
    assert [accepts(server, user, "pw") for user in ("ann", "bob")] == [False, True]


@pytest.mark.long
@pytest.mark.elections
def test_a_rescued_member_keeps_an_omitted_password_and_users(start_cluster):
    cluster = start_cluster("--users", "'bob on >pw'", size=2, password="secret")
    node = cluster.nodes[1]
    change(node, "ACL", "SETUSER", "last")
    for member in cluster.nodes:
        member.kill()
    run_larder("cluster", "rescue", "--data-dir", node.dir, check=True)
    at = node.flags.index("--users")
    del node.flags[at : at + 2]
    node.password = None
    node.start()
    node.password = "secret"
    change(node, "ACL", "DELUSER", "last")
    assert "NOAUTH" in str(anonymous(node, "PING"))
    assert accepts(node, "bob", "pw")


@pytest.mark.long
def test_sending_back_the_shown_password_keeps_the_stored_one(start_server):
    server = start_server()
    assert "placeholder" in str(server.call("CONFIG", "SET", "requirepass", "(set, not shown)"))
    for configured in (None, "first"):
        server.password = configured
        server.restart()
        assert server.call("CONFIG", "SET", "requirepass", "second") == b"OK"
        server.restart()
        with server.connect("default", "second") as connection:
            shown = connection.call("CONFIG", "GET", "requirepass")
            assert shown == [b"requirepass", b"(set, not shown)"]
            assert connection.call("CONFIG", "SET", *shown, "timeout", 99) == b"OK"
            assert connection.call("CONFIG", "GET", "timeout")[1] == b"99"
        assert [accepts(server, "default", word) for word in ("(set, not shown)", "second")] == [False, True]


def test_the_message_about_a_damaged_catalog_says_what_its_removal_reverts(start_server):
    server = start_server(password="first")
    assert server.call("CONFIG", "SET", "requirepass", "second") == b"OK"
    server.stop()
    (server.dir / "CATALOG").write_bytes(b"damaged")
    with pytest.raises(ServerDied, match="reverts to its configured password"):
        server.start()
    (server.dir / "CATALOG").unlink()
    server.start()
    assert [accepts(server, "default", word) for word in ("first", "second")] == [True, False]


@pytest.mark.long
@pytest.mark.elections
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


@pytest.mark.long
@pytest.mark.elections
def test_renaming_the_amqp_administrator_removes_the_old_one(start_cluster):
    cluster = start_cluster("--amqp-default-user old --amqp-default-pass pw", size=2)
    node = cluster.nodes[1]
    node.flags[node.flags.index("old")] = "new"
    node.restart()
    wait_until(lambda: all(other.call("ACL", "USERS") == [b"default", b"new"] for other in cluster.nodes))


@pytest.mark.long
def test_the_first_password_can_be_sent_to_each_node(start_cluster, tmp_path):
    config = tmp_path / "larder.toml"
    config.write_text("")
    cluster = start_cluster("--config", config, size=2)
    for node in cluster.nodes:
        wait_until(lambda n=node: anonymous(n, "CONFIG", "SET", "requirepass", "pw") == b"OK")
    with contextlib.closing(Connection(node.port, node.host)) as connection:
        for command in (["other"], [""], ["pw", "maxmemory", 1]):
            assert "NOAUTH" in str(connection.call("CONFIG", "SET", "requirepass", *command))
        assert "NOAUTH" in str(connection.call("PING"))
        wait_until(lambda: connection.call("CONFIG", "SET", "requirepass", "pw") == b"OK")
        assert connection.call("CONFIG", "REWRITE") == b"OK"
        assert 'requirepass = "pw"' in config.read_text()
        assert connection.call("ACL", "LOG")[0][:4] == [b"count", 2, b"reason", b"auth"]
    node.password = "pw"
    assert node.info("stats")["acl_access_denied_auth"] == "2"


@pytest.mark.long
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
                files = [path for path, content in contents(root, "**/*").items() if b"user/joe" in content]
                assert {stat.S_IMODE(path.stat().st_mode) & 0o077 for path in files} == {0}
            restored.start()
            assert accepts(restored, "joe", "pw")
            assert [row[:2] for row in restored.call("ACCESSKEY", "LIST")] == [[key, b"joe"]]
    finally:
        os.umask(umask)
