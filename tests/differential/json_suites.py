"""Runs the JSONPath Compliance Test Suite and JSONTestSuite against a server, and prints the counts and each failure."""

import json
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from tests.harness import Connection, Refused, Server
from tests.harness.modules import argument_parser

# The group, the case, and whether it has passed.
Outcome = tuple[str, str, bool]


def run_paths(client: Connection, file: Path) -> Iterator[Outcome]:
    for case in json.loads(file.read_text())["tests"]:
        assert client.call("JSON.SET", "k", "$", json.dumps(case.get("document"))) == b"OK"
        reply = client.call("JSON.GET", "k", case["selector"].encode(errors="surrogatepass"))
        if case.get("invalid_selector"):
            yield "invalid paths", case["selector"], isinstance(reply, Refused)
        else:
            results = case.get("results") or [case["result"]]
            yield "valid paths", case["selector"], isinstance(reply, bytes) and json.loads(reply) in results


def run_texts(client: Connection, folder: Path) -> Iterator[Outcome]:
    for file in sorted(folder.glob("[yn]_*.json")):
        text = file.read_bytes()
        reply, stored = client.pipeline([("JSON.SET", "k", "$", text), ("JSON.GET", "k")])
        if file.name.startswith("y"):
            yield "valid texts", file.name, reply == b"OK" and json.loads(stored) == json.loads(text)
        else:
            yield "invalid texts", file.name, isinstance(reply, Refused)


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("paths", type=Path, help="cts.json of jsonpath-standard/jsonpath-compliance-test-suite")
    parser.add_argument("texts", type=Path, help="the folder test_parsing of nst/JSONTestSuite")
    options = parser.parse_args()
    with Server() as server:
        server.start()
        outcomes = [*run_paths(server.connect(), options.paths), *run_texts(server.connect(), options.texts)]
    for group, count in Counter(group for group, *_ in outcomes).items():
        failed = [case for other, case, has_passed in outcomes if other == group and not has_passed]
        print(f"{group}: {count - len(failed)} of {count}", *map(ascii, failed), sep="\n  ")


if __name__ == "__main__":
    main()
