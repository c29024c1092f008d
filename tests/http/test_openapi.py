"""The description of the HTTP API against the server that serves it: what the document promises is what is answered.

Every operation of `/v1/openapi.json` is asked with the examples of the document, on keys of its own, of another type and in
a database that does not exist; status, content type, headers and body must be ones that the document has for it. Then the
page made of it, and the streams of server-sent events, which have no end and are read as they come.

What this deliberately is not: a validator of OpenAPI, or a search for requests that nobody thought of.

Prints a line per check that fails; exit status 1 if any does.
"""

import http.client
import json
import re
import shlex
import socket
import subprocess
import sys

from resp import Connection
from support import ROOT, Http, Reply, Server, attempt, expect, parser, verdict

STREAMS = (
    "/v1/queues/{queue}/stream",
    "/v1/subscribe",
    "/v1/subscribe/{channel}",
    "/v1/psubscribe/{pattern}",
    "/v1/changes",
)
# What the examples call a key of each type.
KEYS = ("greeting", "person", "fruit", "scores", "basket")
SETUPS = {
    "nothing is there": [],
    "a string": [("SET", key, "hello") for key in KEYS],
    "a hash": [("HSET", key, "name", "Ada") for key in KEYS],
    "a set": [("SADD", key, "apples") for key in KEYS],
    "a sorted set": [("ZADD", key, "1", "ada") for key in KEYS],
    "a list": [("RPUSH", key, "ada") for key in KEYS],
    "a job": [("ADDJOB", "mail", "hello", 0)],
    "a job with a worker": [("ADDJOB", "mail", "hello", 0), ("GETJOB", "FROM", "mail")],
    "an empty bucket": [("BLOB", "CREATE", "photos")],
    "a blob": [("BLOB", "CREATE", "photos"), ("BLOB", "PUT", "photos", "2026/cat.txt", "hello")],
    "a job that is done": [("ADDJOB", "mail", "hello", 0, "RESULT", 60), ("ACKJOB", "ID", "RESULT", "42")],
}
# The id in the examples; a job of a setup has another.
EXAMPLE_ID = "D-0000000002000-mail"
# What the examples speak of.
EXAMPLE_DATA = [
    ("SET", "greeting", "hello"),
    ("HSET", "person", "name", "Ada", "born", 1815),
    ("SADD", "fruit", "apples", "pears"),
    ("ZADD", "scores", 3, "ada", 2.5, "grace"),
    ("RPUSH", "basket", "apples", "pears"),
    ("ADDJOB", "mail", "hello", 0),
    ("BLOB", "CREATE", "photos"),
    ("BLOB", "PUT", "photos", "2026/cat.txt", "hello"),
]
# It is there in a cluster only, which `cluster_doors.py` has.
OF_CLUSTERS = {("GET", "/v1/cluster")}


class Door(Http):
    """One server's ports, and its document."""

    def __init__(self, http_port: int, resp_port: int):
        super().__init__(http_port, timeout=20)
        self.http_port, self.resp = http_port, Connection(resp_port)
        self.document, self.writes = None, False

    def clear(self):
        """Removes everything."""
        self.resp.call("FLUSHALL")
        self.resp.call("BLOB", "DEL", "photos", "2026/cat.txt")
        self.resp.call("BLOB", "DROP", "photos")

    def stream(self, path: str) -> "Events":
        """A stream of events whose head has come."""
        connection = http.client.HTTPConnection("127.0.0.1", self.http_port, timeout=20)
        connection.request("GET", path)
        return Events(connection, connection.getresponse())


class Events:
    """A stream of events."""

    def __init__(self, connection, response):
        self.connection, self.response = connection, response

    def next(self) -> tuple:
        """The id and the data of the next event."""
        fields = {}
        while line := self.response.readline().decode().rstrip("\n"):
            name, value = line.split(": ", 1)
            fields[name] = value
        return int(fields["id"]), json.loads(fields["data"])


