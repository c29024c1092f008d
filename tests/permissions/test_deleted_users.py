"""A new user does not inherit the access keys of a deleted user with the same name."""

from pathlib import Path

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.harness import Cluster, Server, ServerDied, wait_until

RULES = ["on", "nopass", "~*", "+@all"]
SECRET = "secret-of-the-key"


def write_users(path: Path, *names: str) -> Path:
    path.write_text("".join(f"user {name} {' '.join(RULES)}\n" for name in names))
    return path


def add_key(server: Server, user: str, key: str) -> None:
    assert server.call("ACCESSKEY", "ADD", user, key, SECRET) == [key.encode(), SECRET.encode()]


def keys(server: Server) -> list[bytes]:
    return [key[0] for key in server.call("ACCESSKEY", "LIST")]


def works(server: Server, key: str) -> bool:
    """Returns whether S3 accepts a request that is signed with this key."""
    client = boto3.client(
        "s3",
        endpoint_url=f"http://127.0.0.1:{server.s3_port}",
        aws_access_key_id=key,
        aws_secret_access_key=SECRET,
        region_name="us-east-1",
        config=Config(retries={"total_max_attempts": 1}),
    )
    try:
        client.list_buckets()
    except ClientError as error:
        assert error.response["Error"]["Code"] == "InvalidAccessKeyId"
        return False
    return True


@pytest.fixture
def users(tmp_path: Path) -> Path:
    return write_users(tmp_path / "users.acl", "ann", "bob")


@pytest.fixture
def node(start_server, users: Path) -> Server:
    server = start_server("--aclfile", users, s3=True)
    add_key(server, "ann", "ANN")
    add_key(server, "bob", "BOB")
    assert works(server, "BOB")
    return server


def test_deluser_revokes_keys_at_once_and_survives_a_crash(node: Server):
    commands = [("ACL", "DELUSER", "bob"), ("ACL", "SETUSER", "bob", *RULES), ("ACCESSKEY", "GET", "BOB")]
    with node.connect() as connection:
        replies = connection.pipeline([("MULTI",), *commands, ("ACCESSKEY", "ADD", "bob", "NEW", SECRET), ("EXEC",)])
    assert replies[-1] == [1, b"OK", None, [b"NEW", SECRET.encode()]]
    node.restart(kill=True)
    assert [works(node, key) for key in ("ANN", "BOB", "NEW")] == [True, False, True]
    add_key(node, "bob", "BOB")
    assert works(node, "BOB")


def test_acl_load_revokes_keys(node: Server, users: Path):
    for names in (["ann"], ["ann", "bob"]):
        write_users(users, *names)
        assert node.call("ACL", "LOAD") == b"OK"
    assert [works(node, key) for key in ("ANN", "BOB")] == [True, False]


@pytest.mark.long
@pytest.mark.parametrize("comes_back_by", ["restart", "ACL LOAD"])
def test_a_missing_user_gets_its_keys_back_from_the_file(node: Server, users: Path, comes_back_by: str):
    write_users(users, "ann")
    for start in (1, 2):
        node.restart()
        wait_until(lambda start=start: node.log().count("ACCESSKEY DEL BOB") == start, "each start warns")
        assert node.call("ACL", "SETUSER", "bob", *RULES) == b"OK"
        assert node.call("ACCESSKEY", "PURGE") == 0
        assert [works(node, key) for key in ("ANN", "BOB")] == [True, False]
    assert "ACCESSKEY DEL ANN" not in node.log()
    write_users(users, "ann", "bob")
    if comes_back_by == "restart":
        node.restart()
    else:
        assert node.call("ACL", "LOAD") == b"OK"
    assert works(node, "BOB")


@pytest.mark.long
def test_a_new_user_does_not_inherit_the_keys_of_a_missing_one(node: Server, users: Path):
    write_users(users, "ann")
    node.restart()
    assert node.call("ACL", "SETUSER", "bob", *RULES) == b"OK"
    add_key(node, "bob", "NEW")
    assert node.call("ACL", "SAVE") == b"OK"
    node.restart()
    assert [works(node, key) for key in ("BOB", "NEW")] == [False, True]
    assert keys(node) == [b"ANN", b"BOB", b"NEW"]
    wait_until(lambda: "belongs to an earlier user" in node.log(), "the log names the key")
    assert node.call("ACL", "LOAD") == b"OK"
    assert not works(node, "BOB")


