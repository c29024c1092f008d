"""No command that a follower runs after READONLY changes its data."""

import shlex

from tests.harness import wait_until
from tests.permissions.driver import PASSWORD, World
from tests.permissions.table_resp import Resp


def test_no_read_takes_the_version_of_the_leaders_next_write(start_cluster):
    cluster = start_cluster("--partitions 1", size=2)
    leader, follower = cluster.leader(), cluster.follower()
    assert leader.call("ACL", "SETUSER", "admin", "on", f">{PASSWORD}", "~*", "&*", "+@all") == b"OK"
    world = World(leader)
    Resp().reset(world)
    world.values["sha"] = world.call("SCRIPT", "LOAD", "return 1").decode()
    # PFCOUNT would store its result.
    assert world.call("PFADD", "hll", "uncounted") == 1
    commands = [row for command in leader.call("COMMAND") for row in command[-1] or [command]]
    reads = {name.decode() for name, _, flags, *_ in commands if b"readonly" in flags}
    with follower.connect() as client:
        assert client.call("READONLY") == b"OK"

        def replicate(name):
            # If the follower has changed something, it takes this write for one that it has.
            assert leader.call("SET", "last", name) == b"OK"
            wait_until(lambda: client.call("GET", "last") == name.encode(), f"the write after {name} arrives")

        replicate("nothing")
        for row in Resp.rows:
            name, *arguments = shlex.split(world.fill(row.request))
            if name.lower() in reads:
                client.call(*name.split("|"), *arguments)
                replicate(name)
