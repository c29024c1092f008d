"""A limit of the server undoes a whole transaction or script, and with ATOMIC so does any error.

Each limit is a function, which meets it in every *way*: with one command, in MULTI, over HTTP, in a script, in a script in MULTI,
and in a function. Each runs in three *places*:

    limit       function            one node    through a follower    across shards
    memory      memory              yes         yes                   yes
    disk        full_disk           yes         yes                   yes
    quota       database_quota      yes         yes                   yes
                bucket_quota        yes         yes                   (1)
    size        size                yes         yes                   yes
    queue       full_queue          yes         yes                   yes (2)
    damage      damage              yes         yes                   yes
    shard       other_shard         (3)         yes                   yes

1. Blobs are in shard 0, so a transaction in a spread database meets the limit `shard` first.
2. A script over several slots cannot use a queue, so it meets the limit `shard` first. That is tested instead.
3. One node has one shard.

Across shards, the command that fails runs once in the shard that decides, and once in the one that prepares.
"""

import contextlib
import json
import os
import re
import select

import pytest

from tests.harness import ROOT, Cluster, Http, Refused, encode, wait_until
from tests.harness.catalog import change
from tests.harness.confined import HAS_NAMESPACES, Confined
from tests.harness.disk import Disk
from tests.harness.files import contents
from tests.harness.health import QUIET_DISK
from tests.harness.shards import key_in, node_of, shards_of, slot_of, spread, stabilize, wait_until_settled

# It catches errors, which must not keep a limit from aborting it once it has written.
CATCHING = "for _, command in ipairs(cjson.decode(ARGV[1])) do redis.pcall(unpack(command)) end return 'done'"
RAISING = CATCHING.replace("pcall", "call")
LIBRARY = f"""#!lua name=aborts
redis.register_function('catching', function(KEYS, ARGV) {CATCHING} end)
redis.register_function{{function_name='atomic', flags={{'atomic'}}, callback=function(KEYS, ARGV) {RAISING} end}}
"""
MEGABYTE = b"x" * 1_000_000
MEMORY_FLAGS = "--maxmemory-clients 16mb"
DISK_FLAGS, DISK_BYTES = (
    f"{QUIET_DISK} --segment-bytes 1mb --partitions 4 --blob-free-min 0 --compression none",
    128 << 20,
)
DAMAGE_FLAGS = "--compression none --partitions 4"
needs_disk = pytest.mark.skipif(not os.access("/dev/loop-control", os.W_OK), reason="loop devices need root")


class Place:
    """A node and a database with two keys: a counter, and the subject of the command that fails."""

    def __init__(self, find_node, db=0, keys=("counter", "subject")):
        self.find_node, self.db, self.keys = find_node, db, keys
        self.counter, self.subject = keys
        # The command that changes the counter.
        self.change = "INCR"
        self.connect()
        self.ok("FUNCTION", "LOAD", "REPLACE", LIBRARY)

    def connect(self):
        self.node = self.find_node()
        self.client, self.listener = self.node.connect(), self.node.connect()
        self.ok("SELECT", self.db)
        assert self.listener.call("SUBSCRIBE", "news")[0] == b"subscribe"

    def ok(self, *command):
        reply = self.client.call(*command)
        assert not isinstance(reply, Refused), (command[:2], reply)
        return reply

    def commands(self, failing):
        return [[self.change, self.counter], ["PUBLISH", "news", "early"], failing, [self.change, self.counter]]

    def check(self, ways, failing, code):
        self.ok("SET", self.counter, 7)
        for way in ways:
            self.check_way(way, failing, code)

    def check_way(self, way, failing, code):
        reply, cell = way(self, self.commands(failing)), (way.__name__, failing[0], self.keys)
        assert isinstance(reply, Refused) and re.search(code, str(reply)), (cell, str(reply)[:300])
        assert self.ok("GET", self.counter) == b"7", cell
        self.ok("PUBLISH", "news", "late")
        assert self.listener.read()[-1] == b"late", cell

    def check_amid_failovers(self, ways, failing, code):
        """A full disk and damage make a leader hand over. The counter stays 7."""
        for way in ways:
            self.check_way(way, failing, code)


def alone(place, commands):
    return place.client.call(*commands[2])


def multi(place, commands):
    return place.client.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]


def script(place, commands, source=CATCHING):
    return place.client.call("EVAL", source, 2, *place.keys, json.dumps(commands))


