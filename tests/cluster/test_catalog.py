"""Users and passwords are the same on all members, and survive restarts."""

import contextlib
import stat

import pytest

from tests.harness import wait_until
from tests.harness.catalog import accepts, change
from tests.harness.cluster import Cluster
from tests.harness.features import start_pending_cluster, wait_until_upgraded
from tests.harness.resp import encode

ALL = ["~*", "&*", "+@all"]


def is_closed(connection) -> bool:
    try:
        connection.call("PING")
    except (OSError, EOFError):
        return True
    return False


@pytest.mark.long
@pytest.mark.elections
def test_a_deleted_user_is_refused_by_all_nodes_after_a_failover_and_a_restart(start_cluster, tmp_path):
    users = tmp_path / "users.acl"
    users.write_text(f"user ann on >pw {' '.join(ALL)}\n")
    cluster = start_cluster("--aclfile", users)
    change(cluster.follower(), "ACL", "SETUSER", "bob", "on", ">plain-secret", *ALL)
    wait_until(lambda: all(accepts(node, "bob", "plain-secret") for node in cluster.nodes))
    connections = [node.connect("ann", "pw") for node in cluster.nodes]
    change(cluster.follower(), "ACL", "DELUSER", "ann")
    wait_until(lambda: all(map(is_closed, connections)), "the user's connections are closed")
    assert not any(accepts(node, "ann", "pw") for node in cluster.nodes)

    cluster.leader().kill()
    cluster.wait_until_serving()
    assert not any(accepts(node, "ann", "pw") for node in cluster.running())
    for node in cluster.running():
        node.kill()
    # The first node has no leader to ask, and its ACL file still lists the user.
    for node in cluster.nodes:
        node.start()
        assert [accepts(node, "ann", "pw"), accepts(node, "bob", "plain-secret")] == [False, True]
        assert stat.S_IMODE((node.dir / "CATALOG").stat().st_mode) == 0o600
        assert b"plain-secret" not in (node.dir / "CATALOG").read_bytes()
    cluster.wait_until_serving()
    assert not accepts(cluster.add(), "ann", "pw")


@pytest.mark.long
def test_the_reply_waits_for_all_nodes_and_a_change_can_be_sent_to_each(cluster):
    assert cluster.follower().call("ACL", "SETUSER", "eve", "reset", "on", ">old", *ALL) == b"OK"
    assert all(accepts(node, "eve", "old") for node in cluster.nodes)
    for node in cluster.nodes:
        assert node.call("ACL", "SETUSER", "eve", ">new") == b"OK"
        assert node.call("ACL", "SETUSER", "eve", "<old") == b"OK"
        assert [accepts(other, "eve", "old") for other in cluster.nodes] == [False] * 3
    assert "does not exist" in str(cluster.follower().call("ACL", "SETUSER", "eve", "<never"))
    connection = cluster.follower().connect("eve", "new")
    assert connection.call("GET", "forwarded") is None
    assert connection.call("ACL", "DELUSER", "eve") == 1
    assert is_closed(connection)


@pytest.mark.long
@pytest.mark.elections
def test_a_member_that_was_down_catches_up_and_a_changed_password_wins(start_cluster):
    cluster = start_cluster()
    change(cluster.leader(), "ACL", "SETUSER", "ann", "on", ">pw", *ALL)
    absent = cluster.follower()
    absent.kill()
    change(cluster.leader(), "ACL", "DELUSER", "ann")
    wait_until(lambda: "may have old users" in cluster.leader().cli("status").stdout, "the status shows the member")

    for node in cluster.nodes:
        node.password = "rotated"
    absent.start()
    assert not accepts(absent, "default", "other")
    wait_until(lambda: not any(accepts(node, "default", "other") for node in cluster.nodes), ignore=AssertionError)
    wait_until(lambda: not accepts(absent, "ann", "pw"), "the member has caught up")

    absent.password = None
    absent.restart()
    absent.password = "rotated"
    change(absent, "ACL", "SETUSER", "bob")
    assert not any(accepts(node, "default", "other") for node in cluster.nodes)


@pytest.mark.long
@pytest.mark.parametrize(
    "revocations",
    [
        [("DELUSER", "ann")],
        [("DELUSER", "ann"), ("SETUSER", "ann", "on", ">old", *ALL)],
        [("SETUSER", "ann", "resetpass", ">new")],
        [("SETUSER", "ann", "-@admin")],
    ],
    ids=["deleted", "recreated", "password", "permissions"],
)
@pytest.mark.elections
def test_a_login_at_a_member_that_missed_its_revocation_changes_nothing(start_cluster, revocations):
    cluster = start_cluster()
    stale = cluster.follower()
    others = [node for node in cluster.nodes if node is not stale]
    for user in ("ann", "bob"):
        change(stale, "ACL", "SETUSER", user, "on", ">old", *ALL)
    stale.kill()
    for revocation in revocations:
        change(others[0], "ACL", *revocation)
    for node in others:
        node.pause()
    stale.start()
    editor, idle, unaffected = (stale.connect(user, "old") for user in ("ann", "ann", "bob"))
    editor.send(encode("ACL", "SETUSER", "eve", "on", ">pw", *ALL))
    for node in others:
        node.resume()
    with contextlib.suppress(OSError, EOFError):
        assert editor.read() != b"OK"
    change(stale, "ACL", "SETUSER", "last")
    assert b"eve" not in stale.call("ACL", "USERS")
    assert is_closed(idle) == ("-@admin" not in revocations[0])
    assert not is_closed(unaffected)