class Judge:
    """What the document allows."""

    def __init__(self, document):
        self.document = document

    def resolve(self, part):
        """What a part says, or what it refers to."""
        while "$ref" in part:
            at, part = part["$ref"].split("/")[1:], self.document
            for name in at:
                part = part[name]
        return part

    def fits(self, schema, value) -> bool:
        """Whether a value is what a schema says, as far as the document's schemas go."""
        schema = self.resolve(schema)
        if "anyOf" in schema:
            return any(self.fits(one, value) for one in schema["anyOf"])
        kinds = {"object": dict, "array": list, "string": str, "integer": int, "number": (int, float), "boolean": bool}
        wanted = schema.get("type", list(kinds))
        wanted = [wanted] if isinstance(wanted, str) else wanted
        if "type" in schema and not any(isinstance(value, kinds[kind]) for kind in wanted):
            return False
        if "enum" in schema and value not in schema["enum"]:
            return False
        if isinstance(value, dict):
            properties = schema.get("properties", {})
            if any(name not in value for name in schema.get("required", [])):
                return False
            return all(self.fits(properties[name], item) for name, item in value.items() if name in properties)
        if isinstance(value, list) and "items" in schema:
            return all(self.fits(schema["items"], item) for item in value)
        return True

    def check(self, operation: dict, reply: Reply):
        """Fails unless this is an answer that the document has for the operation."""
        said = operation["responses"]
        assert str(reply.status) in said, f"{reply.status} is not documented: {reply.body[:200]!r}"
        promised = said[str(reply.status)]
        content = promised.get("content")
        if content is None:
            expect(reply.body, b"")
            return
        content_type = reply.headers["content-type"].split(";")[0]
        assert content_type in content, f"{content_type} is not documented for {reply.status}"
        if content_type.endswith("json"):
            value = json.loads(reply.body)
            assert self.fits(content[content_type]["schema"], value), f"not what its schema says: {value!r}"
        for name in promised.get("headers", {}):
            if name != "Larder-Durability":
                assert reply.headers[name], f"{name} is missing"


def operations(document):
    """Method, path with examples for what varies, operation."""
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            filled = path
            for parameter in operation["parameters"]:
                if parameter["in"] == "path":
                    filled = filled.replace("{" + parameter["name"] + "}", str(parameter["example"]))
            yield method.upper(), path, filled, operation


def example_body(operation):
    """The example of the body, or none."""
    for content_type, media in operation.get("requestBody", {}).get("content", {}).items():
        example = media["example"]
        return json.dumps(example) if content_type == "application/json" or not isinstance(example, str) else example
    return None


def every_operation_answers_as_it_is_described(door):
    judge, seen = Judge(door.document), {}
    for setup, commands in SETUPS.items():
        for method, path, filled, operation in operations(door.document):
            if path in STREAMS:
                continue
            door.clear()
            job = EXAMPLE_ID
            for command in commands:
                answer = door.resp.call(*(job if word == "ID" else word for word in command))
                if command[0] == "ADDJOB":
                    job = answer.decode()
                    filled = filled.replace(EXAMPLE_ID, job)
            headers = {"accept": "application/json"} if setup == "a hash" else {}
            reply = door.ask(method, filled, example_body(operation), headers)
            try:
                judge.check(operation, reply)
            except AssertionError as wrong:
                raise AssertionError(f"{method} {filled} when there is {setup}: {wrong}") from None
            seen.setdefault((method, path), set()).add(reply.status)
    failing = {route for route, statuses in seen.items() if not any(status < 300 for status in statuses)}
    expect(failing, OF_CLUSTERS)


def what_is_asked_wrongly_is_answered_as_described(door):
    judge = Judge(door.document)
    for method, path, filled, operation in operations(door.document):
        reply = door.ask(method, f"{filled}?db=99", example_body(operation))
        if any(parameter["name"] == "db" for parameter in operation["parameters"]):
            expect((method, path, reply.status), (method, path, 400))
            if method != "HEAD":
                judge.check(operation, reply)
        if operation.get("requestBody", {}).get("required"):
            reply = door.ask(method, filled, b'{"a":')
            expect((method, path, reply.status), (method, path, 400))
            judge.check(operation, reply)
        reply = door.ask("PATCH", filled)
        expect((path, reply.status), (path, 405))
        assert method in reply.headers["allow"]


def heads_have_no_ranges(door):
    door.resp.call("SET", "greeting", "hello")
    for method, status in (("GET", 206), ("HEAD", 200)):
        reply = door.ask(method, "/v1/kv/greeting", range="bytes=0-1")
        expect((method, reply.status), (method, status))
        assert str(status) in door.document["paths"]["/v1/kv/{key}"][method.lower()]["responses"]
    expect(door.ask("HEAD", "/v1/kv/greeting", range="bytes=99-").status, 200)


