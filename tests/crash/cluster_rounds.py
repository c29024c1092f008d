"""Breaks a cluster of three nodes under concurrent clients, and checks what the clients saw.

Each round has clients at all nodes, over RESP and HTTP, while something fails: nodes are killed (`kill -9`), stopped in the
middle (SIGSTOP), restarted, unplugged, or cut from each other in one direction or both; their disks lose power, fill up, hang
or are slow; nodes join and are removed. Then all faults end, and:

- every answer to reads, writes, compare-and-set and transactions must be explainable, key by key (`linearizability.py`);
- every acknowledged append must be in its list, once and in order;
- all nodes must hold the same keys and values;
- no client may have got an error;
- a minimum number of writes must be acknowledged before the faults, and again after them.

`--plant` is the negative control: it falsifies what the clients saw, once a stale read and once a lost write, and fails unless
both are reported. Prints a line per round; the exit status is 1 on any problem, and the directories are kept then.
"""

import contextlib
import copy
import itertools
import os
import random
import sys
import threading
import time

from tests.crash.cluster_client import Client, halves, is_pair
from tests.crash.linearizability import READ, Operation, plant_lost_write, plant_stale_read, problem
from tests.harness import Background, Cluster, Connection, Node, Refused, ServerDied, wait_until
from tests.harness.modules import argument_parser
from tests.harness.network import enter_namespace

REGISTER_COUNT, PAIR_COUNT, CLIENT_COUNT = 6, 2, 8
# Acknowledged writes before the faults of each round, and again after them.
WRITES_MIN = 100
# Shorter or longer than it takes the others to elect a leader.
FAULT_S = ((0.1, 1), (2, 4))
RECOVERY_S = 1.5
FLAGS = "--segment-bytes 1048576"
BALLAST_COUNT, BALLAST_BYTES = 60, 32768


def kill(nodes: list[Node]):
    """Kills nodes as one: those that another fault has left running."""
    running = [node for node in nodes if node.process]
    for node in running:
        node.process.kill()
    for node in running:
        node.kill()


def kill_leader(cluster: Cluster, _rng):
    """The leader is killed."""
    kill([cluster.last_leader()])


def kill_one(cluster: Cluster, rng):
    """Any node is killed."""
    kill([rng.choice(cluster.nodes)])


def kill_two(cluster: Cluster, rng):
    """A majority is killed."""
    kill(rng.sample(cluster.nodes, 2))


def kill_all(cluster: Cluster, _rng):
    """All nodes are killed at once."""
    kill(cluster.nodes)


def kill_again(cluster: Cluster, rng):
    """The leader is killed, started, and killed while it catches up."""
    node = cluster.last_leader()
    kill([node])
    node.spawn()
    time.sleep(rng.random())
    kill([node])


def restart_leader(cluster: Cluster, _rng):
    """The leader is stopped as an operator does it."""
    leader = cluster.last_leader()
    if leader.process and not leader.is_paused:
        leader.stop()


def pause_leader(cluster: Cluster, _rng):
    """The leader stands still, and goes on as if nothing had happened."""
    cluster.last_leader().pause()


def pause_one(cluster: Cluster, rng):
    """Any node stands still."""
    rng.choice(cluster.nodes).pause()


def unplug_leader(cluster: Cluster, _rng):
    """Nobody reaches the leader."""
    cluster.unplug(cluster.last_leader())


def unplug_one(cluster: Cluster, rng):
    """Nobody reaches some node."""
    cluster.unplug(rng.choice(cluster.nodes))


def cut_leader(cluster: Cluster, _rng):
    """The leader reaches clients and no node."""
    leader = cluster.last_leader()
    for other in cluster.nodes:
        if other is not leader:
            cluster.block(leader, other)
            cluster.block(other, leader)


def cut_pair(cluster: Cluster, rng):
    """Two nodes do not reach each other, and the third reaches both."""
    one, other = rng.sample(cluster.nodes, 2)
    cluster.block(one, other)
    cluster.block(other, one)