def script_in_multi(place, commands):
    return multi(place, [commands[0], ("EVAL", CATCHING, 2, *place.keys, json.dumps(commands[1:]))])


def function(place, commands, name="catching"):
    return place.client.call("FCALL", name, 2, *place.keys, json.dumps(commands))


def http(place, commands, option=""):
    with contextlib.closing(place.node.http()) as api:
        reply = api.request("POST", f"/v1/multi-exec?db={place.db}{option}", commands)
    return reply.json() if reply.status == 200 else Refused(reply.json()["error"])


def atomic_multi(place, commands):
    return multi(place, [*commands[:2], ("ATOMIC",), *commands[2:]])


def atomic_script(place, commands):
    return script(place, commands, f"#!lua flags=atomic,allow-cross-slot-keys\n{RAISING}")


def atomic_function(place, commands):
    return function(place, commands, "atomic")


def atomic_http(place, commands):
    return http(place, commands, "&atomic=true")


def atomic_with_key(place, commands):
    return multi(place, [("ATOMIC", "a key of another slot"), *commands])


def atomic_batch(place, commands):
    with contextlib.closing(place.node.http()) as api:
        reply = api.request("POST", f"/v1/batch?db={place.db}", {"commands": commands, "rollback": True})
    return reply.json() if reply.status == 200 else Refused(reply.json()["error"])


def script_in_atomic_multi(place, commands):
    return atomic_multi(place, [commands[0], ("EVAL", RAISING, 2, *place.keys, json.dumps(commands[1:]))])


TRANSACTIONS = [multi, http, atomic_multi]
SCRIPTS = [script, script_in_multi, function]
WAYS = [alone, *TRANSACTIONS, *SCRIPTS]
ATOMIC = [atomic_multi, atomic_with_key, atomic_http, atomic_batch, atomic_script, atomic_function]


def memory(place):
    place.ok("SET", place.subject, MEGABYTE)
    place.check(WAYS, ["SETRANGE", place.subject, "100000000", "x"], "OOM")
    place.check(TRANSACTIONS + SCRIPTS, ["MGET", *[place.subject] * 56], "OOM")
    assert place.ok("STRLEN", place.subject) == len(MEGABYTE)


def full_disk(places, disks):
    """RENAME adds no data, so nothing refuses it in advance. But its record is larger than all the space that a node can free."""
    for place in places:
        place.ok("SET", place.counter, 7)
        place.ok("SETRANGE", place.subject, 16_000_000, "x")
    for place in places:
        for disk in disks:
            disk.fill()
        place.change, moved = "DEL", f"{{{place.subject}}}moved"
        place.check_amid_failovers(WAYS, ["RENAME", place.subject, moved], "MISCONF.*no space left")
        place.check_amid_failovers([alone], ["COPY", place.subject, place.counter, "REPLACE"], "MISCONF")


def database_quota(place):
    place.ok("QUOTA", "SET", "database-bytes", place.db, "1mb")
    failing = ["SETRANGE", place.subject, "2000000", "x"]
    # The leader of another shard learns of the quota a moment later.
    wait_until(lambda: place.client.call(*failing) != 2000001 or not place.ok("DEL", place.subject), "a refusal")
    place.check(WAYS, failing, "QUOTA database")
    place.check([alone], ["MSET", place.counter, 8, place.subject, MEGABYTE * 2], "QUOTA database")
    assert place.ok("EXISTS", place.subject) == 0
    place.ok("QUOTA", "DEL", "database-bytes", place.db)
    wait_until(lambda: place.client.call(*failing) == 2000001, "the quota has ended")


def bucket_quota(place):
    place.ok("BLOB", "CREATE", "box")
    place.ok("QUOTA", "SET", "bucket-bytes", "box", 5)
    place.check(WAYS, ["BLOB", "PUT", "box", "invoice", "too long"], "QUOTA bucket")
    place.check([alone, *TRANSACTIONS], ["BLOB", "PUT", "box", "invoice", "x" * 50_000], "QUOTA bucket")
    place.ok("QUOTA", "DEL", "bucket-bytes", "box")
    place.check(SCRIPTS, ["BLOB", "PUT", "box", "invoice", "x" * 50_000], "TOOLARGE")
    wait_until(lambda: not any(node.blob_files() for node in place.nodes), "the staged files are removed")


