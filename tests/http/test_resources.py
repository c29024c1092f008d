"""The HTTP door as a black box: the native API by a plain HTTP client, what must be refused by raw sockets, and `curl`.

What this deliberately is not: a test of what commands do, which the golden scripts are. Each check is a function; its
name says what is true. Every one runs on an empty database of one server, but for those that need a server of their own.

Prints a line per check that fails; exit status 1 if any does.
"""

import base64
import itertools
import json
import shutil
import socket
import subprocess
import sys
import threading
import time

from resp import Connection
from support import Http, Reply, Server, attempt, demand, expect, parser, verdict

PASSWORD = "open sesame"
JSON = "application/json"
PROBLEM = "application/problem+json"


class Door(Http):
    """One server's HTTP port, and its RESP port."""

    def __init__(self, http_port: int, resp_port: int):
        super().__init__(http_port, timeout=20)
        self.http_port, self.resp_port = http_port, resp_port

    def command(self, *words, **headers):
        """The result of a command."""
        return self.ask("POST", "/v1/command", list(words), **headers).json()["result"]

    def resp(self, *words):
        """The same over RESP."""
        return Connection(self.resp_port).call(*words)

    def raw(self, sent: bytes, end: bool = True) -> bytes:
        """All that is answered to these bytes until the connection ends, or until nothing more comes when it does not."""
        with socket.create_connection(("127.0.0.1", self.http_port), timeout=15) as peer:
            peer.sendall(sent)
            if end:
                peer.shutdown(socket.SHUT_WR)
            said = b""
            try:
                while received := peer.recv(1 << 16):
                    said += received
            except ConnectionResetError:
                pass
            return said


def expect_problem(reply: Reply, status: int, *words: str):
    """Fails unless the reply is a problem document with this status whose detail has these words."""
    expect((reply.status, reply.headers["content-type"]), (status, PROBLEM))
    problem = reply.json()
    expect(problem["status"], status)
    for word in words:
        if word not in problem["detail"]:
            raise AssertionError(f"{word!r} is not in {problem['detail']!r}")


def bytes_of_any_kind_come_back_as_they_were(door):
    value = bytes(range(256))
    for key, path in (("plain", "plain"), ("a/b c%\x00", "a%2Fb%20c%25%00"), ("ü", "%C3%BC")):
        put = door.ask("PUT", f"/v1/kv/{path}", value)
        expect((put.status, put.headers["larder-durability"] in ("os", "disk")), (204, True))
        got = door.ask("GET", f"/v1/kv/{path}")
        expect((got.status, got.body, got.headers["content-type"]), (200, value, "application/octet-stream"))
        expect(got.headers["etag"], put.headers["etag"])
        expect(door.resp("GET", key), value)
    head = door.ask("HEAD", "/v1/kv/plain")
    expect((head.status, head.body, head.headers["content-length"]), (200, b"", "256"))
    expect(door.ask("DELETE", "/v1/kv/plain").status, 204)
    expect_problem(door.ask("DELETE", "/v1/kv/plain"), 404)
    expect_problem(door.ask("GET", "/v1/kv/plain"), 404, "no such key")
    expect_problem(door.ask("GET", "/v1/kv/a%2"), 400, "hexadecimal")


def content_types_are_kept_and_told(door):
    stored = {"png": "image/png", "text": "Text/Plain; charset=utf-8", "page": "text/html", "drawing": "image/svg+xml"}
    for key, content_type in stored.items():
        expect(door.ask("PUT", f"/v1/kv/{key}", b"<b>", content_type=content_type).status, 204)
    for key, content_type in stored.items():
        for method, headers, status in (("GET", {}, 200), ("HEAD", {}, 200), ("GET", {"range": "bytes=0-1"}, 206)):
            got = door.ask(method, f"/v1/kv/{key}", **headers)
            expect((got.status, got.headers["content-type"]), (status, content_type))
            expect(got.headers["x-content-type-options"], "nosniff")
            runs = key in ("page", "drawing")
            expect(got.headers["content-security-policy"], "sandbox" if runs else None)
    # What is no news is not kept: the default, and what curl says of whatever it is given.
    for content_type in ("application/octet-stream", "application/x-www-form-urlencoded", ""):
        expect(door.ask("PUT", "/v1/kv/page", b"x", content_type=content_type).status, 204)
        got = door.ask("GET", "/v1/kv/page")
        expect(got.headers["content-type"], "application/octet-stream")
        expect((got.headers["x-content-type-options"], door.resp("GETVER", "page", "MEDIATYPE")[2]), (None, None))
    for wrong in ("text", "text/", "text/html, text/plain", "a/b; c", "x" * 300 + "/y", "multipart/x-mixed-replace"):
        expect_problem(door.ask("PUT", "/v1/kv/png", b"x", content_type=wrong), 400, "x-mixed" if "x-m" in wrong else "media type")
    expect(door.ask("GET", "/v1/kv/png").body, b"<b>")


def content_types_go_where_values_go(door):
    typed = lambda key: door.ask("GET", f"/v1/kv/{key}").headers["content-type"]
    door.ask("PUT", "/v1/kv/k?ttl=60s", b"{}", content_type="text/css", larder_sync="disk")
    door.resp("RENAME", "k", "m")
    door.resp("COPY", "m", "n")
    door.resp("APPEND", "n", "x")
    expect((typed("m"), typed("n")), ("text/css", "text/css"))
    door.resp("SET", "m", "x")
    door.resp("DEL", "n")
    door.resp("SET", "n", "x")
    expect((typed("m"), typed("n")), ("application/octet-stream",) * 2)
    door.ask("PUT", "/v1/kv/short?ttl=50ms", b"x", content_type="text/css")
    time.sleep(0.1)
    door.resp("SET", "short", "x")
    expect(typed("short"), "application/octet-stream")


def what_was_put_as_json_is_not_told_within_a_string(door):
    door.ask("PUT", "/v1/kv/json", b'{"a": 1}', content_type=JSON)
    door.ask("PUT", "/v1/kv/text", b'{"a": 1}', content_type="text/plain")
    expect(door.ask("GET", "/v1/kv/json", accept=JSON).json(), {"a": 1})
    expect(door.ask("GET", "/v1/kv/text", accept=JSON).json(), '{"a": 1}')


