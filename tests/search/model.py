"""Random writes and queries, and their results by brute force.

Each database has two indexes with the same fields and prefix: `hash` and `json`. A query is a pair of its text and a
function that tells whether a document matches.

Deliberately not here: stemming, stopwords, dialect 1, and approximate vector search.
"""

import json
import math
import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

import pytest

from tests.harness import Connection, Refused
from tests.search.client import pairs, run, search, vector, wait_for_expiry

PREFIX = "doc:"
KEYS = [f"{PREFIX}{number}" for number in range(60)] + [f"other:{number}" for number in range(6)]
TAGS = ["red", "rose", "green", "grey", "blue"]
WORDS = ["cat", "car", "cart", "dog", "dot", "fox", "art"]
VECTOR = "VECTOR FLAT 6 TYPE FLOAT32 DIM 3 DISTANCE_METRIC L2"
TYPES = {"tags": "TAG", "name": "TAG", "n": "NUMERIC", "text": "TEXT NOSTEM", "place": "GEO", "v": VECTOR}
EARTH_RADIUS_KM = 6372.797560856
TTL_MS = 3

Command = tuple[object, ...]
# The values of the fields that a document has.
Fields = dict[str, Any]
Query = tuple[str, Callable[[Fields], bool]]

VALUES: dict[str, Callable[[], Any]] = {
    "tags": lambda: random.sample(TAGS, random.randint(1, 3)),
    "name": lambda: random.choice(WORDS),
    "n": lambda: "bad" if random.random() < 0.05 else random.randint(-10, 10),
    "text": lambda: " ".join(random.choices(WORDS, k=random.randint(1, 6))),
    "place": lambda: f"{random.uniform(10, 12):.4f},{random.uniform(50, 52):.4f}",
    # Small integers make the distances exact, and cause ties.
    "v": lambda: [random.randint(-3, 3) for _ in range(3)],
}


@dataclass(frozen=True)
class Document:
    """`kind` is "hash" or "json". The field `padding` is not indexed, and is never removed."""

    kind: str
    fields: Fields

    def stored(self, name: str) -> bytes:
        """Returns a value as the server has it."""
        value = self.fields[name]
        if self.kind == "json":
            return json.dumps(value).encode()
        if name == "v":
            return vector(*value)
        return (",".join(value) if name == "tags" else str(value)).encode()


def words(fields: Fields) -> list[str]:
    return str(fields.get("text", "")).split()


def distance_km(place: str, longitude: float, latitude: float) -> float:
    x, y, other_x, other_y = map(math.radians, (*map(float, place.split(",")), longitude, latitude))
    haversine = math.sin((y - other_y) / 2) ** 2 + math.cos(y) * math.cos(other_y) * math.sin((x - other_x) / 2) ** 2
    return 2 * EARTH_RADIUS_KM * math.asin(math.sqrt(haversine))


def random_condition() -> Query:
    word, other = random.choices(WORDS, k=2)
    tags = random.sample(TAGS, 2)
    low, high = sorted(random.choices(range(-11, 12), k=2))
    circle = (random.uniform(10, 12), random.uniform(50, 52), random.uniform(10, 120))
    conditions: list[Query] = [
        (word, lambda doc: word in words(doc)),
        (f'"{word} {other}"', lambda doc: f" {word} {other} " in f" {doc.get('text')} "),
        (f"{word[:2]}*", lambda doc: any(one.startswith(word[:2]) for one in words(doc))),
        (f"*{word[-2:]}", lambda doc: any(one.endswith(word[-2:]) for one in words(doc))),
        (f"@tags:{{{'|'.join(tags)}}}", lambda doc: any(tag in tags for tag in doc.get("tags", ()))),
        (f"@tags:{{{tags[0][:2]}*}}", lambda doc: any(tag[:2] == tags[0][:2] for tag in doc.get("tags", ()))),
        (f"@name:{{{word.upper()}}}", lambda doc: doc.get("name") == word),
        (f"@n:[{low} {high}]", lambda doc: "n" in doc and low <= doc["n"] <= high),
        (f"@n:[({low} +inf]", lambda doc: "n" in doc and low < doc["n"]),
        (
            f"@place:[{circle[0]} {circle[1]} {circle[2]} km]",
            lambda doc: "place" in doc and distance_km(doc["place"], *circle[:2]) <= circle[2],
        ),
    ]
    return random.choice(conditions)


def random_query(depth: int = 3) -> Query:
    if depth == 0 or random.random() < 0.3:
        return random_condition()
    left, is_left = random_query(depth - 1)
    right, is_right = random_query(depth - 1)
    queries: list[Query] = [
        (f"({left}) ({right})", lambda doc: is_left(doc) and is_right(doc)),
        (f"({left}) | ({right})", lambda doc: is_left(doc) or is_right(doc)),
        (f"-({left})", lambda doc: not is_left(doc)),
    ]
    return random.choice(queries)