def size(place):
    place.ok("HSET", place.subject, "field", MEGABYTE * 2)
    place.check(WAYS, ["HRANDFIELD", place.subject, "-600", "WITHVALUES"], "larger than 1 GiB")
    place.ok("DEL", place.subject)
    place.ok("BF.RESERVE", place.subject, "1e-300", 1, "EXPANSION", 1)
    # Alone, it has a reply for each item.
    place.check(TRANSACTIONS + SCRIPTS, ["BF.MADD", place.subject, *map(str, range(200))], "smallest error rate")
    assert place.ok("BF.CARD", place.subject) == 0


def full_queue(place):
    failing = ["ADDJOB", place.subject, "second", "0"]
    place.ok("QSET", place.subject, "MAXLEN", 1)
    place.ok("ADDJOB", place.subject, "first", 0)
    for code in ("MAXLEN", "PAUSED"):
        place.check([alone, *TRANSACTIONS], failing, code)
        place.check(SCRIPTS, failing, code if place.db == 0 else "CROSSSLOT")
        place.ok("PAUSE", place.subject, "in")
    assert place.ok("QLEN", place.subject) == 1


def store_precious(places):
    """Returns the values, which differ."""
    values = [os.urandom(160_000) for _ in places]
    for place, value in zip(places, values, strict=True):
        place.ok("MSET", place.counter, 7, place.subject, value)
    return values


def overwrite(path, offset, data):
    """A checkpoint may have deleted the file."""
    with contextlib.suppress(FileNotFoundError), path.open("r+b") as segment:
        segment.seek(offset)
        segment.write(data)


def damage_value(node, value):
    """Damages each copy of the value in the journals of a node. Returns their files and offsets."""
    damaged = []
    for path, content in contents(node.dir, "**/*.seg").items():
        for found in re.finditer(re.escape(value[100:200]), content):
            overwrite(path, found.start(), bytes(100))
            damaged.append((path, found.start()))
    return damaged


def spill(cluster, node):
    """A restart leaves the large values of a checkpoint on disk. Returns their number."""
    node.call("SAVE")
    node.restart()
    wait_until_settled(cluster)
    with contextlib.closing(Http(node.admin_port)) as admin:
        return int(re.search(rb"\nlarder_keys_spilled (\d+)", admin.request("GET", "/metrics").body)[1])


def damage(place):
    # Its node was restarted, so that the values are only on disk.
    place.connect()
    for failing in (["GET", place.subject], ["APPEND", place.subject, "x"], ["RENAME", place.subject, place.counter]):
        place.check_amid_failovers(WAYS, failing, "could not be read")


def other_shard(place):
    place.ok("SET", place.subject, "text")
    place.check(WAYS, ["MOVE", place.subject, str(1 - place.db)], "CROSSSHARD")
    if place.db != 0:
        place.check(SCRIPTS, ["DBSIZE"], "CROSSSLOT")


def errors_of_commands(place):
    place.ok("SET", place.subject, "text")
    place.check([*ATOMIC, script_in_atomic_multi], ["LPUSH", place.subject, "x"], "WRONGTYPE")
    place.check(ATOMIC, ["SET", place.subject, "x", "IFVER", "999999"], "PRECONDITION")
    place.check(ATOMIC, ["JSON.SET", f"{{{place.subject}}}new", "$", "1", "IFVER", "999999"], "PRECONDITION")
    place.check([atomic_multi], ["INCR", place.subject], f"not an integer.* \\(in 'incr' on '{place.subject}'\\)")
    for way in (multi, http, script, function):
        place.ok("DEL", place.counter)
        assert not isinstance(way(place, place.commands(["LPUSH", place.subject, "x"])), Refused), way.__name__
        assert (place.ok("GET", place.counter), place.listener.read()[-1]) == (b"2", b"early"), "as in Redis"
    for way in ATOMIC:
        place.ok("DEL", place.counter)
        assert not isinstance(way(place, place.commands(["APPEND", place.subject, "!"])), Refused), way.__name__
        assert (place.ok("GET", place.counter), place.listener.read()[-1]) == (b"2", b"early")
    assert place.ok("GET", place.subject) == b"text" + b"!" * len(ATOMIC)


CAUSES = [memory, database_quota, size, full_queue, errors_of_commands]


def meet(cause, place):
    place.ok("DEL", *place.keys)
    cause(place)