def mute_leader(cluster: Cluster, _rng):
    """The leader hears the others, and they do not hear it."""
    leader = cluster.last_leader()
    for other in cluster.nodes:
        if other is not leader:
            cluster.block(leader, other)


def deafen_leader(cluster: Cluster, _rng):
    """The others hear the leader, and it does not hear them."""
    leader = cluster.last_leader()
    for other in cluster.nodes:
        if other is not leader:
            cluster.block(other, leader)


def cut_power_leader(cluster: Cluster, _rng):
    """The leader loses power."""
    cluster.last_leader().cut_power()


def cut_power_two(cluster: Cluster, rng):
    """A majority loses power."""
    for node in rng.sample(cluster.nodes, 2):
        node.cut_power()


def cut_power_all(cluster: Cluster, _rng):
    """All nodes lose power at once."""
    for node in cluster.nodes:
        node.pause()
    for node in cluster.nodes:
        node.cut_power()


def fill(cluster: Cluster, node: Node):
    """The node's disk fills up, and clients write more than still fits into files that are there."""
    node.disk.fill()
    with contextlib.suppress(OSError):
        leader = cluster.last_leader()
        connection = Connection(leader.port, leader.host, timeout=1)
        try:
            for index in range(BALLAST_COUNT):
                connection.call("SET", f"ballast-{index}", os.urandom(BALLAST_BYTES).hex())
        finally:
            connection.close()


def fill_leader(cluster: Cluster, _rng):
    """The leader's disk is full."""
    fill(cluster, cluster.last_leader())


def fill_one(cluster: Cluster, rng):
    """Any node's disk is full."""
    fill(cluster, rng.choice(cluster.nodes))


def freeze_leader(cluster: Cluster, _rng):
    """The leader's disk hangs."""
    cluster.last_leader().disk.freeze()


def freeze_one(cluster: Cluster, rng):
    """Any node's disk hangs."""
    rng.choice(cluster.nodes).disk.freeze()


def slow_leader(cluster: Cluster, _rng):
    """The leader's disk is slow."""
    cluster.last_leader().disk.slow_down()


def slow_two(cluster: Cluster, rng):
    """The disks of a majority are slow."""
    for node in rng.sample(cluster.nodes, 2):
        node.disk.slow_down()


def replace_leader(cluster: Cluster, _rng):
    """The leader's machine is lost, disk and all. A new one joins, and the old one is removed."""
    lost = cluster.last_leader()
    kill([lost])
    wait_until(lambda: cluster.last_leader(other_than=lost).is_serving(), "another node leads")
    cluster.add()
    cluster.remove(lost)
    cluster.wait_for_voters()


def move_one(cluster: Cluster, rng):
    """Any node moves to another machine: a fourth joins, and the node is removed while it runs."""
    moved = rng.choice(cluster.nodes)
    cluster.add()
    cluster.remove(moved)
    cluster.wait_for_voters()


CHANGES = (move_one, replace_leader)
FAULTS = (kill_leader, pause_leader, *CHANGES, kill_one, restart_leader, kill_all, pause_one, kill_two, kill_again)
CUTS = (cut_leader, unplug_leader, mute_leader, cut_pair, deafen_leader, unplug_one)
DISK_FAULTS = (
    cut_power_leader,
    fill_leader,
    freeze_leader,
    slow_leader,
    cut_power_all,
    fill_one,
    cut_power_two,
    freeze_one,
    slow_two,
)


def wait_for_writes(clients: list[Client], threads: list[Background]):
    """Waits until WRITES_MIN more writes are acknowledged. Fails at once if a client has received an error."""
    target = sum(client.write_count for client in clients) + WRITES_MIN

    def is_reached() -> bool:
        errors = [error for client in clients for error in client.unexpected]
        assert not errors, f"unexpected: {errors[:3]}"
        assert not any(thread.done() for thread in threads), "a client has stopped"
        return sum(client.write_count for client in clients) >= target

    wait_until(is_reached, "writes are acknowledged")


