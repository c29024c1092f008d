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


@pytest.mark.parametrize("has_record", [True, False], ids=["with USERS", "as an earlier release left it"])
def test_a_restart_without_the_user_revokes_keys(node: Server, users: Path, has_record: bool):
    if not has_record:
        (node.dir / "USERS").unlink(missing_ok=True)
    for names in (["ann"], ["ann", "bob"]):
        write_users(users, *names)
        node.restart()
    assert [works(node, key) for key in ("ANN", "BOB")] == [True, False]


def test_removing_the_last_configured_user_revokes_keys(start_server):
    server = start_server("--users 'bob on +@all'")
    add_key(server, "bob", "BOB")
    server.flags = []
    server.restart()
    assert server.call("ACL", "SETUSER", "bob", *RULES) == b"OK"
    assert keys(server) == []


def test_users_that_a_script_creates_after_each_start_keep_their_keys(start_server):
    server = start_server(s3=True)
    assert server.call("ACL", "SETUSER", "bob", *RULES) == b"OK"
    add_key(server, "bob", "BOB")
    server.restart()
    assert server.call("ACL", "SETUSER", "bob", *RULES) == b"OK"
    assert works(server, "BOB")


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