def every_command_is_in_the_document(door):
    named = door.document["components"]["schemas"]["CommandName"]
    table = {name.decode().upper() for name in door.resp.call("COMMAND", "LIST") if b"|" not in name}
    expect(set(named["anyOf"][0]["enum"]), table)
    expect(set(named["x-commands"]), table)


def what_was_read_before_is_not_sent_again(door):
    for path in ("/v1/openapi.json", "/v1/docs"):
        first = door.ask("GET", path)
        again = door.ask("GET", path, if_none_match=first.headers["etag"])
        expect((first.status, again.status, again.body), (200, 304, b""))
        other = door.ask("GET", path, if_none_match='"x"')
        expect((other.status, other.body), (200, first.body))


def the_page_has_every_operation_and_needs_nobody_else(door):
    reply = door.ask("GET", "/v1/docs")
    expect(reply.headers["content-type"], "text/html; charset=utf-8")
    page = reply.body.decode()
    for *_, operation in operations(door.document):
        assert f'id="{operation["operationId"]}"' in page, operation["operationId"]
    expect(re.findall(r"<script|src=|@import|url\(|href=\"http", page), [])


def examples_can_be_followed_in_a_row(door):
    """Each is run by a shell's rules, from the top of the page to its end: none meets a key of another type."""
    door.clear()
    for _, path, sample in samples_with_an_end(door.document):
        status, _ = followed(sample)
        assert status < 300 or status == 404, f"{path}: {sample}: {status}"


def the_page_shows_what_is_answered(door):
    """Each example alone, with the data that it speaks of."""
    answers = {}
    for method, path, sample in samples_with_an_end(door.document):
        door.clear()
        door.resp.pipeline(EXAMPLE_DATA)
        status, answer = followed(sample)
        if status < 300 and method != "HEAD" and path not in ("/v1/docs", "/v1/openapi.json"):
            answers[door.document["paths"][path][method.lower()]["operationId"]] = answer.strip() or f"({status})"
    file = ROOT / "crates/server/src/http/v1/answers.json"
    if door.writes:
        file.write_text(json.dumps(answers, indent=1, ensure_ascii=False, sort_keys=True) + "\n")
    # What a later release adds is not on the page until they are written anew.
    for name, answer in json.loads(file.read_text()).items():
        expect((name, without_ids(answer)), (name, without_ids(answers.get(name, "nothing"))))


def without_ids(answer: str) -> str:
    """An answer without what differs from run to run."""
    return re.sub(r"D-\w+-|[0-9a-f]{16,}|\d{9,}", "ID", answer)


def followed(sample: str) -> tuple[int, str]:
    """Runs an example, and returns the status and the answer."""
    words = ["curl", "-sS", "-m", "20", "-w", "\n%{http_code}", *shlex.split(sample)[1:]]
    said = subprocess.run(words, capture_output=True, check=True).stdout.decode(errors="replace")
    answer, _, status = said.rpartition("\n")
    return int(status), answer


def samples_with_an_end(document):
    """Those that do not stream, and need no cluster."""
    return [one for one in every_sample(document) if one[1] not in STREAMS and one[:2] not in OF_CLUSTERS]


def every_sample(document):
    """Method, path and example of each operation, in the order of the document."""
    for method, path, _, operation in operations(document):
        yield method, path, operation["x-codeSamples"][0]["source"]


def examples_ask_the_server_that_was_asked(door):
    for path in ("/v1/docs", "/v1/openapi.json"):
        for host in (f"127.0.0.1:{door.http_port}", "larder:9999", "[::1]:1"):
            body = door.ask("GET", path, host=host).body.decode()
            assert f"http://{host}/v1/kv/greeting" in body, host
        # HTTP/1.0 need not say.
        with socket.create_connection(("127.0.0.1", door.http_port), timeout=20) as peer:
            peer.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
            page = b""
            while received := peer.recv(1 << 16):
                page += received
        assert f"http://localhost:{door.http_port}/v1/kv/greeting" in page.decode()