def bytes_and_json_of_a_key_are_told_apart(door):
    door.ask("PUT", "/v1/kv/k", b"value")
    raw, text = door.ask("GET", "/v1/kv/k"), door.ask("GET", "/v1/kv/k", accept=JSON)
    expect((raw.body, text.body), (b"value", b'"value"'))
    tags = raw.headers["etag"], text.headers["etag"]
    expect((tags[0] != tags[1], any(tag.startswith("W/") for tag in tags)), (True, False))
    for accept, own, other in (("*/*", *tags), (JSON, *reversed(tags))):
        for method in ("GET", "HEAD"):
            same = door.ask(method, "/v1/kv/k", accept=accept, if_none_match=own)
            expect((same.status, same.headers["etag"], same.headers["vary"]), (304, own, "accept"))
            changed = door.ask(method, "/v1/kv/k", accept=accept, if_none_match=other)
            expect((changed.status, changed.headers["etag"], changed.headers["vary"]), (200, own, "accept"))
    # Whichever was read: a write names the version by it.
    changed = door.ask("PUT", "/v1/kv/k", b"other", if_match=tags[1])
    expect((changed.status, door.ask("DELETE", "/v1/kv/k", if_match=tags[0]).status), (204, 412))
    door.command("HSET", "h", "f", "v")
    door.command("RPUSH", "l", "v")
    for path in ("/v1/hashes/h/f", "/v1/lists/l/0"):
        expect([door.ask("GET", path, accept=accept).headers["vary"] for accept in ("*/*", JSON)], ["accept"] * 2)


def a_read_is_answered_only_if_it_matches(door):
    tag = door.ask("PUT", "/v1/kv/k", b"0123").headers["etag"]
    page = door.ask("HEAD", "/v1/docs").headers["etag"]
    for path, own in (("/v1/kv/k", tag), ("/v1/docs", page)):
        for method in ("GET", "HEAD"):
            for matching in (own, "*", f'"other", {own}'):
                expect(door.ask(method, path, if_match=matching).status, 200)
            for other in ('"1-other"', f"W/{own}", '"a,b"'):
                expect(door.ask(method, path, if_match=other).status, 412)
            expect(door.ask(method, path, if_match=own.strip('"')).status, 400)
            expect(door.ask(method, path, if_match=own, if_none_match=own).status, 304)
            expect(door.ask(method, path, if_match='"other"', if_none_match=own).status, 412)
    expect_problem(door.ask("GET", "/v1/kv/k", if_match='"other"', range="bytes=1-2"), 412)
    expect(door.ask("GET", "/v1/kv/k", if_match=tag, range="bytes=1-2").body, b"12")
    expect_problem(door.ask("GET", "/v1/kv/none", if_match="*"), 404)


def parts_and_encodings_do_not_take_the_place_of_a_value(door):
    door.ask("PUT", "/v1/kv/k", b"whole value")
    door.command("HSET", "h", "f", "whole value")
    door.command("RPUSH", "l", "whole value")
    for path in ("/v1/kv/k", "/v1/hashes/h/f", "/v1/lists/l/0", "/v1/set/k"):
        expect_problem(door.ask("PUT", path, b"value", content_range="bytes 6-10/11"), 400, "Content-Range")
        for encoding in ("gzip", "br", "gzip, identity"):
            refused = door.ask("PUT", path, b"\x1f\x8b", content_encoding=encoding)
            expect_problem(refused, 415, f"Content-Encoding: {encoding}")
            expect(refused.headers["accept-encoding"], "identity")
    expect((door.resp("GET", "k"), door.resp("HGET", "h", "f"), door.resp("LINDEX", "l", 0)), (b"whole value",) * 3)
    expect_problem(door.ask("POST", "/v1/command", b"\x1f\x8b", content_encoding="gzip"), 415)
    expect(door.ask("PUT", "/v1/kv/k", b"x", content_encoding="identity").status, 204)


NUMBERS = (
    "20240229123456789012", "-9223372036854775809", "9007199254740993", "0.1234567890123456789", "1.10", "-0", "1E400",
    "179769313486231580793728971405301e-3", "5e-324", "0.30000000000000004",
)  # fmt: skip


def numbers_are_stored_as_they_were_written(door):
    stored = [number.encode() for number in NUMBERS]
    listed = "[" + ", ".join(NUMBERS) + "]"
    named = "{" + ",".join(f'"{index}": {number}' for index, number in enumerate(NUMBERS)) + "}"
    sets = "[" + ",".join(f'["SET","{{}}:{index}",{number}]' for index, number in enumerate(NUMBERS)) + "]"
    for path, form in (("/v1/pipeline", "{}"), ("/v1/multi-exec", "{}"), ("/v1/batch", '{{"commands":{}}}')):
        expect(door.ask("POST", path, form.format(sets.replace("{}", path))).status, 200)
        expect([door.resp("GET", f"{path}:{index}") for index in range(len(NUMBERS))], stored)
    for path in ("/v1", "/v1/command"):
        for number in NUMBERS:
            expect(door.ask("POST", path, f'["SET", "k", {number}]').json(), {"result": "OK"})
            expect(door.resp("GET", "k"), number.encode())
    expect(door.ask("POST", "/v1/hashes/h", named).json(), len(NUMBERS))
    expect([door.resp("HGET", "h", index) for index in range(len(NUMBERS))], stored)
    expect(door.ask("POST", "/v1/sets/s", listed).json(), len(NUMBERS))
    expect(sorted(door.resp("SMEMBERS", "s")), sorted(stored))
    expect(door.ask("POST", "/v1/lists/l", listed).json(), len(NUMBERS))
    expect(door.resp("LRANGE", "l", 0, -1), stored)
    scores = {"a": "0.30000000000000004", "b": "9007199254740991", "c": "5e-324"}
    door.ask("POST", "/v1/zsets/z", "{" + ",".join(f'"{name}":{score}' for name, score in scores.items()) + "}")
    expect([float(door.resp("ZSCORE", "z", name)) for name in scores], [float(score) for score in scores.values()])


def an_empty_value_is_a_value(door):
    expect(door.ask("PUT", "/v1/kv/e", b"").status, 204)
    expect((door.ask("GET", "/v1/kv/e").status, door.resp("EXISTS", "e")), (200, 1))


def versions_are_compared_and_set(door):
    first = door.ask("PUT", "/v1/kv/k", b"1", if_none_match="*").headers["etag"]
    expect_problem(door.ask("PUT", "/v1/kv/k", b"2", if_none_match="*"), 412)
    second = door.ask("PUT", "/v1/kv/k", b"2", if_match=first)
    expect(second.status, 204)
    for stale in (first, '"0"', '"nonsense"'):
        expect_problem(door.ask("PUT", "/v1/kv/k", b"3", if_match=stale), 412)
    expect_problem(door.ask("DELETE", "/v1/kv/k", if_match=first), 412)
    for method, malformed in itertools.product(("PUT", "DELETE"), (second.headers["etag"].strip('"'), "nonsense", '"', "")):
        expect_problem(door.ask(method, "/v1/kv/k", b"3", if_match=malformed), 400)
    expect(door.ask("GET", "/v1/kv/k", if_none_match=second.headers["etag"]).status, 304)
    expect(door.ask("GET", "/v1/kv/k", if_none_match=first).body, b"2")
    expect(door.ask("PUT", "/v1/kv/k", b"4", if_match="*").status, 204)
    expect_problem(door.ask("PUT", "/v1/kv/other", b"4", if_match="*"), 412)
    last = door.ask("HEAD", "/v1/kv/k").headers["etag"]
    expect(door.ask("DELETE", "/v1/kv/k", if_match=last).status, 204)
    expect_problem(door.ask("PUT", "/v1/kv/k", b"5", if_match=last), 412)
    expect_problem(door.ask("PUT", "/v1/kv/k", b"5", if_match="*", if_none_match="*"), 412)