def through_a_follower(cluster):
    return Place(cluster.follower)


def ordered_shards(cluster):
    """The shards of database 1. The first one decides, and the other one prepares."""
    return sorted(shards_of(cluster.leader(), 1), key=lambda shard: shard["shard"])


def across_shards(cluster):
    """Returns two places. The subject of the first is in the shard that prepares."""
    shards = ordered_shards(cluster)
    return [
        Place(cluster.follower, 1, (key_in(one, "counter"), key_in(other, "subject")))
        for one, other in (shards, shards[::-1])
    ]


def with_shards(cluster, count=2):
    """Spreads database 1."""
    spread(cluster, 1, count)
    return stabilize(cluster)


@pytest.fixture(scope="module")
def shared():
    with Cluster(MEMORY_FLAGS, "--partitions 4") as cluster:
        yield with_shards(cluster)


@pytest.mark.parametrize("cause", [*CAUSES, bucket_quota])
def test_on_one_node(start_server, cause):
    server = start_server(MEMORY_FLAGS, http=True)
    place = Place(lambda: server)
    place.nodes = [server]
    cause(place)


@pytest.mark.parametrize("cause", [*CAUSES, bucket_quota, other_shard])
def test_through_a_follower(shared, cause):
    place = through_a_follower(shared)
    place.nodes = shared.nodes
    meet(cause, place)


@pytest.mark.parametrize("cause", [*CAUSES, other_shard])
def test_across_shards(shared, cause):
    for place in across_shards(shared):
        meet(cause, place)
        place.ok("DEL", *place.keys)


@pytest.mark.long
@needs_disk
@pytest.mark.netns
def test_a_full_disk_on_one_node(start_server):
    server = start_server(DISK_FLAGS, http=True, start=False)
    with contextlib.closing(Disk(server.dir, server.home / "disk.img", DISK_BYTES)) as disk:
        server.start()
        full_disk([Place(lambda: server)], [disk])


@pytest.mark.long
@needs_disk
@pytest.mark.netns
@pytest.mark.elections
def test_full_disks_through_a_follower_and_across_shards(start_cluster):
    cluster = with_shards(start_cluster(DISK_FLAGS, disk_bytes=DISK_BYTES))
    full_disk([through_a_follower(cluster), *across_shards(cluster)], [node.disk for node in cluster.nodes])


def test_damage_on_one_node(start_server):
    server = start_server(DAMAGE_FLAGS, http=True)
    place = Place(lambda: server)
    [value] = store_precious([place])
    place.ok("SAVE")
    server.restart()
    assert damage_value(server, value)
    damage(place)


@pytest.mark.long
@pytest.mark.elections
def test_damage_through_a_follower_and_across_shards(start_cluster):
    cluster = with_shards(start_cluster(DAMAGE_FLAGS))
    places = [*across_shards(cluster), through_a_follower(cluster)]
    values = store_precious(places)
    cluster.allow_elections()
    # A member with a good copy would repair the others.
    for node in cluster.nodes:
        wait_until(lambda node=node: len(values) <= spill(cluster, node), "the values are only on disk")
    assert all(damage_value(node, value) for node in cluster.nodes for value in values)
    for place in places:
        damage(place)


def test_a_script_catches_a_limit_before_its_first_write_in_a_spread_database(shared):
    one_slot = Place(shared.follower, 1, ("{one}counter", "{one}subject"))
    one_slot.ok("QUOTA", "SET", "database-bytes", 1, "1mb")
    wait_until(lambda: all(node.call("QUOTA", "LIST") for node in shared.nodes), "all nodes know the quota")
    for place in (one_slot, *across_shards(shared)):
        place.ok("DEL", *place.keys)
        large = ["SETRANGE", place.subject, "2000000", "x"]
        for failing in (["DBSIZE"], ["MOVE", place.subject, "0"], large):
            commands = json.dumps([failing, ["INCR", place.counter]])
            catching = ("EVAL", CATCHING, 2, *place.keys, commands)
            assert place.ok(*catching) == b"done"
            assert multi(place, [("GET", place.counter), catching, ("GETDEL", place.counter)]) == [b"1", b"done", b"2"]
        assert place.ok("EXISTS", place.subject) == 0
    one_slot.ok("QUOTA", "DEL", "database-bytes", 1)
    wait_until(lambda: not any(node.call("QUOTA", "LIST") for node in shared.nodes), "the quota has ended")


