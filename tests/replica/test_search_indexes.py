"""A replica copies the definitions of its primary's search indexes, and continues without those that it cannot copy."""

import pytest

from tests.harness import Refused, encode, wait_until
from tests.harness import rdb_writer as rdb
from tests.harness.health import findings, wait_for_finding
from tests.harness.primary import ScriptedPrimary, wait_for_state
from tests.harness.shards import detach, spread
from tests.replica.test_scripted_primary import stream, wait_for_offset
from tests.resp.test_json_and_bloom import module_id

FINDING = "search-index-skipped"
HASH = 4
JAM = rdb.key("doc:1", HASH, b"\x01" + rdb.string(b"a") + rdb.string(b"jam"))
NOPERM = b"-NOPERM User replica has no permissions\r\n"


def reply(value):
    if isinstance(value, list):
        return b"*%d\r\n%s" % (len(value), b"".join(map(reply, value)))
    return value if isinstance(value, bytes) else f"+{value}\r\n".encode()


def info(name, kind="TEXT"):
    """Returns a reply to FT.INFO."""
    definition = ["key_type", "HASH", "prefixes", ["doc:"], "default_score", "1"]
    attributes = [["identifier", "a", "attribute", "a", "type", kind, "SORTABLE"]]
    return ["index_name", name, "index_options", [], "index_definition", definition, "attributes", attributes]


class SearchingPrimary(ScriptedPrimary):
    """`indexes` has the replies to FT.INFO, by database and name, and `aliases` those to FT.ALIASLIST, by name."""

    def __init__(self):
        self.indexes, self.aliases, self.list_error, self._selected = {}, {}, None, {}
        super().__init__()

    def answer(self, peer, args):
        db = self._selected.get(peer, 0)
        if args[0] == b"SELECT":
            self._selected[peer] = int(args[1])
        if args[0] == b"FT._LIST":
            return self.list_error or reply([name for own, name in self.indexes if own == db])
        if args[0] == b"FT.ALIASLIST":
            return reply(self.aliases.get(args[1].decode(), []))
        return reply(self.indexes[db, args[1].decode()]) if args[0] == b"FT.INFO" else b"+OK\r\n"


class Link:
    """The stream to a replica, after a full sync."""

    def __init__(self, server, primary, module=None):
        self.server, self.offset = server, 0
        notes = [b"\xf7" + module_id(module, 1) + b"\x02\x02\x02\0\0"] if module else []
        assert server.call("REPLICAOF", "127.0.0.1", primary.port, "REPLACE") == b"OK"
        self.socket = primary.full_sync(rdb.file(12, [*notes, JAM]))
        wait_for_state(server, "connected")

    def apply(self, text):
        self.socket.sendall(commands := stream(text))
        self.offset += len(commands)
        wait_for_offset(self.server, self.offset)


@pytest.fixture
def primary():
    with SearchingPrimary() as primary:
        yield primary


@pytest.fixture
def replica(start_server):
    return start_server(http=True)


def found(server, index, query="*"):
    keys = server.call("FT.SEARCH", index, query, "NOCONTENT")
    return keys if isinstance(keys, Refused) else sorted(keys[1:])


@pytest.mark.parametrize(("start", "new", "old"), [("_FT._", "IFNX", "IFX"), ("FT._", "IFNX", "IFX"), ("ft.", "", "")])
def test_definitions_in_the_stream_are_repeated(replica, primary, start, new, old):
    link = Link(replica, primary)
    changes = f"{start}CREATE{new} i SCHEMA a TEXT; {start}ALTER{new} i SCHEMA ADD b TAG; {start}ALIASADD{new} alias i"
    link.apply(f"{changes}; HSET doc:2 a jam b red; {changes}")
    assert found(replica, "i", "jam") == [b"doc:1", b"doc:2"]
    assert found(replica, "alias", "@b:{red}") == [b"doc:2"]
    link.apply(f"{start}ALIASDEL{old} alias; {start}ALIASDEL{old} alias; {start}CREATE{new} j SCHEMA a TAG")
    assert isinstance(found(replica, "alias"), Refused)
    link.apply(f"MULTI; DEL doc:2; {start}DROPINDEX{old} i DD _FORCEKEEPDOCS; EXEC; {start}DROP{old} j _FORCEKEEPDOCS")
    assert (replica.call("FT._LIST"), replica.call("KEYS", "*")) == ([], [b"doc:1"])
    assert FINDING not in findings(replica)