def play(cluster: Cluster, name: str, faults: tuple, rng: random.Random) -> list[Client]:
    """Clients work while something fails and recovers. Returns them with their histories."""
    keys = [f"{name}-register-{index}" for index in range(REGISTER_COUNT)]
    keys += [f"{name}-pair-{index}" for index in range(PAIR_COUNT)]
    clients = [Client(f"c{index}", cluster.nodes, name, random.Random(rng.random())) for index in range(CLIENT_COUNT)]
    over = threading.Event()
    threads = [Background(client.run, keys, over.is_set) for client in clients]
    try:
        wait_for_writes(clients, threads)
        for fault in faults:
            fault(cluster, rng)
            time.sleep(rng.uniform(*rng.choice(FAULT_S)))
        cluster.heal()
        cluster.wait_until_serving()
        wait_for_writes(clients, threads)
        time.sleep(rng.uniform(0, RECOVERY_S))
    finally:
        over.set()
        for thread in threads:
            thread.result()
    return clients


def contents(node: Node) -> dict:
    """Every key and value as this node itself has them."""
    connection = node.connect()
    try:
        connection.call("READONLY")
        found, cursor = {}, b"0"
        while True:
            reply = connection.call("SCAN", cursor, "COUNT", 5000)
            assert not isinstance(reply, Refused), f"node {node.number}: SCAN after READONLY: {reply}"
            cursor, keys = reply
            types = connection.pipeline([("TYPE", key) for key in keys])
            reads = {b"string": lambda key: ("GET", key), b"list": lambda key: ("LRANGE", key, 0, -1)}
            known = [(key, reads[kind](key)) for key, kind in zip(keys, types, strict=True) if kind in reads]
            values = connection.pipeline([words for _, words in known])
            found.update(zip((key for key, _ in known), map(str, values), strict=True))
            if cursor == b"0":
                return found
    finally:
        connection.close()


def settled(cluster: Cluster) -> dict:
    """What all nodes hold, once they hold the same."""
    found = []

    def is_same() -> bool:
        found[:] = [contents(node) for node in cluster.nodes]
        return all(one == found[0] for one in found)

    try:
        wait_until(is_same, "all nodes hold the same", timeout=30)
    except AssertionError as error:
        differing = {key for one in found for key in one if any(other.get(key) != one[key] for other in found)}
        shown = [f"{key}: {[one.get(key, '-')[-80:] for one in found]}" for key in sorted(differing)[:5]]
        raise AssertionError(f"{error}; {len(differing)} differ, {shown}") from error
    return found[0]


def histories(clients: list[Client], held: dict) -> dict[str, list[Operation]]:
    """By key, what all clients saw, and what is there at the end."""
    joined: dict[str, list[Operation]] = {}
    for client in clients:
        for key, operations in client.history.items():
            joined.setdefault(key, []).extend(operations)
    for key, operations in joined.items():
        values = {held.get(name.encode()) for name in (halves(key) if is_pair(key) else (key,))}
        value = values.pop()
        value = f"{value} and {values} at the end" if values else value and value[2:-1]
        now = time.monotonic()
        operations.append(Operation(READ, now, value=value, answered=now, client="at the end"))
    return joined


def lost_appends(client: Client, held: dict) -> str:
    """What is wrong with the list of one client."""
    text = held.get(client.list_key.encode(), "[]")
    found = [int(one) for one in text.replace("b'", "").replace("'", "").strip("[]").split(",") if one.strip()]
    lost = set(client.acknowledged) - set(found)
    if lost:
        return f"{client.list_key}: acknowledged and lost: {sorted(lost)[:10]}"
    # What was not acknowledged may come late, after what the client sent next over another connection.
    known = [one for one in found if one in set(client.acknowledged)]
    is_right = known == sorted(known) and len(found) == len(set(found) & set(range(1, client.appended + 1)))
    return "" if is_right else f"{client.list_key}: not each once and in order: {text[:300]}"