def messages_come_as_events(door):
    stream = door.stream("/v1/subscribe/news,a%2Cb?channel=more&pattern=w*")
    expect((stream.response.status, stream.response.headers["content-type"]), (200, "text/event-stream"))
    for channel in ("news", "a,b", "more"):
        expect(door.resp.call("PUBLISH", channel, "hello\nyou"), 1)
    expect(door.resp.call("PUBLISH", "weather", b"\xff"), 1)
    expect(door.resp.call("PUBLISH", "other", "x"), 0)
    for number, channel in enumerate(("news", "a,b", "more"), 1):
        expect(stream.next(), (number, {"channel": channel, "message": "hello\nyou"}))
    expect(stream.next(), (4, {"channel": "weather", "pattern": "w*", "message": {"base64": "/w=="}}))
    everything = door.stream("/v1/subscribe")
    expect(door.resp.call("PUBLISH", "other", "x"), 1)
    expect(everything.next(), (1, {"channel": "other", "pattern": "*", "message": "x"}))
    # Who goes leaves nothing behind.
    for one in (stream, everything):
        one.response.close()
        one.connection.close()
    while door.resp.call("PUBSUB", "NUMPAT"):
        door.resp.call("PUBLISH", "weather", "x")


def changes_of_keys_come_as_events_when_they_are_told(door):
    refused = door.ask("GET", "/v1/changes")
    expect((refused.status, "notify-keyspace-events" in refused.json()["detail"]), (409, True))
    door.resp.call("CONFIG", "SET", "notify-keyspace-events", "KA")
    stream = door.stream("/v1/changes?prefix=us%5Ber%3A&db=3")
    door.ask("PUT", "/v1/kv/us%5Ber%3A1?db=3", b"x")
    door.ask("PUT", "/v1/kv/us%5Ber%3A1", b"x")
    door.ask("PUT", "/v1/kv/other?db=3", b"x")
    door.ask("DELETE", "/v1/kv/us%5Ber%3A1?db=3")
    expect(stream.next(), (1, {"key": "us[er:1", "event": "set"}))
    expect(stream.next(), (2, {"key": "us[er:1", "event": "del"}))
    door.resp.call("CONFIG", "SET", "notify-keyspace-events", "")


def a_reader_that_is_too_slow_is_cut(door):
    door.resp.call("CONFIG", "SET", "client-output-buffer-limit", "pubsub 1mb 0 0")
    stream = door.stream("/v1/subscribe/flood")
    for _ in range(1000):
        if door.resp.call("PUBLISH", "flood", b"x" * 65536) == 0:
            break
    else:
        raise AssertionError("it takes 64 MiB that nobody reads")
    stream.connection.close()


def who_may_not_subscribe_is_refused(door):
    door.resp.call("ACL", "SETUSER", "listener", "on", ">pw", "+subscribe", "+psubscribe", "resetchannels", "&open")
    user = {"authorization": "Bearer listener:pw"}
    for path, status in (("secret", 403), ("open,secret", 403), ("open?pattern=*", 403)):
        expect((path, door.ask("GET", f"/v1/subscribe/{path}", headers=user).status), (path, status))
        door.close()
    expect(door.ask("HEAD", "/v1/subscribe/open", headers=user).status, 200)


CHECKS = [
    every_operation_answers_as_it_is_described,
    what_is_asked_wrongly_is_answered_as_described,
    heads_have_no_ranges,
    every_command_is_in_the_document,
    what_was_read_before_is_not_sent_again,
    the_page_has_every_operation_and_needs_nobody_else,
    examples_can_be_followed_in_a_row,
    the_page_shows_what_is_answered,
    examples_ask_the_server_that_was_asked,
    messages_come_as_events,
    changes_of_keys_come_as_events_when_they_are_told,
    a_reader_that_is_too_slow_is_cut,
    who_may_not_subscribe_is_refused,
]


def main() -> int:
    options = parser(__doc__)
    options.add_argument("--write", action="store_true", help="write the answers that the page shows anew")
    options = options.parse_args()
    passed = []
    with Server(options.server_command, http=True) as server:
        server.start()
        for check in CHECKS:
            door = Door(server.http_port, server.port)
            described = door.ask("GET", "/v1/openapi.json")
            expect(described.status, 200)
            door.document, door.writes = described.json(), options.write
            passed.append(attempt(check, door))
    return verdict(passed)


if __name__ == "__main__":
    sys.exit(main())