def test_a_flush_removes_only_the_definitions_before_it(replica, primary):
    link = Link(replica, primary)
    link.apply("FT.CREATE i SCHEMA a TEXT; FLUSHDB; FT.CREATE j SCHEMA a TEXT")
    assert replica.call("FT._LIST") == [b"j"]
    link.apply("MULTI; HSET doc:2 a x; FLUSHALL; HSET doc:3 a x; FT.CREATE k SCHEMA a TEXT; HSET doc:4 a x; EXEC")
    replica.restart()
    assert (replica.call("FT._LIST"), found(replica, "k")) == ([b"k"], [b"doc:3", b"doc:4"])


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("_FT._CREATEIFNX j SCHEMA a GEOSHAPE", "GEOSHAPE is not supported"),
        ("_FT._ALTERIFNX i SCHEMA ADD b TEXT PHONETIC dm:en", "PHONETIC is not supported"),
        ("FT.SYNUPDATE i group jam jelly", "FT.SYNUPDATE"),
        ("FT.CREATE", "wrong number of arguments"),
    ],
)
def test_an_unsupported_definition_is_skipped(replica, primary, command, reason):
    Link(replica, primary).apply(f"FT.CREATE i SCHEMA a TEXT; MULTI; HSET doc:2 a x; {command}; HSET doc:3 a x; EXEC")
    assert reason in replica.log()
    replica.restart()
    wait_for_finding(replica, FINDING)
    assert (replica.call("FT._LIST"), found(replica, "i")) == ([b"i"], [b"doc:1", b"doc:2", b"doc:3"])


def test_an_alias_does_not_stay_behind_when_it_moves_to_a_skipped_index(replica, primary):
    link = Link(replica, primary)
    link.apply("FT.CREATE i SCHEMA a TEXT; FT.ALIASADD alias i; FT.CREATE j SCHEMA a GEOSHAPE")
    assert found(replica, "alias") == [b"doc:1"]
    link.apply("FT.ALIASUPDATE alias j; FT._DROPINDEXIFX j")
    assert isinstance(found(replica, "alias"), Refused)


def test_swapdb_moves_only_the_definitions_before_it(replica, primary):
    Link(replica, primary).apply("FT.CREATE i SCHEMA a TEXT; MULTI; SWAPDB 1 0; FT.CREATE j SCHEMA a TEXT; EXEC")
    with replica.connect() as client:
        assert client.pipeline([("FT._LIST",), ("SELECT", 1), ("FT._LIST",)]) == [[b"j"], b"OK", [b"i"]]


@pytest.mark.parametrize("command", ["FT.DROPINDEX i DD", "FT.DROP i"])
def test_the_removal_of_documents_through_an_index_stops_the_link(replica, primary, command):
    link = Link(replica, primary)
    link.apply("FT.CREATE i SCHEMA a TEXT")
    link.socket.sendall(encode(*command.split()))
    error = wait_for_state(replica, "failed")["replicaof_error"]
    assert f"{command.split()[0]} 'i'" in error
    assert "Run REPLICAOF with REPLACE" in error
    assert found(replica, "i") == [b"doc:1"]


@pytest.mark.parametrize("has_keys", [False, True])
def test_a_full_sync_replaces_the_definitions(replica, primary, has_keys):
    replica.call("FT.CREATE", "ours", "SCHEMA", "a", "TEXT")
    if has_keys:
        replica.call("HSET", "doc:0", "a", "jam")
    primary.indexes[0, "i"] = info("i")
    # The definition is newer than the snapshot.
    Link(replica, primary, "ft_index0").apply("_FT._CREATEIFNX i PREFIX 1 doc: SCHEMA a TEXT; HSET other a jam")
    assert (replica.call("FT._LIST"), found(replica, "i", "jam")) == ([b"i"], [b"doc:1"])
    assert FINDING not in findings(replica)


