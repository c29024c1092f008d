"""Cluster settings and function libraries are the same on all members, and survive restarts."""

import pytest

from tests.harness import LARDER, Server, wait_until
from tests.harness.catalog import accepts, change
from tests.harness.cluster import Cluster
from tests.harness.features import is_upgraded, start_pending_cluster, wait_until_upgraded
from tests.harness.releases import RELEASE_2F690EA, needs_2f690ea

DELAY, EVENTS = "cluster-repair-delay", "notify-keyspace-events"


def value(node: Server, name: str) -> str:
    return node.call("CONFIG", "GET", name)[1].decode()


def wait_for(cluster: Cluster, name: str, wanted: str) -> None:
    wait_until(lambda: {value(node, name) for node in cluster.running()} == {wanted}, f"{name} is {wanted}")


@pytest.mark.long
def test_config_set_changes_cluster_settings_everywhere_and_node_settings_here(cluster):
    leader, follower = cluster.leader(), cluster.follower()
    assert follower.call("CONFIG", "SET", "cluster-balance", "off", EVENTS, "E$", "timeout", 500) == b"OK"
    assert [value(node, "cluster-balance") for node in cluster.nodes] == ["no"] * 3
    assert [value(node, "timeout") for node in (follower, leader)] == ["500", "0"]
    with leader.connect() as subscriber:
        subscriber.call("SUBSCRIBE", "__keyevent@0__:set")
        assert follower.call("SET", "key", "x") == b"OK"
        assert subscriber.call("PING") == [b"message", b"__keyevent@0__:set", b"key"]
    for refused in (["shard-copies", 8], ["cluster-balance", "maybe"], ["timeout", "x"], ["port", leader.port]):
        assert "CONFIG SET failed" in str(follower.call("CONFIG", "SET", DELAY, 1, *refused))
    assert [value(node, DELAY) for node in cluster.nodes] == ["600"] * 3
    with leader.connect() as connection:
        commands = [("MULTI",), ("CONFIG", "SET", "lua-time-limit", 7000), ("CONFIG", "GET", "lua-time-limit")]
        assert connection.pipeline([*commands, ("EXEC",)])[-1] == [b"OK", [b"lua-time-limit", b"7000"]]
    wait_for(cluster, "busy-reply-threshold", "7000")


@pytest.mark.long
@pytest.mark.elections
def test_a_setting_survives_restarts_until_a_configuration_changes_it(start_cluster):
    cluster = start_cluster(f"--{DELAY} 100", size=2)
    first, second = cluster.nodes
    wait_for(cluster, DELAY, "100")
    change(second, "CONFIG", "SET", DELAY, 200)
    wait_for(cluster, DELAY, "200")
    first.kill()
    second.restart(kill=True)
    assert value(second, DELAY) == "200"
    first.flags[first.flags.index("100")] = "300"
    first.start()
    wait_for(cluster, DELAY, "300")

    # The same change of another node's configuration does not undo a later command, and neither does a new node.
    change(first, "CONFIG", "SET", DELAY, 400)
    second.flags[second.flags.index("100")] = "300"
    second.restart()
    change(second, "ACL", "SETUSER", "joe")
    change(cluster.add(), "ACL", "SETUSER", "ann")
    wait_for(cluster, DELAY, "400")
    assert "overrides the configured one" in second.log()


def test_a_rewritten_file_is_no_change_of_the_configuration(start_cluster, tmp_path):
    file = tmp_path / "larder.toml"
    file.write_text("cluster-balance = false\n")
    (node,) = start_cluster("--config", file, f"--{DELAY} 100", size=1).nodes
    change(node, "CONFIG", "SET", DELAY, 200, "cluster-verify-interval", 200)
    assert node.call("CONFIG", "REWRITE") == b"OK"
    assert "cluster-verify-interval = 200" in file.read_text()
    change(node, "CONFIG", "SET", "cluster-verify-interval", 300)
    node.restart()
    assert [value(node, name) for name in (DELAY, "cluster-verify-interval", "cluster-balance")] == ["200", "300", "no"]


def test_a_single_node_does_not_store_settings(server):
    assert server.call("ACL", "SETUSER", "joe") == server.call("CONFIG", "SET", DELAY, 1) == b"OK"
    assert value(server, DELAY) == "1"
    server.restart()
    assert value(server, DELAY) == "600"


@pytest.mark.long
@pytest.mark.elections
def test_the_upgrade_refuses_different_settings_and_keeps_all_voters(start_cluster):
    cluster = start_pending_cluster(start_cluster, 4)
    first, second = cluster.nodes[:2]
    second.flags += [f"--{DELAY}", "100"]
    second.restart()
    assert first.call("CONFIG", "SET", "cluster-balance", "no") == b"OK"
    wait_until(lambda: f"setting '{DELAY}' is '" in first.cli("upgrade").stderr, "the upgrade lists the difference")
    assert not any(map(is_upgraded, cluster.nodes))
    wait_until(lambda: second.cli("upgrade", "--from", 1).returncode == 0, "the upgrade succeeds")
    wait_until_upgraded(*cluster.nodes)
    wait_for(cluster, DELAY, "600")
    second.restart()
    change(second, "ACL", "SETUSER", "joe")
    for name, wanted in ((DELAY, "600"), ("cluster-balance", "no"), ("shard-copies", "5")):
        wait_for(cluster, name, wanted)


@pytest.mark.long
@needs_2f690ea
@pytest.mark.elections
def test_members_of_mixed_releases_keep_their_own_users_and_settings(start_cluster):
    cluster = start_cluster(size=2, program=RELEASE_2F690EA)
    first, second = cluster.nodes
    for node in cluster.nodes:
        node.program = LARDER
        node.restart()
        cluster.wait_until_serving()
        assert node.call("CONFIG", "SET", EVENTS, "Eg", "shard-copies", 2) == b"OK"
        assert node.call("ACL", "SETUSER", "joe", "on", ">pw") == b"OK"
        assert (accepts(second, "joe", "pw"), value(second, EVENTS)) == (
            (True, "gE") if node is second else (False, "")
        )
    wait_until(lambda: first.cli("upgrade").returncode == 0, "the upgrade succeeds")
    wait_until(lambda: (second.dir / "CATALOG").exists())
    second.restart()
    assert accepts(second, "joe", "pw")
    assert [value(second, name) for name in (EVENTS, "shard-copies")] == ["gE", "2"]


@pytest.mark.long
@pytest.mark.elections
def test_a_function_library_is_available_at_every_node_after_a_failover(start_cluster):
    cluster = start_cluster()
    library = """#!lua name=lib
        redis.register_function{function_name='f', callback=function() return %d end, flags={'no-writes'}}"""
    for result, node in enumerate(cluster.nodes):
        change(node, "FUNCTION", "LOAD", "REPLACE", library % result)
        for other in cluster.nodes:
            assert other.call("FCALL_RO", "f", 0) == result
    cluster.leader().kill()
    for node in cluster.running():
        assert node.call("FCALL", "f", 0) == 2
    change(cluster.follower(), "FUNCTION", "DELETE", "lib")
    cluster.heal()
    for node in cluster.nodes:
        assert "Function not found" in str(node.call("FCALL", "f", 0))
