"""The commands of docs/losing-a-site.md run as they are printed, apart from hosts, directories and the name of the bucket."""

import contextlib
import re
import shlex

import pytest

from tests.harness import ROOT, Server, run_larder
from tests.harness.health import wait_for_finding
from tests.operations.recovery import start_bucket
from tests.operations.sites import Orders, catch_up, is_read_only, now_ms, wait_until_applied

pytestmark = pytest.mark.long


def blocks_of(heading):
    section = (ROOT / "docs/losing-a-site.md").read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return re.findall(r"(?s)```sh\n(.*?)```", section)


class Sites:
    def __init__(self, stack, bucket):
        self.stack, (self.url, self.env), self.servers = stack, bucket, {}

    def run(self, block):
        site = None
        for line in block.splitlines():
            site = found[1].lower() if (found := re.match(r"# at site (\w)", line)) else site
            match shlex.split(line.replace("s3://backups", self.url), comments=True):
                case []:
                    pass
                case ["larder", "serve", "--data-dir", "/srv/larder", *flags]:
                    assert site not in self.servers, "its directory is not empty"
                    self.servers[site] = self.stack.enter_context(Server(shlex.join(flags), http=True, env=self.env))
                    self.servers[site].start()
                case ["mv", "/srv/larder", _]:
                    assert self.servers.pop(site).stop() == 0
                case ["larder", *words]:
                    at = words.index("--host")
                    words[at : at + 2] = ["--port", self.servers[words[at + 1].removeprefix("site-")].port]
                    result = run_larder(*words)
                    assert result.returncode == 0, result
                case _:
                    pytest.fail(f"unknown command: {line}")


@pytest.fixture
def sites(start_server):
    with contextlib.ExitStack() as stack:
        sites = Sites(stack, start_bucket(start_server))
        for block in blocks_of("Preparing"):
            sites.run(block)
        yield sites


def test_the_takeover_and_the_way_back(sites):
    first, second = sites.servers["a"], sites.servers["b"]
    with Orders(first) as orders:
        orders.await_progress()
        wait_until_applied(second, time_ms := now_ms(first))
        first.kill()
    sites.run(*blocks_of("Taking over"))
    count = orders.check(second, time_ms)
    assert second.call("SET", "written", "at site B") == b"OK"
    first.start()
    wait_for_finding(first, "fenced")

    rejoin, switch = blocks_of("The way back")
    sites.run(rejoin)
    returned = sites.servers["a"]
    catch_up(returned, second)
    assert second.call("SET", "last", "at site B") == b"OK"
    sites.run(switch)
    assert orders.check(returned, time_ms) == count and returned.call("MGET", "written", "last") == [b"at site B"] * 2
    assert returned.call("SET", "key", "value") == b"OK" and is_read_only(second.call("SET", "key", "value"))


def test_a_planned_switch(sites):
    first, second = sites.servers["a"], sites.servers["b"]
    demote, undo, promote = blocks_of("A planned switch")
    sites.run(demote)
    assert is_read_only(first.call("SET", "key", "value"))
    sites.run(undo)
    with Orders(first) as orders:
        orders.await_progress()
        sites.run(demote)
    sites.run(promote)
    assert orders.check(second) == len(orders.times_ms)
