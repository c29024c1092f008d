"""A replica copies the definitions of its primary's search indexes, and continues without those that it cannot copy."""

import itertools
import random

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


def info(name, kind="TEXT", fields=("a",)):
    """Returns a reply to FT.INFO."""
    definition = ["key_type", "HASH", "prefixes", ["doc:"], "default_score", "1"]
    attributes = [["identifier", field, "attribute", field, "type", kind, "SORTABLE"] for field in fields]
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
    primary.indexes[0, "i"] = info("i", fields="ab")
    primary.indexes[0, "i"][-1][-1] += ["PHONETIC", "dm:en"]
    Link(replica, primary).apply(f"FT.CREATE i SCHEMA a TEXT; MULTI; HSET doc:2 a x; {command}; HSET doc:3 a x; EXEC")
    assert reason in replica.log()
    replica.restart()
    wait_for_finding(replica, FINDING)
    assert (replica.call("FT._LIST"), found(replica, "i")) == ([b"i"], [b"doc:1", b"doc:2", b"doc:3"])


def test_an_alias_does_not_stay_behind_when_it_moves_to_a_skipped_index(replica, primary):
    link = Link(replica, primary)
    link.apply("FT.CREATE i SCHEMA a TEXT; FT.ALIASADD alias i; FT.CREATE j SCHEMA a GEOSHAPE")
    assert found(replica, "alias") == [b"doc:1"]
    primary.indexes[0, "i"] = info("i")
    link.apply("FT.ALIASUPDATE alias j; FT._DROPINDEXIFX j")
    assert isinstance(found(replica, "alias"), Refused)
    assert found(replica, "i") == [b"doc:1"]


def test_swapdb_moves_only_the_definitions_before_it(replica, primary):
    Link(replica, primary).apply("FT.CREATE i SCHEMA a TEXT; MULTI; SWAPDB 1 0; FT.CREATE j SCHEMA a TEXT; EXEC")
    with replica.connect() as client:
        assert client.pipeline([("FT._LIST",), ("SELECT", 1), ("FT._LIST",)]) == [[b"j"], b"OK", [b"i"]]


def test_a_swapdb_during_a_full_sync_moves_the_indexes_once(replica, primary):
    primary.indexes = {(0, "i"): info("i", fields="b"), (1, "i"): info("i"), (1, "j"): info("j")}
    Link(replica, primary, "Vk-Search").apply("SWAPDB 0 1")
    assert (replica.call("FT._LIST"), fields_of(replica, "i")) == ([b"i"], ("i", ["b"]))
    with replica.connect() as client:
        client.call("SELECT", 1)
        assert (found(client, "i", "jam"), found(client, "j", "jam")) == ([b"doc:1"], [b"doc:1"])
    assert FINDING not in findings(replica)


def test_a_swapdb_during_a_full_sync_moves_the_aliases_once(replica, primary):
    primary.indexes, primary.aliases["i"] = {(0, "i"): info("i"), (1, "i"): info("i")}, ["early"]
    link = Link(replica, primary, "Vk-Search")
    primary.aliases["i"] = ["right"]
    link.apply("SWAPDB 0 1")
    assert (fields_of(replica, "early"), fields_of(replica, "right")) == (None, ("i", ["a"]))


@pytest.mark.parametrize("module", [None, "ft_index0"])
def test_swapdb_asks_only_a_primary_with_indexes_in_several_databases(replica, primary, module):
    link = Link(replica, primary, module)
    primary.list_error = NOPERM
    link.apply("SWAPDB 0 1")
    link.apply("HSET doc:2 a x")
    assert "FT._LIST" not in replica.log()


@pytest.mark.parametrize(
    ("error", "kind", "has_finding"), [(None, "TEXT", False), (NOPERM, "TEXT", True), (None, "GEOSHAPE", True)]
)
def test_swapdb_keeps_an_index_unless_it_is_known_to_differ(replica, primary, error, kind, has_finding):
    link = Link(replica, primary, "Vk-Search")
    primary.list_error, primary.indexes[1, "i"] = error, info("i", kind)
    # A new index would lack the alias, which Valkey cannot list.
    primary.aliases["i"] = b"-ERR unknown command 'FT.ALIASLIST'\r\n"
    link.apply("FT.CREATE i PREFIX 1 doc: SCHEMA a TEXT SORTABLE; FT.ALIASADD alias i; SWAPDB 0 1")
    with replica.connect() as client:
        client.call("SELECT", 1)
        assert found(client, "alias", "jam") == [b"doc:1"]
    replica.restart()
    wait_until(lambda: (FINDING in findings(replica)) == has_finding, "the finding is right")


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