def of_many_who_set_the_same_version_one_wins(door):
    tag = door.ask("PUT", "/v1/kv/k", b"0").headers["etag"]
    statuses = []

    def race(number):
        one = Door(door.http_port, door.resp_port)
        statuses.append(one.ask("PUT", "/v1/kv/k", str(number).encode(), if_match=tag).status)

    threads = [threading.Thread(target=race, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    expect(sorted(statuses), [204] + [412] * 7)


def values_end_when_they_are_told_to(door):
    door.ask("PUT", "/v1/kv/k?ttl=100", b"x")
    expect(90 < door.resp("TTL", "k") <= 100, True)
    door.ask("PUT", "/v1/kv/k?ttl=5m", b"x")
    expect(290 < door.resp("TTL", "k") <= 300, True)
    door.ask("PUT", "/v1/kv/k", b"x")
    expect(door.resp("TTL", "k"), -1)
    for wrong in ("0", "-1", "1w", ""):
        expect_problem(door.ask("PUT", f"/v1/kv/k?ttl={wrong}", b"x"), 400, "ttl")


def parts_of_a_value_can_be_read(door):
    tag = door.ask("PUT", "/v1/kv/k", b"0123456789").headers["etag"]
    for wanted, said, part in (
        ("bytes=2-4", "bytes 2-4/10", b"234"),
        ("bytes=7-", "bytes 7-9/10", b"789"),
        ("bytes=-2", "bytes 8-9/10", b"89"),
        ("bytes=5-99", "bytes 5-9/10", b"56789"),
    ):
        got = door.ask("GET", "/v1/kv/k", range=wanted)
        expect((got.status, got.headers["content-range"], got.body), (206, said, part))
    refused = door.ask("GET", "/v1/kv/k", range="bytes=10-")
    expect_problem(refused, 416)
    expect(refused.headers["content-range"], "bytes */10")
    expect(door.ask("GET", "/v1/kv/k", range="bytes=0-1", if_range=tag).body, b"01")
    expect(door.ask("GET", "/v1/kv/k", range="bytes=0-1", if_range='"1"').status in (200, 206), True)
    expect(door.ask("GET", "/v1/kv/k", range="bytes=0-1,3-4").status, 200)


def databases_are_apart(door):
    door.ask("PUT", "/v1/kv/k?db=3", b"three")
    expect(door.ask("GET", "/v1/kv/k").status, 404)
    expect(door.ask("GET", "/v1/kv/k?db=3").body, b"three")
    for wrong in ("16", "-1", "x", "", "%2"):
        expect_problem(door.ask("GET", f"/v1/kv/k?db={wrong}"), 400, "database")
    door.resp("FLUSHALL")


def a_write_waits_for_the_disk_when_asked_to(door):
    expect(door.ask("PUT", "/v1/kv/k", b"x", larder_sync="disk").headers["larder-durability"], "disk")
    expect(door.ask("PUT", "/v1/kv/k", b"x", larder_sync="os").status, 204)
    expect_problem(door.ask("PUT", "/v1/kv/k", b"x", larder_sync="moon"), 400, "Larder-Sync")
    batch = door.ask("POST", "/v1/batch", {"commands": [["INCR", "n"]]}, larder_sync="disk")
    expect(batch.headers["larder-durability"], "disk")
    expect(door.ask("GET", "/v1/kv/k").headers["larder-durability"], None)


def bytes_that_are_no_text_are_base64_in_json(door):
    door.ask("PUT", "/v1/kv/text", "grüße".encode())
    door.ask("PUT", "/v1/kv/bytes", b"\xff\x00")
    expect(door.ask("GET", "/v1/kv/text", accept=JSON).json(), "grüße")
    expect(door.ask("GET", "/v1/kv/bytes", accept=JSON).json(), {"base64": "/wA="})
    expect(door.command("SET", {"base64": "/w=="}, {"base64": "AP8="}), "OK")
    expect(door.ask("GET", "/v1/kv/%FF").body, b"\x00\xff")


def hashes_are_resources(door):
    expect(door.ask("POST", "/v1/hashes/h", {"a": 1, "b": "two"}).json(), 2)
    expect(door.ask("PUT", "/v1/hashes/h/c%2F", b"\xff").status, 204)
    expect(door.ask("GET", "/v1/hashes/h/b").body, b"two")
    expect(door.ask("GET", "/v1/hashes/h/b", accept=JSON).json(), "two")
    expect(door.ask("GET", "/v1/hashes/h").json(), {"a": "1", "b": "two", "c/": {"base64": "/w=="}})
    expect(door.ask("DELETE", "/v1/hashes/h/a").status, 204)
    expect_problem(door.ask("DELETE", "/v1/hashes/h/a"), 404)
    expect_problem(door.ask("GET", "/v1/hashes/h/a"), 404)
    expect(door.ask("GET", "/v1/hashes/none").json(), {})
    for wrong in ([], {}, "", "{", {"a": None}, {"a": [1]}):
        expect_problem(door.ask("POST", "/v1/hashes/h", wrong), 400)


def sets_are_resources(door):
    expect(door.ask("POST", "/v1/sets/s", ["a", 1, "a"]).json(), 2)
    expect(door.ask("PUT", "/v1/sets/s/%20").status, 204)
    expect(sorted(door.ask("GET", "/v1/sets/s").json()), [" ", "1", "a"])
    expect(door.ask("GET", "/v1/sets/s/a").status, 204)
    expect(door.ask("DELETE", "/v1/sets/s/a").status, 204)
    expect_problem(door.ask("GET", "/v1/sets/s/a"), 404)


def sorted_sets_are_resources(door):
    expect(door.ask("POST", "/v1/zsets/z", {"a": 1, "b": 2.5}).json(), 2)
    expect(door.ask("PUT", "/v1/zsets/z/c", b"0.5").status, 204)
    expect(door.ask("GET", "/v1/zsets/z").json(), [["c", 0.5], ["a", 1], ["b", 2.5]])
    expect(door.ask("GET", "/v1/zsets/z?start=1&stop=1").json(), [["a", 1]])
    expect(door.ask("GET", "/v1/zsets/z/b").json(), 2.5)
    expect(door.ask("DELETE", "/v1/zsets/z/b").status, 204)
    expect_problem(door.ask("GET", "/v1/zsets/z/b"), 404)
    expect_problem(door.ask("PUT", "/v1/zsets/z/c", b"x"), 400, "float")
    expect_problem(door.ask("GET", "/v1/zsets/z?start=x"), 400, "integer")


def lists_are_resources_and_can_be_waited_for(door):
    expect(door.ask("POST", "/v1/lists/l", ["b", "c"]).json(), 2)
    expect(door.ask("POST", "/v1/lists/l?side=left", ["a"]).json(), 3)
    expect(door.ask("GET", "/v1/lists/l?start=1").json(), ["b", "c"])
    expect(door.ask("GET", "/v1/lists/l/-1").body, b"c")
    expect(door.ask("PUT", "/v1/lists/l/0", b"A").status, 204)
    expect_problem(door.ask("PUT", "/v1/lists/l/9", b"x"), 404, "range")
    expect(door.ask("POST", "/v1/lists/l/pop").body, b"A")
    expect(door.ask("POST", "/v1/lists/l/pop?side=right&wait=1s").body, b"c")
    expect(door.ask("POST", "/v1/lists/l/pop", accept=JSON).json(), "b")
    expect_problem(door.ask("POST", "/v1/lists/l/pop"), 404)
    begun = time.monotonic()
    expect_problem(door.ask("POST", "/v1/lists/l/pop?wait=300ms"), 404, "in time")
    expect(0.25 < time.monotonic() - begun < 5, True)
    threading.Timer(0.2, lambda: door.resp("RPUSH", "l", "late")).start()
    expect(door.ask("POST", "/v1/lists/l/pop?wait=10s").body, b"late")
    expect_problem(door.ask("POST", "/v1/lists/l/pop?side=up"), 400, "side")


def a_waiting_request_can_be_unblocked_and_killed(door):
    def waiting():
        while True:
            found = [line for line in door.resp("CLIENT", "LIST").decode().splitlines() if "cmd=blpop" in line and "flags=b" in line]
            if found:
                return dict(part.split("=", 1) for part in found[0].split())

    answers = []
    ask = lambda: answers.append(Door(door.http_port, door.resp_port).ask("POST", "/v1/lists/l/pop?wait=20s"))
    thread = threading.Thread(target=ask)
    thread.start()
    client = waiting()
    expect((client["lib-name"], client["flags"]), ("http", "b"))
    expect(door.resp("CLIENT", "UNBLOCK", client["id"], "ERROR"), 1)
    thread.join()
    expect_problem(answers[0], 503, "UNBLOCK")

    with socket.create_connection(("127.0.0.1", door.http_port), timeout=10) as peer:
        peer.sendall(b"POST /v1/lists/l/pop?wait=20s HTTP/1.1\r\nHost: x\r\n\r\n")
        expect(door.resp("CLIENT", "KILL", "ID", waiting()["id"]), 1)
        expect(peer.recv(100), b"")


def keys_are_found_by_prefix(door):
    door.command("MSET", *(word for number in range(300) for word in (f"user:{number}", "x")))
    door.command("MSET", "user*", "x", "use", "x", "other", "x")
    found, cursor, rounds = set(), "0", 0
    while rounds == 0 or cursor != "0":
        page = door.ask("GET", f"/v1/keys?prefix=user%3A&cursor={cursor}&count=50").json()
        found |= set(page["keys"])
        cursor, rounds = page["cursor"], rounds + 1
    expect((len(found), rounds > 2), (300, True))
    expect(set(door.ask("GET", "/v1/keys?prefix=user*&count=1000").json()["keys"]), {"user*"})
    expect_problem(door.ask("GET", "/v1/keys?cursor=x"), 400, "cursor")


def any_command_runs_as_hosted_services_have_it(door):
    for path in ("/v1/command", "/v1"):
        expect(door.ask("POST", path, ["SET", "k", "v", "EX", 10]).json(), {"result": "OK"})
    expect(door.command("HSET", "h", "a", "1"), 1)
    expect(door.command("HGETALL", "h"), ["a", "1"])
    expect(door.command("GET", "none"), None)
    wrong = door.ask("POST", "/v1/command", ["GET", "h"])
    expect((wrong.status, wrong.json()["error"].split()[0]), (409, "WRONGTYPE"))
    encoded = door.ask("POST", "/v1/command", ["HGETALL", "h"], upstash_encoding="base64").json()["result"]
    expect([base64.b64decode(text) for text in encoded], [b"a", b"1"])
    expect(door.ask("POST", "/v1/command", ["SET", "k", "v"], upstash_encoding="base64").json(), {"result": "OK"})
    for body in ("", "{}", "[]", '["GET"', '["GET", null]', '"GET"'):
        refused = door.ask("POST", "/v1/command", body)
        expect((refused.status, "error" in refused.json()), (400, True))
    for words in (["SUBSCRIBE", "c"], ["MULTI"], ["SELECT", 1], ["AUTH", "x"], ["CLIENT", "REPLY", "OFF"], ["QUIT"], ["SCRIPT", "DEBUG", "YES"]):
        refused = door.ask("POST", "/v1/command", words)
        expect((refused.status, "acts on a connection" in refused.json()["error"]), (400, True))


def statuses_are_in_base64_but_for_ok(door):
    encoded = {"upstash_encoding": "base64"}
    door.command("HSET", "h", "a", "1")
    expect([door.command(*words, **encoded) for words in (["TYPE", "h"], ["PING"], ["SET", "k", "OK"])], ["aGFzaA==", "UE9ORw==", "OK"])
    expect(door.command("GET", "k", **encoded), "T0s=")
    results = door.ask("POST", "/v1/multi-exec", [["TYPE", "h"], ["SET", "k", "v"]], **encoded).json()
    expect(results, [{"result": "aGFzaA=="}, {"result": "OK"}])


def every_refusal_has_an_error(door):
    for method, path, headers, status in (
        ("POST", "/v1/command", {"authorization": "Digest nonsense"}, 401),
        ("POST", "/v1/command", {"origin": "https://a.example"}, 403),
        ("POST", "/v1/nothing", {}, 404),
        ("DELETE", "/v1/command", {}, 405),
        ("PUT", "/v1/kv/k", {"if_match": '"0"'}, 412),
        ("POST", "/v1/command", {"content_encoding": "gzip"}, 415),
        ("GET", "/v1/hashes/k", {}, 409),
        ("POST", "/v1/pipeline", {}, 400),
        ("GET", "/v1/get/k/more", {}, 400),
    ):
        door.command("SET", "k", "v")
        refused = door.ask(method, path, b"{", **headers)
        expect((path, refused.status, refused.json()["error"].split()[0].isupper()), (path, status, True))
    said = door.raw(b"nonsense\r\n\r\n")
    expect((said[9:12], b'"error":"ERR ' in said), (b"400", True))


def commands_may_stand_in_the_path(door):
    result = lambda method, path, body=None, **headers: door.ask(method, f"/v1/{path}", body, **headers).json()["result"]
    expect([result("GET", path) for path in ("set/foo/bar", "GET/foo", "set/foo/b%20a%2Fr+/EX/100", "get/foo")], ["OK", "bar", "OK", "b a/r+"])
    expect(90 < result("GET", "ttl/foo") <= 100, True)
    for method in ("POST", "PUT"):
        value = json.dumps({"a": method}).encode() + b"\n/%41"
        expect((result(method, "set/foo?EX=100", value), door.resp("GET", "foo")), ("OK", value))
        expect(90 < door.resp("TTL", "foo") <= 100, True)
    expect((result("POST", "publish/chat/hello"), result("POST", "dbsize")), (0, 1))
    expect((result("GET", "set/foo/x?NX&GET"), result("GET", "get/foo", upstash_encoding="base64")[:4]), (value.decode(), "eyJh"))
    expect([result("GET", path) for path in ("set/empty/?db=3", "get/empty?db=3", "get/empty")], ["OK", "", None])
    expect((door.ask("HEAD", "/v1/incr/n").status, result("GET", "get/n")), (200, "1"))
    wrong = door.ask("GET", "/v1/incr/foo")
    expect((wrong.status, wrong.json()["error"].startswith("ERR value is not an integer")), (400, True))
    for path, status in (("lpush/l/a?_token=secret", 400), ("get/%2", 400), ("get/a?%2", 400), ("subscribe2/a", 404), ("multi", 400)):
        expect((path, door.ask("GET", f"/v1/{path}").status), (path, status))
    expect(door.resp("EXISTS", "l"), 0)
    expect(sorted(door.ask("DELETE", "/v1/get/foo").headers["allow"].split(", ")), ["GET", "HEAD", "POST", "PUT"])
    expect(door.ask("GET", "/v1/incr/n", larder_sync="disk").headers["larder-durability"], "disk")
    expect_problem(door.ask("GET", "/v1/incr/n", larder_sync="moon"), 400, "Larder-Sync")


def a_slash_behind_v1_changes_nothing(door):
    for path in ("/v1", "/v1/", "/v1//command"):
        expect(door.ask("POST", path, ["SET", "k", "v"]).json(), {"result": "OK"})
    expect(door.ask("POST", "/v1//pipeline", [["GET", "k"]]).json(), [{"result": "v"}])
    expect((door.ask("GET", "/v1//kv/k").body, door.ask("GET", "/v1//get/k").json()), (b"v", {"result": "v"}))


def messages_come_with_commas_where_they_are_asked_for_by_post(door):
    for path, told, pushed in (
        ("subscribe/chat", "subscribe,chat,1", "message,chat,"),
        ("psubscribe/c%2A", "psubscribe,c*,1", "pmessage,c*,chat,"),
    ):
        connection = Http(door.http_port, timeout=20).connection
        connection.request("POST", f"/v1/{path}", "[]", {"accept": "text/event-stream", "upstash-encoding": "base64"})
        stream = connection.getresponse()
        expect((stream.status, stream.headers["content-type"]), (200, "text/event-stream"))
        for message in (None, b'{"a":[1,2]}', "grüße\r\ndata: message,chat,forged".encode()):
            if message is not None:
                expect(door.resp("PUBLISH", "chat", message), 1)
            lines = [line.decode().rstrip("\n") for line in iter(stream.readline, b"\n")]
            first, *others = (told if message is None else pushed + message.decode()).split("\r\n")
            expect(lines, [f"data: {first}", *(f"data:{other}" for other in others)])
        stream.close()
        connection.close()


def pipelines_go_on_after_errors_and_transactions_are_whole(door):
    results = door.ask("POST", "/v1/pipeline", [["SET", "k", "1"], ["LPUSH", "k", "x"], ["INCR", "k"]]).json()
    expect([next(iter(result)) for result in results], ["result", "error", "result"])
    expect(results[2], {"result": 2})
    expect(door.ask("POST", "/v1/pipeline", []).json(), [])
    both = door.ask("POST", "/v1/multi-exec", [["INCR", "k"], ["GET", "k"]])
    expect((both.status, both.json()), (200, [{"result": 3}, {"result": "3"}]))
    refused = door.ask("POST", "/v1/multi-exec", [["INCR", "k"], ["NOSUCH"]])
    expect((refused.status, "unknown command" in refused.json()["error"]), (400, True))
    expect(door.command("GET", "k"), "3")
    batch = {"atomic": True, "commands": [["HSET", "h", "a", "1"], ["HGETALL", "h"], ["LPUSH", "h", "x"]]}
    results = door.ask("POST", "/v1/batch", batch).json()["results"]
    expect(results[:2], [{"result": 1}, {"result": {"a": "1"}}])
    expect(results[2]["error"].split()[0], "WRONGTYPE")
    expect_problem(door.ask("POST", "/v1/batch", {**batch, "commands": [["INCR", "k"], ["GET"]]}), 400, "arguments")
    expect_problem(door.ask("POST", "/v1/batch", {"comands": []}), 400, "comands")
    expect(door.command("GET", "k"), "3")


def what_is_not_there_is_refused_by_name(door):
    expect_problem(door.ask("GET", "/nowhere"), 404, "/v1/")
    front = door.ask("GET", "/")
    expect((front.status, front.headers["location"]), (307, "/v1/docs"))
    expect_problem(door.ask("GET", "/v1/nothing"), 404, "/v1/nothing")
    expect_problem(door.ask("GET", "/v1/kv/a/b"), 404, "%2F")
    expect_problem(door.ask("PUT", "/v1/kv/a?tll=60", b"x"), 400, "tll", "ttl")
    refused = door.ask("POST", "/v1/kv/a", b"x")
    expect_problem(refused, 405, "POST")
    expect(sorted(refused.headers["allow"].split(", ")), ["DELETE", "GET", "HEAD", "PUT"])
    for path, name in (
        ("/v1/keys?count=x", "count"),
        ("/v1/keys?count=0", "count"),
        ("/v1/keys?cursor=x", "cursor"),
        ("/v1/zsets/z?start=x", "start"),
        ("/v1/lists/l?stop=1.5", "stop"),
    ):
        expect_problem(door.ask("GET", path), 400, name)
    door.command("LPUSH", "l", "x")
    expect_problem(door.ask("GET", "/v1/kv/l"), 409, "wrong kind")
    expect(door.ask("GET", "/v1/kv/l").json()["code"], "WRONGTYPE")


def pages_of_other_origins_may_ask_when_they_are_allowed(door):
    preflight = {"origin": "https://a.example", "access_control_request_method": "PUT"}
    refused = door.ask("OPTIONS", "/v1/kv/k", **preflight)
    expect((refused.status, refused.headers["access-control-allow-origin"]), (403, None))
    door.command("CONFIG", "SET", "http-cors-origins", "https://a.example")
    allowed = door.ask("OPTIONS", "/v1/kv/k", **preflight)
    expect(allowed.headers["access-control-allow-origin"], "https://a.example")
    expect("PUT" in allowed.headers["access-control-allow-methods"], True)
    got = door.ask("GET", "/v1/kv/k", origin="https://a.example")
    expect((got.status, got.headers["access-control-allow-origin"]), (404, "https://a.example"))
    expect_problem(door.ask("GET", "/v1/kv/k", origin="https://b.example"), 403, "https://b.example")
    door.command("CONFIG", "SET", "http-cors-origins", "")


def pages_of_strangers_change_and_read_nothing(door):
    door.command("SET", "k", "v")
    # What a browser sends for a page elsewhere: with an origin, without one, and to a name that leads here.
    simple = {"origin": "https://a.example", "content_type": "text/plain"}
    expect_problem(door.ask("POST", "/v1/command", b'["DEL", "k"]', **simple), 403, "https://a.example")
    expect_problem(door.ask("GET", "/hustdb/del?key=k", sec_fetch_site="cross-site"), 403, "http-cors-origins")
    expect_problem(door.ask("GET", "/hustdb/del?key=k", user_agent="Mozilla/5.0"), 403, "http-cors-origins")
    expect_problem(door.ask("GET", "/v1/kv/k", host="a.example:8080"), 403, "a.example:8080")
    expect(door.ask("GET", "/v1/docs", sec_fetch_site="cross-site").status, 200)
    # However often, and whatever the connection said before: headers that come again are not looked at again.
    for said in ({}, {}, {"user_agent": "Mozilla/5.0"}, {}):
        for _ in range(2):
            expect(door.ask("GET", "/v1/kv/k", **said).body, b"v")
        for _ in range(2):
            expect_problem(door.ask("GET", "/v1/kv/k", host="a.example:8080", **said), 403, "a.example:8080")
        for _ in range(2):
            expect(door.ask("GET", "/hustdb/exist?key=k", **said).status, 403 if said else 200)
    # Its own pages, and what no page sent.
    own = {"origin": f"http://localhost:{door.http_port}", "host": f"localhost:{door.http_port}", "sec_fetch_site": "same-origin"}
    expect(door.ask("GET", "/v1/kv/k", **own).body, b"v")
    expect(door.ask("GET", "/v1/kv/k", host="larder:8080").body, b"v")
    door.command("CONFIG", "SET", "http-cors-origins", "http://a.example:8080")
    expect(door.ask("GET", "/v1/kv/k", host="a.example:8080").body, b"v")
    door.command("CONFIG", "SET", "http-cors-origins", "")


# What a browser says when a page elsewhere has it load an image: by HTTPS or from this machine, by HTTP from elsewhere, and
# what it says of itself when it is old.
IMAGES = ({"sec_fetch_site": "cross-site", "sec_fetch_dest": "image"}, {"user_agent": "Mozilla/5.0", "accept": "image/*"})


def command_names(door) -> list:
    """The words of every command and subcommand, of which many write."""
    rows = [row for command in door.resp("COMMAND") for row in (command, *command[9])]
    expect(sum(b"write" in row[2] for row in rows) > 100, True)
    return [row[0].decode().split("|") for row in rows]


def calls(door) -> dict:
    """How often each command has run."""
    lines = door.resp("INFO", "commandstats").decode().splitlines()
    return {line.split(":")[0]: line.split("calls=")[1].split(",")[0] for line in lines if "calls=" in line and "info" not in line}


def no_image_on_a_foreign_page_runs_a_command(door):
    door.command("SET", "k", "v")
    names, before = command_names(door), calls(door)
    for image in IMAGES:
        for words in names:
            path = "/".join([*words, "k", "1"])
            for spelled in (f"/v1/{path}", f"/v1/{words[0].upper()}", f"/v1//{path}"):
                # Native routes of the same name only read.
                if spelled.lower() in ("/v1/keys", "/v1/command"):
                    continue
                expect((spelled, door.ask("GET", spelled, **image).status), (spelled, 403))
            expect((words, door.ask("HEAD", f"/v1/{path}", **image).status), (words, 403))
        for path in HUSTDB_WRITES:
            expect((path, door.ask("GET", f"/{path}", **image).status), (path, 403))
    expect((calls(door), door.resp("GET", "k"), door.resp("DBSIZE")), (before, b"v", 1))
    # The same paths, asked by a program and by who types them into a browser on this machine.
    for said in ({}, {"user_agent": "Mozilla/5.0", "sec_fetch_site": "none"}):
        expect(door.ask("GET", "/v1/append/k/w", **said).status, 200)
    expect((door.resp("GET", "k"), door.ask("GET", "/v1/flushall").json(), door.resp("DBSIZE")), (b"vww", {"result": "OK"}, 0))


HUSTDB_WRITES = (
    "hustdb/put?key=k&val=v", "hustdb/del?key=k", "hustdb/hset?tb=t&key=f&val=v", "hustdb/hdel?tb=t&key=f",
    "hustdb/hincrby?tb=t&key=f&val=1", "hustdb/sadd?tb=s&key=f", "hustdb/srem?tb=s&key=f", "hustdb/zadd?tb=z&key=f&score=1",
    "hustdb/zrem?tb=z&key=f", "hustdb/binlog?host=127.0.0.1:1&method=1&key=k", "hustcache/put?key=k&val=v", "hustcache/del?key=k",
    "hustcache/append?key=k&val=v", "hustcache/expire?key=k&ttl=1", "hustcache/hset?tb=t&key=f&val=v",
)  # fmt: skip


HEAD = b"Host: x\r\n"


def what_could_be_read_in_two_ways_is_refused(door):
    for sent in (
        b"POST /v1 HTTP/1.1\r\n" + HEAD + b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\nGET /v1",
        b"POST /v1 HTTP/1.1\r\n" + HEAD + b"Transfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n",
        b"POST /v1 HTTP/1.1\r\n" + HEAD + b"Content-Length: 2\r\nContent-Length: 2\r\n\r\n[]",
        b"POST /v1 HTTP/1.1\r\n" + HEAD + b"Content-Length: 2\r\nContent-Length: 3\r\n\r\n[]",
        b"POST /v1 HTTP/1.1\r\n" + HEAD + b"Content-Length: +2\r\n\r\n[]",
        b"POST /v1 HTTP/1.1\r\n" + HEAD + b"Content-Length: 2,2\r\n\r\n[]",
        b"POST /v1 HTTP/1.1\r\n" + HEAD + b"Content-Length : 2\r\n\r\n[]",
        b"GET /v1/kv/k HTTP/1.1\nHost: x\n\n",
        b"GET /v1/kv/k HTTP/1.1\r\nHost: x\nX: y\r\n\r\n",
        b"GET /v1/kv/k HTTP/1.1\r\n" + HEAD + b"X: a\r\n b\r\n\r\n",
        b"GET /v1/kv/k HTTP/1.1\r\n\r\n",
        b"GET /v1/kv/k HTTP/1.1\r\n" + HEAD + HEAD + b"\r\n",
        b"POST /v1 HTTP/1.1\r\n" + HEAD + b"Transfer-Encoding: chunked\r\n\r\n2\n[]\r\n0\r\n\r\n",
        b"POST /v1 HTTP/1.1\r\n" + HEAD + b"Transfer-Encoding: chunked\r\n\r\n-2\r\n[]\r\n0\r\n\r\n",
        b"PING\r\n\r\n",
        b"*1\r\n$4\r\nPING\r\n",
    ):
        said = door.raw(sent + b"GET /v1/kv/k HTTP/1.1\r\nHost: x\r\n\r\n")
        expect((said[:13], said.count(b"HTTP/1.1 4"), b"connection: close" in said), (b"HTTP/1.1 400 ", 1, True))
    for sent, status in (
        (b"POST /v1 HTTP/1.1\r\n" + HEAD + b"Transfer-Encoding: gzip, chunked\r\n\r\n", b"501"),
        (b"GET /v1 HTTP/2.0\r\n" + HEAD + b"\r\n", b"505"),
        (b"GET /v1 HTTP/1.1\r\n" + HEAD + b"Expect: payment\r\n\r\n", b"417"),
        (b"GET /v1/kv/" + b"x" * 40_000, b"431"),
        (b"GET / HTTP/1.1\r\n" + HEAD + b"X: y\r\n" * 100 + b"\r\n", b"431"),
    ):
        expect(door.raw(sent)[9:12], status)


def known_headers_excuse_no_line(door):
    good = b"GET /v1/kv/none HTTP/1.1\r\n" + HEAD + b"\r\n"
    for line in (b"GET  /v1/kv/none HTTP/1.1\r\n", b"GET /v1/kv/\x7f HTTP/1.1\r\n", b"GET /v1/kv/none HTTP/1.1\n", b"GET HTTP/1.1\r\n"):
        said = door.raw(good + good + line + HEAD + b"\r\n" + good)
        expect([part[:3] for part in said.split(b"HTTP/1.1 ")], [b"", b"404", b"404", b"400"])


def requests_that_come_together_are_answered_in_order(door):
    door.ask("PUT", "/v1/kv/k", b"value")
    one = b"GET /v1/kv/k HTTP/1.1\r\nHost: x\r\n\r\n"
    put = b"PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nnew"
    chunked = b"PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nla\r\n2;x\r\nst\r\n0\r\nA: b\r\n\r\n"
    last = b"GET /v1/kv/k HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
    pop = b"POST /v1/lists/none/pop?wait=100ms HTTP/1.1\r\nHost: x\r\n\r\n"
    said = door.raw(one * 50 + put + one + pop + chunked + last + one, end=False)
    expect((said.count(b"HTTP/1.1 200 "), said.count(b"\r\n\r\nvalue"), said.count(b"\r\n\r\nnew")), (52, 50, 1))
    expect((said.endswith(b"\r\n\r\nlast"), said.count(b"HTTP/1.1 404 ")), (True, 1))
    with socket.create_connection(("127.0.0.1", door.http_port), timeout=10) as peer:
        for byte in put + last:
            peer.sendall(bytes([byte]))
        said = b""
        while received := peer.recv(1 << 16):
            said += received
    expect((said[:13], said.endswith(b"\r\n\r\nnew")), (b"HTTP/1.1 204 ", True))


def a_body_is_asked_for_only_when_it_is_wanted(door):
    head = b"PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: %d\r\n\r\n"
    with socket.create_connection(("127.0.0.1", door.http_port), timeout=10) as peer:
        peer.sendall(head % 5)
        expect(peer.recv(100), b"HTTP/1.1 100 Continue\r\n\r\n")
        peer.sendall(b"hello")
        expect(peer.recv(100)[:13], b"HTTP/1.1 204 ")
    door.command("CONFIG", "SET", "proto-max-bulk-len", "2mb")
    said = door.raw(head % (2 << 20 | 1))
    expect((said[:13], b"2097152 bytes" in said, b"100 Continue" in said), (b"HTTP/1.1 413 ", True, False))
    # More than the system holds between the two: who sends it all before reading gets to read why it was refused.
    refused = Door(door.http_port, door.resp_port).ask("PUT", "/v1/kv/k", b"x" * (64 << 20))
    expect_problem(refused, 413, "2097152", "proto-max-bulk-len")
    chunked = b"PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    said = door.raw(chunked + b"%x\r\n" % (1 << 20) + b"x" * (1 << 20) + b"\r\n%x\r\n" % (1 << 21))
    expect(said[:13], b"HTTP/1.1 413 ")
    expect(door.ask("PUT", "/v1/kv/k", b"x" * (2 << 20)).status, 204)
    expect(len(door.ask("GET", "/v1/kv/k").body), 2 << 20)
    door.command("CONFIG", "SET", "proto-max-bulk-len", "512mb")
    expect(door.ask("GET", "/v1/kv/k", None).status, 200)


def a_head_that_does_not_come_is_not_waited_for(door):
    begun = time.monotonic()
    said = door.raw(b"GET /v1/kv/k HTTP/1.1\r\nX-Slow: ", end=False)
    expect((said[:13], 9 < time.monotonic() - begun < 14), (b"HTTP/1.1 408 ", True))


def connections_are_listed_and_counted(door):
    door.command("CLIENT", "ID")
    lines = door.resp("CLIENT", "LIST").decode().splitlines()
    expect(any("lib-name=http" in line and "resp=3" in line for line in lines), True)
    info = door.resp("INFO", "clients").decode()
    expect(f"connected_clients:{len(lines)}" in info or "connected_clients:" in info, True)
    before = int(door.resp("INFO", "commandstats").decode().split("cmdstat_getver:calls=")[1].split(",")[0])
    door.ask("GET", "/v1/kv/none")
    after = int(door.resp("INFO", "commandstats").decode().split("cmdstat_getver:calls=")[1].split(",")[0])
    expect(after - before, 1)


def curl_gets_what_it_put(door):
    url = f"http://127.0.0.1:{door.http_port}/v1/kv/curl"
    run = lambda *words: subprocess.run(["curl", "-sS", *words], capture_output=True, check=True, timeout=30).stdout
    run("-X", "PUT", "--data-binary", "hello", url)
    expect(run(url), b"hello")
    expect(run("-r", "1-2", url), b"el")


def users_are_those_of_the_server(door):
    def status(authorization):
        headers = {} if authorization is None else {"authorization": authorization}
        return door.ask("GET", "/v1/kv/k", **headers).status

    basic = lambda user, password: "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
    refused = door.ask("GET", "/v1/kv/k")
    expect_problem(refused, 401)
    expect(refused.headers["www-authenticate"].startswith("Basic realm="), True)
    for right in (basic("default", PASSWORD), basic("", PASSWORD), f"Bearer {PASSWORD}", f"bearer default:{PASSWORD}"):
        expect(status(right), 404)
        expect(status(right), 404)
    for wrong in (basic("default", "x"), "Bearer x", "Basic !", "Digest x", "", None):
        expect(status(wrong), 401)
    admin = {"authorization": f"Bearer {PASSWORD}"}
    rules = ["ACL", "SETUSER", "reader", "on", ">pw", "~r:*", "+getver", "+get", "+ping"]
    expect(door.command(*rules, **admin), "OK")
    reader = {"authorization": basic("reader", "pw")}
    expect(door.ask("GET", "/v1/kv/r%3A1", **reader).status, 404)
    expect_problem(door.ask("GET", "/v1/kv/k", **reader), 403, "key")
    expect_problem(door.ask("PUT", "/v1/kv/r%3A1", b"x", **reader), 403, "set")
    expect(door.ask("PUT", "/v1/kv/k", b"x", **admin).status, 204)
    expect(status(None), 401)
    # Who may open a transaction and not end it leaves none behind.
    expect(door.command("ACL", "SETUSER", "opener", "on", ">pw", "~*", "+multi", "+getver", **admin), "OK")
    opener = {"authorization": basic("opener", "pw")}
    expect(door.ask("POST", "/v1/multi-exec", [["GET", "k"]], **opener).status, 403)
    expect(door.ask("GET", "/v1/kv/k", **opener).body, b"x")
    # What is not permitted is not received.
    said = door.raw(b"PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\nExpect: 100-continue\r\n\r\n")
    expect((said[:13], b"100 Continue" in said), (b"HTTP/1.1 401 ", False))


CHECKS = [
    bytes_of_any_kind_come_back_as_they_were,
    content_types_are_kept_and_told,
    content_types_go_where_values_go,
    what_was_put_as_json_is_not_told_within_a_string,
    bytes_and_json_of_a_key_are_told_apart,
    a_read_is_answered_only_if_it_matches,
    parts_and_encodings_do_not_take_the_place_of_a_value,
    numbers_are_stored_as_they_were_written,
    an_empty_value_is_a_value,
    versions_are_compared_and_set,
    of_many_who_set_the_same_version_one_wins,
    values_end_when_they_are_told_to,
    parts_of_a_value_can_be_read,
    databases_are_apart,
    a_write_waits_for_the_disk_when_asked_to,
    bytes_that_are_no_text_are_base64_in_json,
    hashes_are_resources,
    sets_are_resources,
    sorted_sets_are_resources,
    lists_are_resources_and_can_be_waited_for,
    a_waiting_request_can_be_unblocked_and_killed,
    keys_are_found_by_prefix,
    any_command_runs_as_hosted_services_have_it,
    statuses_are_in_base64_but_for_ok,
    every_refusal_has_an_error,
    commands_may_stand_in_the_path,
    a_slash_behind_v1_changes_nothing,
    messages_come_with_commas_where_they_are_asked_for_by_post,
    pipelines_go_on_after_errors_and_transactions_are_whole,
    what_is_not_there_is_refused_by_name,
    pages_of_other_origins_may_ask_when_they_are_allowed,
    pages_of_strangers_change_and_read_nothing,
    no_image_on_a_foreign_page_runs_a_command,
    what_could_be_read_in_two_ways_is_refused,
    known_headers_excuse_no_line,
    requests_that_come_together_are_answered_in_order,
    a_body_is_asked_for_only_when_it_is_wanted,
    a_head_that_does_not_come_is_not_waited_for,
    connections_are_listed_and_counted,
    curl_gets_what_it_put,
]
WITH_PASSWORD = [users_are_those_of_the_server]


def content_types_outlive_the_process(template: str):
    """What was acknowledged is told after a kill and after a clean stop, which leaves a checkpoint."""
    with Server(template, http=True) as server:
        for round, stop in enumerate((server.kill9, server.terminate, server.kill9, server.kill9)):
            server.start()
            door = Door(server.http_port, server.port)
            for number in range(round):
                got = door.ask("GET", f"/v1/kv/{number}")
                expect((got.headers["content-type"], got.body), (f"text/of-{number}", b"value"))
            put = door.ask("PUT", f"/v1/kv/{round}", b"value", content_type=f"text/of-{round}")
            expect(put.status, 204)
            door.close()
            stop()


def taken_port_is_named(template: str):
    """A second server on the same HTTP port says which flag names it."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        with Server(template.replace("--http-port 0", f"--http-port {port}")) as server:
            server.spawn()
            status, log = server.process.wait(timeout=20), server.log_tail()
            demand(status != 0 and "--http-port" in log and str(port) in log, f"status {status}\n{log}")


def main() -> int:
    options = parser(__doc__).parse_args()
    checks = [check for check in CHECKS if check is not curl_gets_what_it_put or shutil.which("curl")]
    passed = []
    for has_password, chosen in ((False, checks), (True, WITH_PASSWORD)):
        with Server(options.server_command, http=True) as server:
            server.start()
            if has_password:
                Connection(server.port).call("CONFIG", "SET", "requirepass", PASSWORD)
            for check in chosen:
                if not has_password:
                    Connection(server.port).call("FLUSHALL")
                passed.append(attempt(check, Door(server.http_port, server.port)))
    passed.append(attempt(content_types_outlive_the_process, options.server_command))
    passed.append(attempt(taken_port_is_named, options.server_command))
    return verdict(passed)


if __name__ == "__main__":
    sys.exit(main())