def check_round(clients: list[Client], held: dict) -> list[str]:
    """All problems of one round."""
    found = [f"unexpected: {one}" for client in clients for one in client.unexpected[:3]]
    found += [lost_appends(client, held) for client in clients]
    found += [f"{key}: {what}" for key, operations in histories(clients, held).items() if (what := problem(operations))]
    return [one for one in found if one]


def faults_of(index: int, rng: random.Random, node: Node) -> tuple:
    """What fails in a round: each kind in turn, then one or two at once. A change of members needs a majority: it comes alone."""
    kinds = (FAULTS, CUTS if node.network else (), DISK_FAULTS if node.disk else ())
    turns = [one for several in itertools.zip_longest(*kinds) for one in several if one]
    if index < len(turns):
        return (turns[index],)
    chosen = rng.sample(turns, 1 + index % 2)
    return tuple([one for one in chosen if one in CHANGES][:1] or chosen)


def run_rounds(options) -> int:
    """All rounds on one cluster. Returns how many problems there were."""
    begun, answered = time.monotonic(), 0
    with Cluster(FLAGS, elections=True) as cluster:
        for index in range(options.rounds):
            rng = random.Random(f"{options.seed}-{index}")
            faults = faults_of(index + options.first, rng, cluster.nodes[0])
            if options.only:
                faults = tuple(globals()[name] for name in options.only.split(","))
            names = ", ".join(fault.__name__ for fault in faults)
            round_begun = time.monotonic()
            try:
                clients = play(cluster, f"r{index}", faults, rng)
                problems = check_round(clients, settled(cluster))
            except (AssertionError, OSError, ServerDied) as error:
                clients, problems = [], [str(error)]
            operations = [one for client in clients for some in client.history.values() for one in some]
            known = sum(one.answered != float("inf") for one in operations)
            answered += known
            print(
                f"round {index:3} {names:30} answered {known:5}, unknown {len(operations) - known:3}, "
                f"{time.monotonic() - round_begun:4.1f} s",
                flush=True,
            )
            if problems:
                print("\n".join(f"  PROBLEM {one}" for one in problems[:10]), flush=True)
                cluster.close(keep=True)
                return len(problems)
    print(
        f"{options.rounds} rounds, seed {options.seed}: {answered} answers, all right; {time.monotonic() - begun:.0f} s"
    )
    return 0


def plant(options) -> int:
    """Falsifies what clients saw. Returns how many kinds went unreported."""
    with Cluster(FLAGS, elections=True) as cluster:
        clients = play(cluster, "planted", (), random.Random(options.seed))
        held = settled(cluster)
    unreported = 0
    for falsify in (plant_stale_read, plant_lost_write):
        joined = copy.deepcopy(histories(clients, held))
        key, operations = next((key, some) for key, some in joined.items() if not is_pair(key) and falsify(some))
        what = problem(operations)
        unreported += not what
        print(f"{falsify.__name__:20} {f'reported: {key}: {what}' if what else 'NOT REPORTED'}", flush=True)
    return unreported


def main() -> int:
    """The exit status."""
    options = argument_parser(__doc__)
    options.add_argument("--rounds", type=int, default=200)
    options.add_argument("--first", type=int, default=0, help="the round that the faults begin with")
    options.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    options.add_argument("--only", default="", help="only these faults, with commas between them")
    options.add_argument("--plant", action="store_true", help="see whether planted errors are noticed")
    options = options.parse_args()
    enter_namespace()
    print(f"seed {options.seed}")
    return 1 if (plant if options.plant else run_rounds)(options) else 0


if __name__ == "__main__":
    sys.exit(main())