def test_an_index_may_be_replaced_by_an_alias_during_a_full_sync(replica, primary):
    primary.indexes[0, "new"], primary.aliases["new"] = info("new"), ["old"]
    Link(replica, primary, "ft_index0").apply("FT._DROPINDEXIFX old _FORCEKEEPDOCS; FT._ALIASADDIFNX old new")
    assert (replica.call("FT._LIST"), found(replica, "old")) == ([b"new"], [b"doc:1"])
    assert FINDING not in findings(replica)


def fields_of(server, index):
    """Returns the name and the fields of an index, or None if there is none."""
    flat = server.call("FT.INFO", index)
    if isinstance(flat, Refused):
        return None
    described = dict(zip(flat[::2], flat[1::2], strict=True))
    return described[b"index_name"].decode(), sorted(field[3].decode() for field in described[b"attributes"])


def test_changes_through_an_alias_that_the_primary_cannot_list_are_copied(replica, primary):
    primary.indexes[0, "i"], primary.aliases["i"] = info("i"), b"-ERR unknown command 'FT.ALIASLIST'\r\n"
    link = Link(replica, primary, "ft_index0")
    link.apply("FT.ALIASADD known i")
    primary.indexes[0, "i"] = info("i", fields="ab")
    # Redis also shows options that were not written.
    primary.indexes[0, "i"][-1][0] += ["UNF"]
    link.apply("FT.ALTER alias SCHEMA ADD b TEXT")
    assert fields_of(replica, "known") == ("i", ["a", "b"])
    primary.indexes = {}
    link.apply("FT.DROPINDEX alias")
    assert replica.call("FT._LIST") == []
    assert FINDING not in findings(replica)


def test_a_change_through_an_alias_is_reported_if_the_primary_hides_its_indexes(replica, primary):
    primary.list_error = NOPERM
    Link(replica, primary).apply("FT.CREATE i SCHEMA a TEXT; FT.ALIASADD alias i; FT.DROPINDEX alias")
    wait_for_finding(replica, FINDING)
    assert replica.call("FT._LIST") == []


NAMES = "wxyz"


def random_history(db_count):
    """Yields commands, each with the databases after it: the fields of each index, and the index of each alias."""
    databases = [({}, {})] * db_count
    for field in map("f{}".format, itertools.count()):
        db, other = random.choices(range(db_count), k=2)
        databases, name, roll = list(databases), random.choice(NAMES), random.random()
        indexes, aliases = databases[db]
        index = aliases.get(name, name)
        if roll < 0.02:
            command, indexes, aliases = "FLUSHDB", {}, {}
        elif db != other and random.random() < 0.3:
            command, (indexes, aliases), databases[other] = f"SWAPDB {db} {other}", databases[other], databases[db]
        elif name not in indexes and indexes and roll < 0.4:
            target = random.choice(list(indexes))
            command, aliases = f"FT.ALIASUPDATE {name} {target}", aliases | {name: target}
        elif index not in indexes:
            command, indexes = f"FT.CREATE {name} PREFIX 1 doc: SCHEMA {field} TEXT SORTABLE", indexes | {name: [field]}
        elif roll < 0.6:
            command, indexes = (
                f"FT.ALTER {name} SCHEMA ADD {field} TEXT SORTABLE",
                indexes | {index: [*indexes[index], field]},
            )
        elif name in aliases and roll < 0.8:
            command, aliases = f"FT.ALIASDEL {name}", {alias: to for alias, to in aliases.items() if alias != name}
        else:
            command, indexes = f"FT.DROPINDEX {name}", {own: kept for own, kept in indexes.items() if own != index}
            aliases = {alias: to for alias, to in aliases.items() if to != index}
        databases[db] = indexes, aliases
        yield f"SELECT {db}; {command}", databases


class ChangingPrimary(SearchingPrimary):
    """Has run the commands of `history` up to `position`, and may run another before each reply."""

    history, position, is_busy = (), 0, False

    def answer(self, peer, args):
        self.position += self.is_busy and random.random() < 0.3
        _, databases = self.history[min(self.position, len(self.history) - 1)]
        if args[0] == b"SELECT" and len(databases) <= int(args[1]):
            return b"-ERR DB index is out of range\r\n"
        if not args[0].startswith(b"FT."):
            return super().answer(peer, args)
        indexes, aliases = databases[self._selected.get(peer, 0)]
        if args[0] == b"FT._LIST":
            return reply(list(indexes))
        index = aliases.get(args[1].decode(), args[1].decode())
        if index not in indexes:
            return b"-Unknown index name\r\n"
        own_aliases = [alias for alias, to in aliases.items() if to == index]
        return reply(info(index, fields=indexes[index]) if args[0] == b"FT.INFO" else own_aliases)


