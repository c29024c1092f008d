"""ACL rules that name a command which only some members have."""

import pytest

from tests.harness import LARDER, Refused, Server, wait_until
from tests.harness.catalog import accepts, change
from tests.harness.features import upgrade, wait_until_upgraded, with_checksum
from tests.harness.releases import RELEASE_360AD26, RELEASE_EEDA40F, needs_360ad26, needs_eeda40f

pytestmark = pytest.mark.long


def rules_of(node: Server, user: str) -> bytes:
    (line,) = [line for line in node.call("ACL", "LIST") if line.split()[1] == user.encode()]
    return line


def may_run(node: Server, user: str, *command: object) -> bool:
    return node.call("ACL", "DRYRUN", user, *command) == b"OK"


def test_known_rules_in_one_argument_are_stored_as_several(start_cluster):
    node = start_cluster().leader()
    change(node, "ACL", "SETUSER", "app", "on", "~*", "+select|0 +get")
    assert may_run(node, "app", "SELECT", 0) and may_run(node, "app", "GET", "k")


def test_rules_of_a_later_release_are_kept_and_lock_nobody_out(start_cluster, tmp_path):
    users = tmp_path / "users.acl"
    users.write_text("")
    cluster = start_cluster()
    node = cluster.follower()
    change(node, "ACL", "SETUSER", "app", "on", ">pw", "~a*", "+get", "+getdel", "-config|get", "(~b* +set +getdel)")
    change(node, "ACL", "SETUSER", "careful", "on", ">pw", "~*", "+@all", "-@stream", "+get")
    node.stop()
    # The copy of the users, as if a member of a later release had sent it.
    copy = (node.dir / "CATALOG").read_bytes()[:-4]
    for known, unknown in [(b"+getdel", b"+future"), (b"-config|get", b"-config|new"), (b"-@stream", b"-@future")]:
        assert known in copy
        copy = copy.replace(known, unknown)
    (node.dir / "CATALOG").write_bytes(with_checksum(copy))
    node.flags += ["--aclfile", str(users)]
    node.start()
    assert accepts(node, "app", "pw") and accepts(node, "careful", "pw")
    # An unknown category may contain any command.
    assert may_run(node, "careful", "GET", "k") and not may_run(node, "careful", "DEL", "k")

    # A change at this node keeps those rules, and sends them to the others.
    change(node, "ACL", "SETUSER", "app", "-@hash", "+@hash")
    for member in cluster.nodes:
        assert accepts(member, "app", "pw")
        assert rules_of(member, "app").endswith(
            b"+get +future -config|new +@hash (~b* resetchannels -@all +set +future)"
        )
        commands = [("GET", "a"), ("HLEN", "a"), ("SET", "b", 1), ("SET", "a", 1), ("GETDEL", "a")]
        assert [may_run(member, "app", *command) for command in commands] == [True, True, True, False, False]

    assert "Unknown command" in str(node.call("ACL", "SETUSER", "other", "+future"))
    assert "white space" in str(node.call("ACL", "SETUSER", "other", "+select|0 +future"))
    # The node could not start with that file.
    assert "'+future', which needs a later release" in str(node.call("ACL", "SAVE"))
    assert users.read_text() == ""
    assert "needs a later release" in str(cluster.leader().call("CONFIG", "REWRITE"))


