"""The server behaves as `/v1/openapi.json` describes. Also the page generated from it, and server-sent events.

Every operation runs with the document's examples: on missing keys, on keys of each type, and with invalid input.
"""

import http.client
import json
import os
import re
import shlex
import socket
import subprocess

import pytest

from tests.harness import ROOT, Http, Reply, Server, wait_until

STREAMS = (
    "/v1/queues/{queue}/stream",
    "/v1/subscribe",
    "/v1/subscribe/{channel}",
    "/v1/psubscribe/{pattern}",
    "/v1/changes",
)
# What the examples call a key of each type.
KEYS = ("greeting", "person", "fruit", "scores", "basket", "profile")
INDEX = ("FT.CREATE", "people", "PREFIX", 1, "person", "SCHEMA", "name", "TEXT")
SETUPS = {
    "nothing is there": [],
    "a string": [("SET", key, "hello") for key in KEYS],
    "a hash": [("HSET", key, "name", "Ada") for key in KEYS],
    "a set": [("SADD", key, "apples") for key in KEYS],
    "a sorted set": [("ZADD", key, "1", "ada") for key in KEYS],
    "a list": [("RPUSH", key, "ada") for key in KEYS],
    "a document": [("JSON.SET", "profile", "$", "{}")],
    "an index": [("HSET", "person", "name", "Ada"), INDEX],
    "a job": [("ADDJOB", "mail", "hello", 0)],
    "a job with a worker": [("ADDJOB", "mail", "hello", 0), ("GETJOB", "FROM", "mail")],
    "an empty bucket": [("BLOB", "CREATE", "photos")],
    "a blob": [("BLOB", "CREATE", "photos"), ("BLOB", "PUT", "photos", "2026/cat.txt", "hello")],
    "a job that is done": [("ADDJOB", "mail", "hello", 0, "RESULT", 60), ("ACKJOB", "ID", "RESULT", "42")],
}
# The id in the examples; a job of a setup has another.
EXAMPLE_ID = "D-0000000002000-mail"
# The data that the examples refer to.
EXAMPLE_DATA = [
    ("SET", "greeting", "hello"),
    ("HSET", "person", "name", "Ada", "born", 1815),
    ("JSON.SET", "profile", "$", '{"name":"Ada"}'),
    INDEX,
    ("SADD", "fruit", "apples", "pears"),
    ("ZADD", "scores", 3, "ada", 2.5, "grace"),
    ("RPUSH", "basket", "apples", "pears"),
    ("ADDJOB", "mail", "hello", 0),
    ("BLOB", "CREATE", "photos"),
    ("BLOB", "PUT", "photos", "2026/cat.txt", "hello"),
]
# These operations succeed only in a cluster, or with an S3 port.
NEED_MORE = {("GET", "/v1/cluster"), ("POST", "/v1/share/{bucket}/{name}")}


class DocumentedApi(Http):
    """HTTP and RESP connections to a server, and its OpenAPI document."""

    def __init__(self, server: Server):
        super().__init__(server.http_port)
        self.http_port, self.resp = server.http_port, server.connect()
        described = self.request("GET", "/v1/openapi.json")
        assert described.status == 200
        self.document = described.json()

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


@pytest.fixture
def api(server: Server) -> DocumentedApi:
    return DocumentedApi(server)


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


class Validator:
    """Checks responses against the document."""

    def __init__(self, document):
        self.document = document

    def resolve(self, part):
        """Follows `$ref` links."""
        while "$ref" in part:
            at, part = part["$ref"].split("/")[1:], self.document
            for name in at:
                part = part[name]
        return part

    def fits(self, schema, value) -> bool:
        """Validates a value. Supports only the schema keywords that the document uses."""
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
        responses = operation["responses"]
        assert str(reply.status) in responses, f"{reply.status} is not documented: {reply.body[:200]!r}"
        promised = responses[str(reply.status)]
        content = promised.get("content")
        if content is None:
            assert reply.body == b""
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


@pytest.mark.long
def test_every_operation_responds_as_documented(api):
    validator, seen = Validator(api.document), {}
    for setup, commands in SETUPS.items():
        for method, path, filled, operation in operations(api.document):
            if path in STREAMS:
                continue
            api.clear()
            job = EXAMPLE_ID
            for command in commands:
                answer = api.resp.call(*(job if arg == "ID" else arg for arg in command))
                if command[0] == "ADDJOB":
                    job = answer.decode()
                    filled = filled.replace(EXAMPLE_ID, job)
            headers = {"accept": "application/json"} if setup == "a hash" else {}
            reply = api.request(method, filled, example_body(operation), headers)
            try:
                validator.check(operation, reply)
            except AssertionError as wrong:
                raise AssertionError(f"{method} {filled} when there is {setup}: {wrong}") from None
            seen.setdefault((method, path), set()).add(reply.status)
    failing = {route for route, statuses in seen.items() if not any(status < 300 for status in statuses)}
    assert failing == NEED_MORE


