"""Flips bits in different values on all three members, in shard 0 and in another shard. No read fails, and no member is replaced.

In each round, one of these meets the damage first:

    read      a client, on each member's own copy
    scrub     SCRUB
    compact   COMPACT
    restart   the start of all members, after kill -9
    write     a follower that applies a change of the damaged value

Afterwards, a scrub must find nothing. At the end, every value is read from every member.
"""

import argparse
import random
import sys

from tests.harness import Cluster, Node
from tests.harness.damage import FINDABLE, compact, damage, persistence, scrub, wait_until_repaired
from tests.harness.modules import argument_parser
from tests.harness.replicated_values import (
    Item,
    check,
    check_none_replaced,
    directory_of,
    leader_of,
    load,
    write_and_apply,
    write_to_all,
)
from tests.harness.shards import detach, wait_until_settled

FINDERS = ("read", "restart", "write", "scrub", "compact")
CHANGEABLE = ("string", "small", "hash", "list", "bitmap")
ITEMS_PER_MEMBER = 2


def choose(cluster: Cluster, items: list[Item], dice: random.Random) -> dict[Node, list[Item]]:
    """Returns some items for each member. All have different keys."""
    by_kind = {kind: [item for item in items if item.kind == kind] for kind in sorted({item.kind for item in items})}
    chosen: dict[str, Item] = {}
    while len(chosen) < ITEMS_PER_MEMBER * len(cluster.nodes):
        item = dice.choice(dice.choice(list(by_kind.values())))
        chosen[item.key] = item
    return {node: list(chosen.values())[index :: len(cluster.nodes)] for index, node in enumerate(cluster.nodes)}


def play(cluster: Cluster, finder: str, items: list[Item], dice: random.Random) -> int:
    """Plays one round in the database of the items. Returns the number of damaged records."""
    db, nodes = items[0].db, cluster.nodes
    if finder == "write":
        # The other members then keep the old values in their checkpoints.
        compact(*nodes)
    chosen = choose(cluster, [item for item in items if finder != "write" or item.kind in CHANGEABLE], dice)
    heads = finder in ("read", "scrub", "compact") and dice.random() < 0.3
    count = sum(damage(directory_of(node, db), [one.name for one in chosen[node]], heads=heads) for node in nodes)
    if finder == "scrub":
        scrub(*nodes)
    elif finder == "compact":
        compact(*nodes)
    elif finder == "restart":
        # Without later records, damage at the end of a journal looks like a torn write.
        for _ in range(2):
            write_to_all(nodes[0], db)
        for node in nodes:
            node.kill()
        for node in nodes:
            node.spawn()
        cluster.wait_until_serving()
    elif finder == "write":
        leader = leader_of(cluster, db)
        changed = [item for node in nodes if node is not leader for item in chosen[node]]
        write_and_apply(cluster, leader, db, [item.change() for item in changed])
        for node in nodes:
            check(node, changed)
    for node in nodes:
        check(node, [item for some in chosen.values() for item in some])
    wait_until_repaired(*nodes)
    if finder == "write":
        compact(*nodes)
    return count


def run(options: argparse.Namespace) -> None:
    """Plays the rounds."""
    dice = random.Random(options.seed)
    with Cluster(FINDABLE, "--maxmemory 2mb", peers=True, elections=True) as cluster:
        cluster.write("first")
        detach(cluster, 1)
        cluster.prevent_elections()
        databases = [load(cluster, db) for db in (0, 1)]
        cluster.allow_elections()
        total = 0
        for number in range(options.rounds):
            finder = options.only or FINDERS[number % len(FINDERS)]
            count = play(cluster, finder, databases[number % 2], dice)
            check_none_replaced(cluster)
            repaired = [persistence(node, "damage_repaired") for node in cluster.nodes]
            print(f"round {number + 1}, {finder}: {count} records damaged; repairs since the last start: {repaired}")
            total += count
        for node in cluster.nodes:
            check(node, databases[0] + databases[1])
        wait_until_settled(cluster)
        assert options.rounds <= total, "too few records were damaged"
    print(f"{options.rounds} rounds, {total} damaged records, no member replaced")


def main() -> int:
    """Runs the rounds that the command line asks for."""
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--only", choices=FINDERS, help="what meets the damage in every round")
    options = parser.parse_args()
    print(f"seed {options.seed}")
    run(options)
    return 0


if __name__ == "__main__":
    sys.exit(main())