@pytest.mark.parametrize(
    ("old", "rule", "readable"),
    [
        pytest.param(RELEASE_EEDA40F, "+atomic", "+dumppart", marks=needs_eeda40f, id="eeda40f"),
        pytest.param(RELEASE_360AD26, "-amqp|leases", "+atomic", marks=needs_360ad26, id="360ad26"),
    ],
)
def test_a_rule_is_refused_while_a_member_could_not_read_it(start_cluster, tmp_path, old, rule, readable):
    users = tmp_path / "users.acl"
    users.write_text("user app on >pw +get\n")
    cluster = start_cluster("--aclfile", users, program=old)
    leader, follower, last = cluster.nodes
    for node in (follower, leader):
        cluster.make_leader(last)
        node.program = LARDER
        node.restart()
    cluster.make_leader(leader)

    def check_refused(reply: object, reason: str) -> None:
        assert isinstance(reply, Refused) and f"'{rule}' would lock the user 'app' out" in str(reply), reply
        assert reason in str(reply)
        assert all(accepts(node, "app", "pw") for node in cluster.nodes)

    if rule == "+atomic":
        # A rule that a silent member does not block must not hide one that it blocks.
        last.stop()
        assert "cannot be reached" in str(leader.call("ACL", "SETUSER", "app", rule, "+amqp|leases"))
        last.start()
        wait_until(lambda: accepts(last, "app", "pw"), "the member has returned")

    is_old = f":{last.cluster_port}) runs an old release"
    users.write_text(f"user app on >pw +get {rule}\n")
    for node in (leader, follower):
        check_refused(node.call("ACL", "SETUSER", "app", rule), is_old)
        check_refused(node.call("ACL", "SETUSER", "app", f"(~k {rule})"), is_old)
        check_refused(node.call("ACL", "LOAD"), is_old)
    with leader.connect() as client:
        check_refused(client.pipeline([("MULTI",), ("ACL", "SETUSER", "app", rule), ("EXEC",)])[-1][0], is_old)
    change(follower, "ACL", "SETUSER", "app", readable, "+json.getver")
    assert accepts(last, "app", "pw")

    # An edited configuration waits for the last member.
    follower.restart()
    wait_until(lambda: "apply only here" in follower.log(), "the node warns")
    assert all(accepts(node, "app", "pw") for node in cluster.nodes)
    users.write_text("user app on >pw +get\n")
    last.stop()
    last.program = LARDER
    last.start()
    wait_until(lambda: rule.encode() in rules_of(last, "app"), "the edit reaches the cluster")
    change(leader, "ACL", "SETUSER", "other", "on", ">pw", rule)
    assert all(accepts(node, "other", "pw") for node in cluster.nodes)
    with leader.connect() as client:
        assert client.pipeline([("MULTI",), ("ACL", "SETUSER", "queued", rule), ("EXEC",)])[-1] == [b"OK"]

    # A member that is down is no obstacle in an upgraded cluster.
    upgrade(leader)
    wait_until_upgraded(*cluster.nodes)
    last.stop()
    change(leader, "ACL", "SETUSER", "third", rule)


@needs_360ad26
def test_rabbitmqs_tags_are_refused_while_a_member_could_not_read_them(start_cluster):
    cluster = start_cluster(size=2, program=RELEASE_360AD26)
    new, old = cluster.nodes
    new.program = LARDER
    new.restart()
    cluster.make_leader(new)
    change(new, "ACL", "SETUSER", "app", "on", ">pw")
    assert "would lock the user 'app' out" in str(new.call("ACL", "SETUSER", "app", "amqp-tags=monitoring"))
    assert accepts(old, "app", "pw")


@pytest.mark.parametrize(
    "release",
    [
        pytest.param(RELEASE_EEDA40F, marks=needs_eeda40f, id="eeda40f"),
        pytest.param(RELEASE_360AD26, marks=needs_360ad26, id="360ad26"),
    ],
)
def test_exactly_the_rules_that_a_member_cannot_read_are_refused(start_cluster, start_server, release):
    cluster = start_cluster(size=2, program=release)
    new, old = cluster.nodes
    new.program = LARDER
    new.restart()
    cluster.make_leader(new)
    change(new, "ACL", "SETUSER", "app", "on", ">pw")
    alone = start_server(program=release)
    names = [*new.call("COMMAND", "LIST"), *(b"@" + category for category in new.call("ACL", "CAT"))]
    unreadable = {name for name in names if alone.call("ACL", "SETUSER", "app", "reset", b"-" + name) != b"OK"}
    assert {b"lmovem", b"blmovem", b"sunioncard", b"sdiffcard", b"blob|delversion"} <= unreadable
    assert not {b"xnack", b"increx"} & unreadable

    replies = {name: str(new.call("ACL", "SETUSER", "app", b"-" + name)) for name in unreadable}
    assert {name for name, reply in replies.items() if "would lock the user 'app' out" not in reply} == set()
    change(
        new, "ACL", "SETUSER", "app", *(b"+" + name for name in sorted(names, reverse=True) if name not in unreadable)
    )
    change(new, "ACL", "SETUSER", "app", "-@all", "+xnack", "+increx", ">other")
    wait_until(lambda: accepts(old, "app", "other"), "the old member has the user")
    assert {b"+xnack", b"+increx"} <= set(rules_of(old, "app").split())