@pytest.mark.long
def test_the_upgrade_refuses_different_users_unless_a_member_is_chosen(start_cluster):
    cluster = start_pending_cluster(start_cluster, 2)
    first, second = cluster.nodes
    assert first.call("ACL", "SETUSER", "ann", "on", ">pw") == b"OK"
    assert second.call("ACL", "SETUSER", "bob", "on", ">pw") == b"OK"
    assert not accepts(first, "bob", "pw")
    wait_until(lambda: "user 'bob' is on member 2 but not on member 1" in first.cli("upgrade").stderr)
    wait_until(lambda: "there is no member 9" in first.cli("upgrade", "--from", 9).stderr)
    wait_until(lambda: first.cli("upgrade", "--from", 2).returncode == 0, "the upgrade succeeds")
    wait_until_upgraded(first, second)
    wait_until(lambda: all(node.call("ACL", "USERS") == [b"bob", b"default"] for node in cluster.nodes))


def test_a_single_node_keeps_its_users_unless_the_configuration_changes_them(start_server, tmp_path):
    users = tmp_path / "users.acl"
    users.write_text("user ann on >pw\nuser bob on >pw\nuser eve on >pw\n")
    server = start_server("--aclfile", users)
    assert server.call("ACL", "SETUSER", "joe", "on", ">pw") == b"OK"
    assert server.call("ACL", "SETUSER", "joe", ">new") == b"OK"
    assert server.call("ACL", "SAVE") == b"OK"
    assert server.call("ACL", "SETUSER", "joe", "<pw") == b"OK"
    assert server.call("FLUSHALL") == b"OK"
    assert server.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", "1") == b"OK"
    assert server.call("ACL", "DELUSER", "ann") == 1
    lines = [line for line in users.read_text().splitlines() if line.split()[1] in ("ann", "joe")]
    users.write_text("\n".join([*lines, "user bob on >new"]))
    server.restart(kill=True)
    assert server.call("ACL", "USERS") == [b"bob", b"default", b"joe"]
    assert [accepts(server, user, password) for user in ("bob", "joe") for password in ("pw", "new")] == [
        False,
        True,
    ] * 2


def test_a_forgotten_password_is_replaced_at_startup(start_server):
    server = start_server()
    assert server.call("CONFIG", "SET", "requirepass", "forgotten") == b"OK"
    assert "NOAUTH" in str(server.call("PING"))
    server.restart(kill=True)
    assert "NOAUTH" in str(server.call("PING"))
    assert server.connect("default", "forgotten").call("ACL", "SETUSER", "default", "-@all") == b"OK"
    server.password = "new"
    server.restart(kill=True)
    assert not accepts(server, "default", "forgotten")
    assert server.call("ACL", "SETUSER", "default", "nopass") == b"OK"
    server.restart()
    assert not accepts(server, "default", "other")


def test_users_change_in_a_transaction_but_not_by_a_refused_config_set(server):
    with server.connect() as connection:
        commands = [
            ("MULTI",),
            ("ACL", "SETUSER", "joe", "on", ">pw", "(~a) +get)"),
            ("ACL", "DELUSER", "joe"),
            ("EXEC",),
        ]
        assert connection.pipeline(commands)[-1] == [b"OK", 1]
    assert "Unknown option" in str(server.call("CONFIG", "SET", "requirepass", "pw", "nonsense", 1))
    assert accepts(server, "default", "other")


@pytest.mark.long
@pytest.mark.netns
def test_a_user_is_deleted_on_a_full_disk():
    with Cluster(size=1, elections=True) as cluster:
        (node,) = cluster.nodes
        if node.disk is None:
            pytest.skip("loop devices are not available")
        change(node, "ACL", "SETUSER", "ann", "on", ">pw")
        node.disk.fill()
        with node.connect() as connection:
            wait_until(lambda: connection.call("SET", "ballast", "x" * 500_000) != b"OK", "writes are refused")
        assert node.call("ACL", "DELUSER", "ann") == 1
        assert not accepts(node, "ann", "pw")
        node.kill()
        node.disk.repair()
        node.start()
        cluster.wait_until_serving()
        assert not accepts(node, "ann", "pw")