def test_a_start_without_any_stored_users_loses_no_keys(node: Server):
    flags, node.flags = node.flags, []
    node.restart()
    assert node.call("ACCESSKEY", "PURGE") == 0
    assert node.call("ACCESSKEY", "DEL", "ANN") == 1
    node.flags = flags
    node.restart()
    assert [works(node, key) for key in ("ANN", "BOB")] == [False, True]


@pytest.mark.parametrize("has_record", [True, False], ids=["with USERS", "as an earlier release left it"])
def test_users_that_a_script_creates_after_each_start_keep_their_keys(node: Server, has_record: bool):
    assert node.call("ACL", "SETUSER", "eve", *RULES) == b"OK"
    add_key(node, "eve", "EVE")
    if not has_record:
        (node.dir / "USERS").unlink()
    node.restart()
    assert node.call("ACL", "SETUSER", "eve", *RULES) == b"OK"
    assert works(node, "EVE")


@pytest.mark.long
def test_a_follower_that_started_without_a_user_removes_no_keys_as_leader(start_cluster, users: Path):
    cluster: Cluster = start_cluster("--aclfile", users)
    follower = cluster.follower()
    add_key(cluster.leader(), "bob", "BOB")
    wait_until(lambda: follower.call("LEVEL", "ONE", "ACCESSKEY", "LIST"), "the follower has the key")
    write_users(users, "ann")
    follower.restart()
    wait_until(lambda: "ACCESSKEY DEL BOB" in follower.log(), "the follower warns")
    write_users(users, "ann", "bob")
    follower.restart()
    cluster.wait_until_serving()
    member = cluster.member_id(follower)
    wait_until(lambda: follower.try_call("CLUSTER", "FAILOVER", "TO", member) and cluster.leader() is follower)
    assert follower.call("ACCESSKEY", "PURGE") == 0
    assert follower.call("ACCESSKEY", "GET", "BOB") == [b"bob", SECRET.encode()]


def test_a_disabled_user_keeps_its_keys(node: Server):
    assert node.call("ACL", "SETUSER", "bob", "off") == b"OK"
    assert not works(node, "BOB")
    assert node.call("ACL", "SETUSER", "bob", "reset", *RULES) == b"OK"
    assert works(node, "BOB")


def test_a_damaged_record_is_reported(node: Server):
    assert node.stop() == 0
    (node.dir / "USERS").write_text("deleted soon bob\n")
    with pytest.raises(ServerDied, match="USERS:1"):
        node.start()


@pytest.mark.long
def test_a_deletion_on_any_member_revokes_keys_in_the_cluster(start_cluster, tmp_path: Path):
    cluster: Cluster = start_cluster("--aclfile", write_users(tmp_path / "users.acl", "ann", "bob", "eve"))
    leader, follower = cluster.leader(), cluster.follower()
    for user in ("ann", "bob", "eve"):
        add_key(leader, user, user.upper())

    def keys_on(server: Server) -> list[bytes]:
        return [key[0] for key in server.call("LEVEL", "ONE", "ACCESSKEY", "LIST")]

    assert leader.call("ACL", "DELUSER", "bob") == 1
    wait_until(lambda: keys_on(follower) == [b"ANN", b"EVE"], "the follower loses the key")

    assert follower.call("ACL", "DELUSER", "eve") == 1
    follower.restart(kill=True)
    assert b"EVE" not in keys_on(follower)
    cluster.wait_until_serving()
    member = cluster.member_id(follower)
    wait_until(lambda: follower.try_call("CLUSTER", "FAILOVER", "TO", member) and cluster.leader() is follower)
    wait_until(lambda: all(keys_on(node) == [b"ANN"] for node in cluster.nodes), "all nodes lose the key")
