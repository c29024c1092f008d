"""Random changes of JSON documents, compared with Python's lists and dictionaries, also after a replay."""

import copy
import json
import random

import pytest

from tests.harness import Refused

pytestmark = pytest.mark.long

NAMES = ["a", "b", "c", 'q"]', "ä\n"]


def text(value):
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()


def draw(rng, depth=3):
    kind, count = rng.randrange(3) if depth else 0, rng.randrange(5)
    if kind == 1:
        return [draw(rng, depth - 1) for _ in range(count)]
    if kind == 2:
        return {name: draw(rng, depth - 1) for name in rng.sample(NAMES, count)}
    return rng.choice([None, True, False, 9, -1, 2.5, 1 << 70, "", "\\,}😀"])


def children(value):
    names = value if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ()
    return [(value, name) for name in names]


def descendants(value):
    return [place for parent, name in children(value) for place in [(parent, name), *descendants(parent[name])]]


def select(rng, document):
    """Returns a path, and the container and name of each value that it selects, in the order of the text."""
    path, (parent, name) = "$.v", (document, "v")
    while children(parent[name]) and rng.random() < 0.5:
        parent, name = rng.choice(children(parent[name]))
        path += f"[{json.dumps(name)}]"
    choices = {"": [(parent, name)], "[*]": children(parent[name]), "..*": descendants(parent[name])}
    choices["..a"] = [place for place in choices["..*"] if place[1] == "a"]
    return rng.choice([(path + suffix, places) for suffix, places in choices.items() if places])


def merged(target, patch):
    if not isinstance(patch, dict):
        return patch
    old = target if isinstance(target, dict) else {}
    new = old | {name: merged(old.get(name), value) for name, value in patch.items()}
    return {name: value for name, value in new.items() if patch.get(name, 0) is not None}


def change(rng, document):
    """Changes the model, and returns the command that does the same."""
    (path, places), new = select(rng, document), draw(rng)
    changes = [
        ("SET", [json.dumps(new, indent=1)], None, lambda _: new),
        ("DEL", [], None, None),
        ("CLEAR", [], (list, dict, int, float), lambda old: 0 if isinstance(old, float) else type(old)()),
        ("NUMINCRBY", [91], (int, float), lambda old: old + 91),
        ("STRAPPEND", [text('"')], (str,), lambda old: old + '"'),
        ("TOGGLE", [], (bool,), lambda old: not old),
        ("ARRAPPEND", [text(new), 1], (list,), lambda old: [*old, new, 1]),
        ("ARRINSERT", [0, text(new)], (list,), lambda old: [new, *old]),
        ("ARRPOP", [], (list,), lambda old: old[:-1]),
        ("ARRTRIM", [1, 2], (list,), lambda old: old[1:3]),
    ]
    if ".." not in path:
        changes.append(("MERGE", [text(new)], None, lambda old: merged(old, new)))
    command, args, types, result = rng.choice(changes)
    for parent, name in reversed(places):
        if result is None:
            del parent[name]
        elif types is None or type(parent[name]) in types:
            parent[name] = copy.deepcopy(result(parent[name]))
    return f"JSON.{command}", path, *args


@pytest.mark.parametrize("padding", [0, 5000], ids=["whole", "spliced"])
def test_random_changes_match_the_model(server, padding):
    rng = random.Random(padding)
    documents = {f"doc:{number}": {"padding": "x" * padding} for number in range(20)}
    for key, document in documents.items():
        assert server.call("JSON.SET", key, "$", text(document)) == b"OK"
    with server.connect() as client:
        for step in range(4000):
            key, document = rng.choice(list(documents.items()))
            if children(document.get("v")) and len(text(document["v"])) < 3000:
                command, *args = change(rng, document)
            else:
                document["v"] = draw(rng, 4)
                command, *args = "JSON.MSET", "$.v", text(document["v"])
            reply, stored = client.pipeline([(command, key, *args), ("JSON.GET", key)])
            assert not isinstance(reply, Refused), (command, args)
            assert stored == text(document), (command, args)
            if step == 3000:
                assert client.call("SAVE") == b"OK"
    server.restart(kill=True)
    assert server.call("JSON.MGET", *documents, ".") == [text(document) for document in documents.values()]