@pytest.mark.long
@pytest.mark.parametrize("is_busy", [False, True])
@pytest.mark.parametrize(("module", "db_count"), [("ft_index0", 1), ("Vk-Search", 3)])
def test_the_definitions_agree_however_far_the_primary_is_ahead(replica, module, db_count, is_busy):
    for _ in range(150):
        history, snapshot = list(itertools.islice(random_history(db_count), 20)), random.randrange(19)
        with ChangingPrimary() as primary:
            primary.history, primary.position, primary.is_busy = history, random.randrange(snapshot, 20), is_busy
            link = Link(replica, primary, module)
            for position in range(snapshot + 1, 20):
                primary.position = max(primary.position, position + random.randrange(4))
                link.apply(history[position][0])
            commands = [command for command, _ in history]
            for db, (indexes, aliases) in enumerate(history[-1][1]):
                wanted = {index: (index, sorted(fields)) for index, fields in indexes.items()}
                wanted |= {alias: wanted[index] for alias, index in aliases.items()}
                with replica.connect() as client:
                    client.call("SELECT", db)
                    copied = [fields_of(client, name) for name in NAMES]
                assert copied == list(map(wanted.get, NAMES)), (db, snapshot, commands)
            # A busy primary can drop an index while it is read, and create it again before the replica asks why.
            assert is_busy or FINDING not in findings(replica), (snapshot, commands)
            assert replica.call("REPLICAOF", "NO", "ONE") == b"OK"


def test_each_database_of_valkey_has_its_own_indexes(replica, primary):
    primary.indexes[3, "i"] = info("i")
    Link(replica, primary, "Vk-Search")
    with replica.connect() as client:
        assert client.pipeline([("FT._LIST",), ("SELECT", 3), ("FT._LIST",)]) == [[], b"OK", [b"i"]]


def valkey_info(**options):
    """Returns a reply to FT.INFO in the format of valkey-search."""

    def field(name, kind, *more):
        return ["identifier", name, "attribute", name, "user_indexed_memory", b":9\r\n", "type", kind, *more]

    algorithm = ["name", "HNSW", "m", b":8\r\n", "ef_construction", b":100\r\n", "ef_runtime", b":10\r\n"]
    space = ["capacity", b":10240\r\n", "dimensions", b":2\r\n", "distance_metric", "L2", "size", "1"]
    attributes = [
        field("a", "TEXT", "WITH_SUFFIX_TRIE", "0", "NO_STEM", "1", "WEIGHT", "2", "SORTABLE", "0", "UNF", "0"),
        field("n", "NUMERIC", "size", "1", "SORTABLE", "1"),
        field("t", "TAG", "SEPARATOR", "|", "CASESENSITIVE", "1", "size", "1"),
        field("v", "VECTOR", "index", [*space, "data_type", "FLOAT32", "algorithm", algorithm]),
    ]
    definition = ["key_type", "HASH", "prefixes", ["doc:"], "default_score", "1", "score_field", ""]
    words = {"punctuation": ",.<>{}[]\"':;!@#$%^&*()-+=~/\\|?", "stop_words": ["so"], "min_stem_size": b":4\r\n"}
    rest = {"backfill_in_progress": "0", **words, "language": "german", **options}
    return [
        "index_name",
        "i",
        "index_definition",
        definition,
        "attributes",
        attributes,
        *itertools.chain(*rest.items()),
    ]


def test_a_full_sync_understands_the_definitions_of_valkey(replica, primary):
    primary.indexes[0, "i"] = valkey_info()
    link = Link(replica, primary, "Vk-Search")
    copied = replica.call("FT.INFO", "i")
    link.apply(
        "FT.CREATE i PREFIX 1 doc: LANGUAGE german STOPWORDS 1 so SCHEMA a TEXT NOSTEM WEIGHT 2 n NUMERIC SORTABLE "
        "t TAG SEPARATOR | CASESENSITIVE v VECTOR HNSW 10 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 8 EF_CONSTRUCTION 100"
    )
    written = replica.call("FT.INFO", "i")
    assert (copied[:8], copied[-2:]) == (written[:8], [b"stopwords_list", [b"so"]])
    assert FINDING not in findings(replica)


@pytest.mark.parametrize(("option", "name"), [("punctuation", "PUNCTUATION"), ("min_stem_size", "MINSTEMSIZE")])
def test_an_index_of_valkey_that_splits_words_differently_is_skipped(replica, primary, option, name):
    primary.indexes[0, "i"] = valkey_info(**{option: "2"})
    Link(replica, primary, "Vk-Search")
    wait_for_finding(replica, FINDING)
    assert name in replica.log()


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