def test_a_script_without_keys_cannot_catch_a_limit_after_a_write_in_any_shard(shared):
    keyless = ("EVAL", "redis.pcall('DBSIZE')", 0)
    for place in across_shards(shared):
        place.ok("SET", place.counter, 7)
        place.ok("DEL", place.subject)
        assert "CROSSSLOT" in str(multi(place, [("DEL", *place.keys), keyless]))
        assert place.ok("GET", place.counter) == b"7"


def test_a_script_without_keys_undoes_its_own_messages_across_shards(shared):
    place = across_shards(shared)[0]
    keyless = ("EVAL", "#!lua flags=atomic\nredis.call('publish', 'news', 'early') error('no')", 0)
    place.ok("MSET", place.counter, 1, place.subject, 1)
    assert multi(place, [("DEL", *place.keys), keyless])[0] == 2
    place.ok("PUBLISH", "news", "late")
    assert place.listener.read()[-1] == b"late"


def pop_and_sort(key, *count):
    """Commands that fail unless SPOP takes the member that is no number. They do so in half of their runs."""
    return [("DEL", key), ("SADD", key, 1, "text"), ("SPOP", key, *count), ("SORT", key)]


@pytest.mark.long
def test_no_command_fails_after_the_decision(shared):
    toss = ("EVAL", "assert(math.random(0, 1) == redis.call('TIME')[2] % 2)", 0)
    for place in across_shards(shared):
        place.ok("SET", place.counter, 0)
        count = 0
        for _ in range(20):
            for risky in (pop_and_sort(place.subject), pop_and_sort(place.subject, 1), [toss]):
                reply = multi(place, [("ATOMIC",), ("INCR", place.counter), ("DEL", place.subject), *risky])
                count += isinstance(reply, list)
                assert str(reply).startswith("EXECABORT") or not any(isinstance(one, Refused) for one in reply), reply
                assert place.ok("GET", place.counter) == b"%d" % count
        assert 0 < count < 60


def prepare(place, deciding_shard, make_commands):
    """Returns a connection whose atomic transaction has passed its trial. It is decided when the channel `go` gets a subscriber."""
    delay = ("EVAL", "repeat until redis.call('PUBSUB', 'NUMSUB', 'go')[2] == 1", 0)
    client, unlocked = place.node.connect(), key_in(deciding_shard, "unlocked")
    client.call("SELECT", 1)
    for _ in range(1000):
        client.pipeline([("MULTI",), ("ATOMIC",), delay, ("INCR", place.counter), *make_commands()])
        client.send(encode("EXEC"))
        while not select.select([client.socket], [], [], 0)[0]:
            if str(place.client.call("GET", unlocked)).startswith("BUSY"):
                return client
        assert re.search("'sort'|PRECONDITION", str(client.read()))
    raise AssertionError("no trial has passed")


@pytest.mark.long
@pytest.mark.elections
def test_a_new_leader_repeats_the_choices_of_the_trial(start_cluster):
    """Meanwhile, its partition gets other versions, and a setting forbids one of the commands."""
    cluster = with_shards(start_cluster("--partitions 4 --busy-reply-threshold 10"), 3)
    first, *others = ordered_shards(cluster)
    second = next(
        shard for shard in others if shard["leader"] not in (first["leader"], cluster.member_id(cluster.leader()))
    )
    deciding, preparing = (node_of(cluster, shard["leader"]) for shard in (first, second))
    place = Place(lambda: deciding, 1, (key_in(first), key_in(second)))
    # A run that draws again has one chance in 16.
    long, *sets = (f"{{{place.subject}}}{number}" for number in range(5))

    def make_commands():
        place.ok("SET", place.subject, 0)
        conditional = ("SET", place.subject, 2, "IFVER", place.ok("OBJECT", "VERSION", place.subject) + 1)
        pops = (command for key in sets for command in pop_and_sort(key))
        return [("SET", place.subject, 1), conditional, *pops, ("SETRANGE", long, 2 << 20, "x")]

    with prepare(place, first, make_commands) as client, deciding.connect() as signal:
        neighbors = {key_in(second, f"neighbor-{number}") for number in range(20)}
        for key in neighbors:
            if slot_of(key) != slot_of(place.subject):
                place.ok("SET", key, 1)
        for node in cluster.nodes:
            change(node, "CONFIG", "SET", "proto-max-bulk-len", "1mb")
        preparing.stop()
        signal.call("SUBSCRIBE", "go")
        assert client.read()[2] == 1
    assert place.ok("EXISTS", long)
    assert [place.ok("SMEMBERS", key) for key in sets] == [[b"1"]] * 4
    assert (place.ok("GET", place.subject), place.ok("STRLEN", long)) == (b"2", (2 << 20) + 1)