def test_a_full_sync_copies_the_aliases(replica, primary):
    primary.indexes[0, "i"], primary.aliases["i"] = info("i"), ["one", "two"]
    Link(replica, primary, "ft_index0")
    assert (found(replica, "one"), found(replica, "two")) == ([b"doc:1"], [b"doc:1"])
    assert FINDING not in findings(replica)


@pytest.mark.parametrize(
    ("error", "reason", "has_finding"),
    [
        (b"-ERR unknown command 'FT.ALIASLIST', with args beginning with: 'i' \r\n", "cannot list the aliases", False),
        (NOPERM, "refused FT.ALIASLIST", True),
    ],
    ids=["unknown", "noperm"],
)
def test_a_full_sync_says_when_it_cannot_get_the_aliases(replica, primary, error, reason, has_finding):
    primary.indexes[0, "i"], primary.aliases["i"] = info("i"), error
    Link(replica, primary, "ft_index0").apply("HSET doc:2 a x")
    assert found(replica, "i") == [b"doc:1", b"doc:2"]
    assert reason in replica.log()
    assert (FINDING in findings(replica)) == has_finding


def test_each_database_of_valkey_has_its_own_indexes(replica, primary):
    primary.indexes[3, "i"] = info("i")
    Link(replica, primary, "Vk-Search")
    with replica.connect() as client:
        assert client.pipeline([("FT._LIST",), ("SELECT", 3), ("FT._LIST",)]) == [[], b"OK", [b"i"]]


@pytest.mark.parametrize("bad", [info("bad", "GEOSHAPE"), NOPERM, ["index_name"]], ids=["type", "noperm", "shape"])
def test_a_full_sync_skips_an_index_and_copies_the_others(replica, primary, bad):
    primary.indexes = {(0, "bad"): bad, (0, "i"): info("i")}
    Link(replica, primary, "ft_index0").apply("HSET doc:2 a x")
    assert (replica.call("FT._LIST"), found(replica, "i")) == ([b"i"], [b"doc:1", b"doc:2"])
    wait_for_finding(replica, FINDING)


@pytest.mark.parametrize(("error", "reason"), [(NOPERM, "refused FT._LIST: NOPERM"), (b"?\r\n", "Redis protocol")])
def test_a_full_sync_continues_without_the_list_of_indexes(replica, primary, error, reason):
    primary.list_error = error
    Link(replica, primary, "ft_index0").apply("HSET doc:2 a x")
    wait_for_finding(replica, FINDING)
    assert reason in replica.log()


@pytest.mark.long
def test_definitions_reach_spread_and_detached_databases(start_cluster, primary):
    cluster = start_cluster("--partitions 8")
    spread(cluster, 0, 2)
    detach(cluster, 1)
    primary.indexes[0, "i"] = info("i")
    link = Link(cluster.leader(), primary, "ft_index0")
    keys = sorted(f"doc:{number}" for number in range(1, 9))
    link.apply("; ".join(f"HSET {key} a jam b red" for key in keys))
    link.apply("FT.CREATE i SCHEMA a TEXT; FT.ALTER i SCHEMA ADD b TAG; FT.CREATE bad SCHEMA a GEOSHAPE")
    link.apply("SELECT 1; MULTI; HSET doc:1 a x; FT.CREATE j SCHEMA a TEXT; EXEC")
    for node in cluster.nodes:
        wait_until(lambda node=node: found(node, "i", "@b:{red}") == [key.encode() for key in keys], "all are found")
        with node.connect() as client:
            replies = client.pipeline([("FT._LIST",), ("SELECT", 1), ("FT.SEARCH", "j", "x", "NOCONTENT")])
        assert replies == [[b"i"], b"OK", [1, b"doc:1"]]