def test_invalid_requests_fail_as_documented(api):
    validator = Validator(api.document)
    for method, path, filled, operation in operations(api.document):
        reply = api.request(method, f"{filled}?db=99", example_body(operation))
        if any(parameter["name"] == "db" for parameter in operation["parameters"]):
            assert (method, path, reply.status) == (method, path, 400)
            if method != "HEAD":
                validator.check(operation, reply)
        if operation.get("requestBody", {}).get("required"):
            reply = api.request(method, filled, b'{"a":')
            assert (method, path, reply.status) == (method, path, 400)
            validator.check(operation, reply)
        reply = api.request("POST" if "patch" in api.document["paths"][path] else "PATCH", filled)
        assert (path, reply.status) == (path, 405)
        assert method in reply.headers["allow"]


def test_head_ignores_ranges(api):
    api.resp.call("SET", "greeting", "hello")
    for method, status in (("GET", 206), ("HEAD", 200)):
        reply = api.request(method, "/v1/kv/greeting", range="bytes=0-1")
        assert (method, reply.status) == (method, status)
        assert str(status) in api.document["paths"]["/v1/kv/{key}"][method.lower()]["responses"]
    assert api.request("HEAD", "/v1/kv/greeting", range="bytes=99-").status == 200


def test_every_command_is_in_the_document(api):
    named = api.document["components"]["schemas"]["CommandName"]
    table = {name.decode().upper() for name in api.resp.call("COMMAND", "LIST") if b"|" not in name}
    assert set(named["anyOf"][0]["enum"]) == table
    assert set(named["x-commands"]) == table


def test_documents_support_if_none_match(api):
    for path in ("/v1/openapi.json", "/v1/docs"):
        first = api.request("GET", path)
        again = api.request("GET", path, if_none_match=first.headers["etag"])
        assert (first.status, again.status, again.body) == (200, 304, b"")
        other = api.request("GET", path, if_none_match='"x"')
        assert (other.status, other.body) == (200, first.body)


def test_page_lists_every_operation_and_is_self_contained(api):
    reply = api.request("GET", "/v1/docs")
    assert reply.headers["content-type"] == "text/html; charset=utf-8"
    page = reply.body.decode()
    for *_, operation in operations(api.document):
        assert f'id="{operation["operationId"]}"' in page, operation["operationId"]
    assert re.findall(r"<script|src=|@import|url\(|href=\"http", page) == []


@pytest.mark.long
def test_examples_work_in_sequence(api):
    api.clear()
    for _, path, sample in finite_samples(api.document):
        status, _ = run_sample(sample)
        assert status < 300 or status == 404, f"{path}: {sample}: {status}"


@pytest.mark.long
def test_page_shows_actual_responses(api):
    """Set LARDER_UPDATE_ANSWERS=1 to rewrite the responses that the page shows."""
    answers = {}
    for method, path, sample in finite_samples(api.document):
        api.clear()
        api.resp.pipeline(EXAMPLE_DATA)
        status, answer = run_sample(sample)
        if status < 300 and method != "HEAD" and path not in ("/v1/docs", "/v1/openapi.json"):
            answers[api.document["paths"][path][method.lower()]["operationId"]] = answer.strip() or f"({status})"
    file = ROOT / "crates/api/http/src/v1/answers.json"
    if os.environ.get("LARDER_UPDATE_ANSWERS"):
        file.write_text(json.dumps(answers, indent=1, ensure_ascii=False, sort_keys=True) + "\n")
    # What a later release adds is not on the page until they are written anew.
    for name, answer in json.loads(file.read_text()).items():
        assert (name, without_ids(answer)) == (name, without_ids(answers.get(name, "nothing")))


def without_ids(answer: str) -> str:
    """An answer without what differs from run to run."""
    return re.sub(r"D-\w+-|[0-9a-f]{16,}|\d{9,}", "ID", answer)