class Model:
    """The documents that a server must have. With `db_count=1`, no command uses another database."""

    def __init__(self, client: Connection, db_count: int = 2, padding_bytes: int = 10) -> None:
        self.client, self.padding_bytes = client, padding_bytes
        self.databases: list[dict[str, Document]] = [{} for _ in range(db_count)]
        self.found_count = 0
        for db in range(db_count):
            self.select(db)
            for kind, path in {"hash": "", "json": "$."}.items():
                schema = " ".join(f"{path}{name} AS {name} {declared}" for name, declared in TYPES.items())
                run(client, f"FT.CREATE {kind} ON {kind} PREFIX 1 {PREFIX} SCHEMA {schema}")
            for key in KEYS:
                self.send(self.put(key))

    def select(self, db: int) -> None:
        run(self.client, f"SELECT {db}")
        self.db = db

    @property
    def documents(self) -> dict[str, Document]:
        return self.databases[self.db]

    def send(self, commands: list[Command]) -> None:
        replies = self.client.pipeline(commands)
        assert not any(isinstance(reply, Refused) for reply in replies), (commands, replies)

    def put(self, key: str) -> list[Command]:
        """Replaces a document in the model, and returns the commands that do the same."""
        fields = {name: draw() for name, draw in VALUES.items() if random.random() < 0.85}
        fields["padding"] = random.randbytes(self.padding_bytes // 2).hex()
        document = self.documents[key] = Document(random.choice(["hash", "json"]), fields)
        if document.kind == "json":
            return [("DEL", key), ("JSON.SET", key, "$", json.dumps(fields))]
        return [("DEL", key), ("HSET", key, *(word for name in fields for word in (name, document.stored(name))))]

    def change(self) -> list[Command]:
        """Makes a random change in the model, and returns the commands that do the same."""
        documents = self.documents
        key, target = random.sample(KEYS, 2)
        name = random.choice(list(VALUES))
        action = random.choice(["put", "set", "set", "set", "unset", "delete", "overwrite", "rename", "copy"])
        if key not in documents or action == "put":
            return self.put(key)
        is_hash = documents[key].kind == "hash"
        if action == "set":
            documents[key] = replace(documents[key], fields=documents[key].fields | {name: VALUES[name]()})
            value = documents[key].stored(name)
            return [("HSET", key, name, value) if is_hash else ("JSON.SET", key, f"$.{name}", value)]
        if action == "unset":
            self.remove_field(key, name)
            return [("HDEL", key, name) if is_hash else ("JSON.DEL", key, f"$.{name}")]
        if action == "copy":
            documents[target] = documents[key]
            return [("COPY", key, target, "REPLACE")]
        document = documents.pop(key)
        if action == "rename":
            documents[target] = document
            return [("RENAME", key, target)]
        return [("UNLINK", key) if action == "delete" else ("SET", key, "a string")]

    def remove_field(self, key: str, name: str) -> None:
        fields = {other: value for other, value in self.documents[key].fields.items() if other != name}
        self.documents[key] = replace(self.documents[key], fields=fields)

    def write(self) -> None:
        self.send(self.change())

    def commit(self) -> None:
        commands = [command for _ in range(4) for command in self.change()]
        replies = self.client.pipeline([("MULTI",), ("ATOMIC",), *commands, ("EXEC",)])
        assert isinstance(replies[-1], list), (commands, replies)

    def abort(self) -> None:
        before = dict(self.documents)
        commands = [command for _ in range(4) for command in self.change()]
        if len(self.databases) > 1:
            # The search makes the server index the writes, so that it must undo that.
            commands += [("FT.SEARCH", "hash", "*"), ("FT.SEARCH", "json", "*")]
            commands += random.choice([[], [], [("FLUSHDB",)], [("FT.DROPINDEX", "hash", "DD")], [("SWAPDB", 0, 1)]])
        failing = [("SET", "string", "x"), ("INCR", "string")]
        replies = self.client.pipeline([("MULTI",), ("ATOMIC",), *commands, *failing, ("EXEC",)])
        assert isinstance(replies[-1], Refused) and "not an integer" in str(replies[-1]), (commands, replies)
        self.databases[self.db] = before

    def restore(self) -> None:
        key, target = random.choice(list(self.documents)), random.choice(KEYS)
        self.send([("RESTORE", target, 0, self.client.call("DUMP", key), "REPLACE")])
        self.documents[target] = self.documents[key]

    def expire(self) -> None:
        key = random.choice(list(self.documents))
        if self.documents[key].kind == "hash" and random.random() < 0.6:
            name = random.choice(list(VALUES))
            self.send([("HPEXPIRE", key, TTL_MS, "FIELDS", 1, name)])
            self.remove_field(key, name)
        else:
            self.send([("PEXPIRE", key, TTL_MS)])
            del self.documents[key]
        wait_for_expiry(self.client, TTL_MS)

    def move(self) -> None:
        key, other = random.choice(list(self.documents)), 1 - self.db
        self.send([("SELECT", other), ("DEL", key), ("SELECT", self.db), ("MOVE", key, other)])
        self.databases[other][key] = self.documents.pop(key)

    def swap(self) -> None:
        self.send([("SWAPDB", 0, 1)])
        self.databases.reverse()

    def forget_evicted(self) -> int:
        """Removes the documents that the server no longer has. Returns their number."""
        evicted_count = 0
        for db, documents in enumerate(self.databases):
            self.select(db)
            for key in [key for key in documents if self.client.call("EXISTS", key) == 0]:
                del documents[key]
                evicted_count += 1
        return evicted_count

    def run(self, step_count: int) -> None:
        """Compares all documents, and then alternates between random writes and random queries."""
        self.check_all()
        actions = [self.write] * 6 + [self.commit, self.abort, self.restore, self.expire]
        if len(self.databases) > 1:
            actions += [self.move, self.swap]
        for _ in range(step_count):
            self.select(random.randrange(len(self.databases)))
            random.choice(actions)()
            check = random.choice([self.check_page, self.check_page, self.check_nearest, self.check_scores])
            check(random.choice(["hash", "json"]))
        self.check_all()

    def indexed(self, kind: str) -> dict[str, Fields]:
        """Returns the documents of an index, ordered by key."""
        return {
            key: document.fields
            for key, document in sorted(self.documents.items())
            if key.startswith(PREFIX) and document.kind == kind and document.fields.get("n") != "bad"
        }

    def check_all(self) -> None:
        for db in range(len(self.databases)):
            self.select(db)
            for kind in ("hash", "json"):
                total, *rows = search(self.client, "*", "LIMIT 0 1000", index=kind)
                found = {key: pairs(row) for key, row in pairs(rows).items()}
                expected = self.indexed(kind)
                assert (total, list(found)) == (len(expected), list(expected)), (db, kind)
                for key, fields in expected.items():
                    if kind == "json":
                        assert json.loads(found[key]["$"]) == fields, key
                    else:
                        assert found[key] == {name: self.documents[key].stored(name) for name in fields}, key

    def check_page(self, kind: str) -> None:
        query, matches = random_query()
        documents = {key: fields for key, fields in self.indexed(kind).items() if matches(fields)}
        # The index has the values of `n`. For `name`, the server must read the documents.
        order, is_descending = random.choice([None, "n", "name"]), random.random() < 0.5
        ranked = [key for key in documents if order in documents[key]]
        ranked.sort(key=lambda key: documents[key][str(order)], reverse=is_descending)
        ranked += [key for key in documents if order not in documents[key]]
        first, page_count = random.choice([0, 0, 2, 5]), random.choice([1, 4, 100])
        options = f"SORTBY {order} {'DESC' if is_descending else 'ASC'}" if order else "SCORER DOCSCORE"
        options += f" LIMIT {first} {page_count} RETURN 1 text DIALECT 2"
        expected: list[object] = [len(ranked)]
        for key in ranked[first : first + page_count]:
            text = documents[key].get("text")
            expected += [key.encode(), [b"text", text.encode()] if text else []]
        assert search(self.client, query, options, index=kind) == expected, (kind, query, options)
        self.found_count += len(ranked)

    def check_nearest(self, kind: str) -> None:
        query, matches = random_query(1)
        probe, nearest_count = VALUES["v"](), random.randint(1, 8)
        distances = sorted(
            (sum((one - other) ** 2 for one, other in zip(probe, fields["v"], strict=True)), key)
            for key, fields in self.indexed(kind).items()
            if "v" in fields and matches(fields)
        )[:nearest_count]
        query = f"({query})=>[KNN {nearest_count} @v $q AS d]"
        total, *rows = search(self.client, query, "RETURN 1 d DIALECT 2 PARAMS 2 q", vector(*probe), index=kind)
        found = [(float(distance), key) for key, (_, distance) in pairs(rows).items()]
        assert (total, found) == (len(distances), distances), (kind, query, probe)

    def check_scores(self, kind: str) -> None:
        word = random.choice(WORDS)
        texts = {key: words(fields) for key, fields in self.indexed(kind).items()}
        matching = {key: text for key, text in texts.items() if word in text}
        rarity = math.log(1 + (len(texts) - len(matching) + 0.5) / (len(matching) + 0.5))

        def bm25(text: list[str]) -> float:
            relative_length = len(text) * len(texts) / sum(map(len, texts.values()))
            return rarity * text.count(word) * 2.2 / (text.count(word) + 1.2 * (0.25 + 0.75 * relative_length))

        _, *rows = search(self.client, word, "NOCONTENT WITHSCORES LIMIT 0 1000", index=kind)
        found = {key: float(score) for key, score in pairs(rows).items()}
        assert found == pytest.approx({key: bm25(text) for key, text in matching.items()}, rel=1e-5), (kind, word)
        assert list(found) == sorted(found, key=lambda key: (-found[key], key)), (kind, word)