@pytest.mark.long
def test_a_page_that_is_damaged_after_the_trial_stops_the_member(start_cluster):
    """The intent stays, so the transaction is applied whole once the page can be read."""
    flags = "--partitions 2 --busy-reply-threshold 10 --compression none --maxmemory 1 --collection-page-bytes 512"
    cluster = with_shards(start_cluster(flags, size=1))
    (node,), (first, second) = cluster.nodes, ordered_shards(cluster)
    place, value = Place(lambda: node, 1, (key_in(first), key_in(second))), os.urandom(2000)
    other, copy = (f"{{{place.subject}}}{name}" for name in ("other", "copy"))

    def has_spilled():
        return int(node.info("memory")["used_memory"]) < 2 << 20

    place.ok("RPUSH", place.subject, *[value] * 2000)
    wait_until(has_spilled, "half of the pages have left memory")
    with prepare(place, first, lambda: [("INCR", other), ("SORT", place.subject, "ALPHA", "STORE", copy)]) as client:
        wait_until(has_spilled, "they have left it again")
        damaged = damage_value(node, value)
        place.listener.send(encode("SUBSCRIBE", "go"))
        with pytest.raises(ConnectionError):
            client.read()
    assert node.wait() == 6 and "a decided transaction needs a page" in node.log()
    for path, offset in damaged:
        overwrite(path, offset, value[100:200])
    node.start()
    wait_until_settled(cluster)
    place.connect()
    assert place.ok("MGET", place.counter, other) == [b"1", b"1"]
    assert place.ok("LLEN", copy) == 2000


@pytest.mark.long
def test_other_sizes_abort(server):
    place = Place(lambda: server)
    place.ok("SADD", place.subject, MEGABYTE * 2)
    place.check([multi, script], ["SRANDMEMBER", place.subject, "-600"], "larger than 1 GiB")
    place.ok("BF.RESERVE", "exact", "1e-300", 1, "EXPANSION", 1)
    place.check([multi, script], ["BF.MADD", "exact", *map(str, range(200))], "smallest error rate")
    place.ok("BF.RESERVE", "small", 0.01, 2, "NONSCALING")
    place.check(ATOMIC, ["BF.MADD", "small", *"abcde"], "full")
    place.ok("BLOB", "CREATE", "box")
    many = "redis.call('incr', KEYS[1]) for i = 1, 65540 do redis.call('blob', 'put', 'box', i, 'x') end"
    place.check([lambda place, _: script(place, [], many)], ["BLOB"], "cannot store more blobs")


@pytest.mark.long
@pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")
def test_a_script_at_the_memory_limit_of_lua_keeps_its_job(start_server):
    server = start_server(kind=Confined, group_bytes=256 << 20)
    server.call("RPUSH", "jobs", "one")
    grow = "local t = {} for i = 1, 1e5 do t[i] = string.rep('x', 1e6) .. i end"
    callers = ("pcall(f)", "coroutine.resume(coroutine.create(f))", "coroutine.wrap(f)()")
    for body in (grow, *(f"local function f() {grow} end {caller} return 1" for caller in callers)):
        assert "not enough memory" in str(server.call("EVAL", f"redis.call('lpop', KEYS[1]) {body}", 1, "jobs"))
        assert server.call("LRANGE", "jobs", 0, -1) == [b"one"]


def test_a_scripts_own_error_is_no_limit(server):
    assert server.call("EVAL", "redis.call('incr', 'n') pcall(error, 'printer: not enough memory') return 1", 0) == 1
    assert "printer" in str(server.call("EVAL", "redis.call('incr', 'n') error('printer: not enough memory')", 0))
    assert server.call("GET", "n") == b"2"