def run_sample(sample: str) -> tuple[int, str]:
    """Runs an example, and returns the status and the answer."""
    command = ["curl", "-sS", "-m", "20", "-w", "\n%{http_code}", *shlex.split(sample)[1:]]
    text = subprocess.run(command, capture_output=True, check=True).stdout.decode(errors="replace")
    answer, _, status = text.rpartition("\n")
    return int(status), answer


def finite_samples(document):
    """Returns the samples that do not stream and work on a default server."""
    return [one for one in every_sample(document) if one[1] not in STREAMS and one[:2] not in NEED_MORE]


def every_sample(document):
    """Method, path and example of each operation, in the order of the document."""
    for method, path, _, operation in operations(document):
        yield method, path, operation["x-codeSamples"][0]["source"]


def test_examples_use_the_host_of_the_request(api):
    for path in ("/v1/docs", "/v1/openapi.json"):
        for host in (f"127.0.0.1:{api.http_port}", "larder:9999", "[::1]:1"):
            body = api.request("GET", path, host=host).body.decode()
            assert f"http://{host}/v1/kv/greeting" in body, host
        # An HTTP/1.0 request may have no Host header.
        with socket.create_connection(("127.0.0.1", api.http_port), timeout=20) as peer:
            peer.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
            page = b""
            while received := peer.recv(1 << 16):
                page += received
        assert f"http://localhost:{api.http_port}/v1/kv/greeting" in page.decode()


def test_pubsub_messages_arrive_as_events(api):
    stream = api.stream("/v1/subscribe/news,a%2Cb?channel=more&pattern=w*")
    assert (stream.response.status, stream.response.headers["content-type"]) == (200, "text/event-stream")
    for channel in ("news", "a,b", "more"):
        assert api.resp.call("PUBLISH", channel, "hello\nyou") == 1
    assert api.resp.call("PUBLISH", "weather", b"\xff") == 1
    assert api.resp.call("PUBLISH", "other", "x") == 0
    for number, channel in enumerate(("news", "a,b", "more"), 1):
        assert stream.next() == (number, {"channel": channel, "message": "hello\nyou"})
    assert stream.next() == (4, {"channel": "weather", "pattern": "w*", "message": {"base64": "/w=="}})
    everything = api.stream("/v1/subscribe")
    assert api.resp.call("PUBLISH", "other", "x") == 1
    assert everything.next() == (1, {"channel": "other", "pattern": "*", "message": "x"})
    for one in (stream, everything):
        one.response.close()
        one.connection.close()
    # The server notices a closed connection when it writes to it.
    wait_until(
        lambda: api.resp.pipeline([("PUBLISH", "weather", "x"), ("PUBSUB", "NUMPAT")])[1] == 0,
        "no subscription is left",
    )


def test_keyspace_notifications_arrive_as_events(api):
    refused = api.request("GET", "/v1/changes")
    assert (refused.status, "notify-keyspace-events" in refused.json()["detail"]) == (409, True)
    api.resp.call("CONFIG", "SET", "notify-keyspace-events", "KA")
    stream = api.stream("/v1/changes?prefix=us%5Ber%3A&db=3")
    api.request("PUT", "/v1/kv/us%5Ber%3A1?db=3", b"x")
    api.request("PUT", "/v1/kv/us%5Ber%3A1", b"x")
    api.request("PUT", "/v1/kv/other?db=3", b"x")
    api.request("DELETE", "/v1/kv/us%5Ber%3A1?db=3")
    assert stream.next() == (1, {"key": "us[er:1", "event": "set"})
    assert stream.next() == (2, {"key": "us[er:1", "event": "del"})
    api.resp.call("CONFIG", "SET", "notify-keyspace-events", "")


def test_slow_subscriber_is_disconnected(api):
    api.resp.call("CONFIG", "SET", "client-output-buffer-limit", "pubsub 1mb 0 0")
    stream = api.stream("/v1/subscribe/flood")
    for _ in range(1000):
        if api.resp.call("PUBLISH", "flood", b"x" * 65536) == 0:
            break
    else:
        raise AssertionError("the server buffered 64 MiB of unread events")
    stream.connection.close()


def test_subscription_needs_channel_permissions(api):
    api.resp.call("ACL", "SETUSER", "listener", "on", ">pw", "+subscribe", "+psubscribe", "resetchannels", "&open")
    user = {"authorization": "Bearer listener:pw"}
    for path, status in (("secret", 403), ("open,secret", 403), ("open?pattern=*", 403)):
        assert (path, api.request("GET", f"/v1/subscribe/{path}", headers=user).status) == (path, status)
        api.close()
    assert api.request("HEAD", "/v1/subscribe/open", headers=user).status == 200
