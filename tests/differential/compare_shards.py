"""Sends random commands to a single node, or with `--redis` to Redis, and to a sharded cluster, and compares the replies and the keys.

Database 0 of the cluster is spread or detached. A command may be refused there as the manual says; the single node then
does not get it. So a refused command that has changed something shows as a difference.
"""

import collections
import random
import re
import sys

from tests.differential.commands import Drawer, described
from tests.differential.compare_redis import Differs, Episode
from tests.harness import Cluster, Connection, RedisServer, Refused, Server
from tests.harness.modules import argument_parser
from tests.harness.shards import detach, spread

# Their replies have job IDs or versions, which differ between any two servers, or describe the node.
LEFT_OUT_GROUPS = {"queue", "blob"}
LEFT_OUT = {"getver", "json.getver", "delifver", "object|version", "object|revision", "level", "sentinel", "hotkeys"}
# The two servers get a command at different times.
LEFT_OUT |= {"httl", "hpttl", "hexpiretime", "hpexpiretime"}
REFUSALS = {
    "several databases": "CROSSSHARD",
    "cursor or pattern": "CROSSSLOT .* may use any of its keys",
    "not on copies": "CROSSSLOT .* cannot be part of",
}
BLAMED = re.compile(r"EXECABORT .* \(in '(.+?)' on '(.+)'\)")


class Crossed(Exception):
    """The cluster has refused a command for its keys. The argument is the reason."""


class ClusterConnection(Connection):
    """Raises `Crossed` instead of returning such an error."""

    def call(self, *args: object) -> object:
        return self.pipeline([args])[0]

    def pipeline(self, commands: list) -> list:
        replies = super().pipeline([with_declared_keys(list(words)) for words in commands])
        for reason, pattern in REFUSALS.items():
            if any(re.match(pattern, str(reply)) for reply in replies):
                raise Crossed(reason)
        return replies


class ShardEpisode(Episode):
    """Ignores case in errors: one that repeats the name of its command has it in lowercase after a call."""

    def _compare(self, commands: list, larder: list, redis: list) -> None:
        def folded(ours: object, theirs: object) -> object:
            return theirs if isinstance(ours, Refused) and str(ours).lower() == str(theirs).lower() else ours

        if commands and commands[-1] == [b"EXEC"] and BLAMED.search(str(larder[-1])):
            redis = [*redis[:-1], self._later_abort(commands, larder[-1], redis[-1])]
        super()._compare(commands, list(map(folded, larder, redis)), redis)

    def _later_abort(self, commands: list, wanted: object, reply: object) -> object:
        """Repeats an aborted transaction on the single node without each command that it blames, until it gives `wanted`.

        If commands fail in several shards, the cluster may name any of them. Returns the last reply.
        """
        commands = list(commands)
        while str(reply).lower() != str(wanted).lower() and (blamed := BLAMED.search(str(reply))):
            name, key = (part.encode() for part in blamed.groups())
            failed = [words for words in commands if words[0].lower() == name and key in words[1:]]
            if not failed:
                break
            commands.remove(failed[0])
            reply = self.redis.pipeline(commands)[-1]
        return reply


def with_declared_keys(words: list) -> list:
    """Has a script declare each of its arguments as a key. They are then in several slots."""
    # That would change the meaning of a script that reads `KEYS`.
    if words[0] != b"EVAL" or words[2:3] != [b"0"] or b"KEYS" in words[1]:
        return words
    return [*words[:2], b"%d" % len(words[3:]), *words[3:], *words[3:]]


def run_episode(node: Server, single: Server, seed: int, step_count: int, counts: collections.Counter) -> None:
    """Raises `Differs` at the first difference."""
    commands, known = described(single.connect()), described(node.connect())
    commands = {
        name: one
        for name, one in commands.items()
        if name in known and one.group not in LEFT_OUT_GROUPS and not LEFT_OUT & {name, name.partition("|")[0]}
    }
    drawer, episode = Drawer(random.Random(seed), commands), ShardEpisode(node, single, 2 + seed % 2)
    episode.larder.__class__ = ClusterConnection
    for _ in range(step_count):
        step = drawer.step()
        if step[0][0] != b"XADD" and any(b"XADD" in words and b"*" in words for words in step):
            continue
        try:
            episode.run(("both", step))
            counts["equal"] += 1
        except Crossed as error:
            counts[error.args[0]] += 1
            for client in episode.larder, episode.redis:
                client.call("UNWATCH")
    episode.larder.__class__ = Connection
    episode.compare_keys()


def main() -> int:
    """Returns the exit status."""
    parser = argument_parser(__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--episodes", type=int, default=6, help="for each kind of database")
    parser.add_argument("--steps", type=int, default=1500)
    parser.add_argument("--redis", action="store_true")
    options, failed_count = parser.parse_args(), 0
    single = RedisServer("--hz 500") if options.redis else Server()
    with single, Cluster("--stream-node-max-entries 3 --stream-node-max-bytes 0") as cluster:
        single.start()
        for kind, change in (("detached", lambda: detach(cluster, 0)), ("spread", lambda: spread(cluster, 0, 4))):
            change()
            counts: collections.Counter = collections.Counter()
            for seed in range(options.seed, options.seed + options.episodes):
                try:
                    run_episode(cluster.nodes[seed % len(cluster.nodes)], single, seed, options.steps, counts)
                except Differs as error:
                    failed_count += 1
                    print(f"DIFFERS  {kind}, seed {seed}: {error.args[0]}\n{error.args[1]}", flush=True)
            print(f"{kind}: {dict(counts)}", flush=True)
    return min(failed_count, 1)


if __name__ == "__main__":
    sys.exit(main())