def test_an_abort_wakes_nobody(server):
    place, blocked, watching = Place(lambda: server), server.connect(), server.connect()
    place.ok("CONFIG", "SET", "notify-keyspace-events", "KEA")
    place.listener.call("PSUBSCRIBE", "__key*")
    blocked.send(b"BLPOP jobs 0\r\n")
    wait_until(lambda: server.info("clients")["blocked_clients"] == "1", "the client waits")
    assert watching.call("WATCH", "jobs") == b"OK"
    assert "NOBUCKET" in str(multi(place, [("ATOMIC",), ("RPUSH", "jobs", "early"), ("BLOB", "PUT", "no", "a", "x")]))
    assert watching.pipeline([("MULTI",), ("PUBLISH", "news", "late"), ("EXEC",)])[-1] == [1]
    assert place.listener.read()[-1] == b"late"
    place.ok("RPUSH", "jobs", "late")
    assert blocked.read() == [b"jobs", b"late"]


def test_the_key_of_atomic_is_only_for_the_routing_of_clients(server):
    [[_, arity, _, *first_last_step, _, _, key_specs, _]] = server.call("COMMAND", "INFO", "ATOMIC")
    assert (arity, first_last_step, key_specs) == (-1, [1, 1, 1], [])
    assert server.call("ACL", "SETUSER", "ann", "on", ">secret", "+@transaction", "+incr", "~mine") == b"OK"
    with server.connect("ann", "secret") as ann:
        assert ann.pipeline([("MULTI",), ("ATOMIC", "other"), ("INCR", "mine"), ("EXEC",)])[-1] == [b"OK", 1]
        _, refusal, outcome = ann.pipeline([("MULTI",), ("ATOMIC", "INCR", "mine"), ("EXEC",)])
    assert "wrong number of arguments" in str(refusal) and "EXECABORT" in str(outcome)


def test_atomic_refuses_what_cannot_be_undone(server):
    place = Place(lambda: server)
    assert "without MULTI" in str(server.call("ATOMIC"))
    for command in (["CONFIG", "SET", "timeout", "9"], ["FUNCTION", "FLUSH"], ["CLIENT", "SETNAME", "x"]):
        place.check([atomic_multi], command, "cannot be undone")
    assert place.ok("CONFIG", "GET", "timeout") == [b"timeout", b"0"]
    reply = multi(place, [("SWAPDB", 0, 1), ("SELECT", 1), ("FLUSHALL",), ("ATOMIC",), ("RENAME", "a", "b")])
    assert "no such key" in str(reply)
    assert place.ok("GET", "counter") == b"7"


def test_an_upload_outlasts_an_abort(server):
    place = Place(lambda: server)
    place.ok("BLOB", "CREATE", "box")
    place.ok("SET", "subject", "text")
    with contextlib.closing(server.http()) as api:
        upload = api.request("POST", "/v1/blobs/box/film").json()["upload"]
        assert api.request("PUT", f"/v1/blobs/box/film?upload={upload}", MEGABYTE).status < 300
        commands = [("ATOMIC",), ("BLOB", "COMMIT", "box", "film", upload), ("BLOB", "PUT", "box", "large", MEGABYTE)]
        assert "WRONGTYPE" in str(multi(place, [*commands, ("LPOP", "subject")]))
        assert [api.request("GET", f"/v1/blobs/box/{name}").status for name in ("film", "large")] == [404, 404]
        assert len(multi(place, commands)) == 3
        assert [api.request("GET", f"/v1/blobs/box/{name}").body for name in ("film", "large")] == [MEGABYTE] * 2
    wait_until(lambda: len(server.blob_files()) == 2, "no other file is left")


def test_an_atomic_script_can_be_killed_after_a_write(start_server):
    server = start_server("--busy-reply-threshold 10")
    client = server.connect()
    client.send(b"""EVAL "#!lua flags=atomic\\nredis.call('set', 'k', 1) while true do end" 0\r\n""")
    wait_until(lambda: server.call("SCRIPT", "KILL") == b"OK", "the script is killed")
    assert "killed" in str(client.read())
    assert client.call("EXISTS", "k") == 0


def test_the_script_of_the_manual(server):
    [source] = re.findall(r"```lua\n(.*?)```", (ROOT / "docs/transactions.md").read_text(), re.DOTALL)
    server.call("SET", "from", 10)
    assert server.call("EVAL", source, 2, "from", "to", 7) is None
    assert str(server.call("EVAL", source, 2, "from", "to", 7)).startswith("FUNDS")
    assert server.call("MGET", "from", "to") == [b"3", b"7"]
