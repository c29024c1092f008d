"""Blobs as their users meet them: over HTTP, beside rows and jobs, on a full disk, and with a server that is killed.

    uploaders   PUT a blob of random size, again and again        its bytes are noted once the answer has come
    kill -9, start

Then each noted blob is there, whole, one that was being sent is there whole or not at all, and no file is left over.

What this deliberately is not: a test of power cuts (`crates/node/tests/node/blobs.rs`) nor of every option of a command.

Exit status 1 if a check fails.
"""

import contextlib
import hashlib
import http.client
import pathlib
import random
import sys
import threading
import time
from collections.abc import Iterator

from resp import Connection, Refused
from support import Http, Server, attempt, demand, expect, parser, verdict

LARGE_BYTES = 512 << 20
MEMORY_BYTES_MAX = 64 << 20
PART_BYTES = 1 << 20
INLINE_BYTES_MAX = 48 << 10  # Smaller blobs have no file.
UPLOADERS = 4
ROUND_SECONDS = 1.0
WAIT_SECONDS = 30


def wait_until(holds, what: str):
    """Waits for a state."""
    ends_at = time.monotonic() + WAIT_SECONDS
    while not holds():
        demand(time.monotonic() < ends_at, what)
        time.sleep(0.01)


def files_of(server: Server) -> list[pathlib.Path]:
    """The files of all blobs."""
    return [path for path in (server.dir / "blobs").rglob("*") if path.is_file()]


def bucket(server: Server) -> Http:
    """A client, and a bucket `box`."""
    door = Http(server.http_port)
    expect(door.ask("PUT", "/v1/blobs/box").status, 204)
    return door


def peak_bytes(server: Server) -> int:
    """The most memory that the process ever had."""
    status = pathlib.Path(f"/proc/{server.process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) * 1024


def large_parts(digest: "hashlib._Hash") -> Iterator[bytes]:
    """A large body, part by part."""
    dice = random.Random(1)
    part = dice.randbytes(PART_BYTES)
    for number in range(LARGE_BYTES // PART_BYTES):
        changed = number.to_bytes(8, "little") + part[8:]
        digest.update(changed)
        yield changed


def a_large_file_streams_in_and_out(template: str) -> str:
    """Memory does not depend on its size, whether that is known in advance or not."""
    with Server(template, http=True) as server:
        server.start()
        door = bucket(server)
        door.ask("PUT", "/v1/blobs/box/warm", b"x" * PART_BYTES)
        before = peak_bytes(server)
        for headers in ({"Content-Length": str(LARGE_BYTES)}, {"Transfer-Encoding": "chunked"}):
            sent, got = hashlib.sha256(), hashlib.sha256()
            is_chunked = "Transfer-Encoding" in headers
            door.connection.request("PUT", "/v1/blobs/box/large", large_parts(sent), headers, encode_chunked=is_chunked)
            answer = door.connection.getresponse()
            expect((answer.status, answer.read()), (204, b""))
            door.connection.request("GET", "/v1/blobs/box/large")
            answer = door.connection.getresponse()
            expect(answer.headers["content-length"], str(LARGE_BYTES))
            while part := answer.read(PART_BYTES):
                got.update(part)
            expect(got.hexdigest(), sent.hexdigest())
        more = peak_bytes(server) - before
        demand(more < MEMORY_BYTES_MAX, f"{more >> 20} MiB more memory")
        wait_until(lambda: len(files_of(server)) == 2, "the replaced file is removed")
        return f"{more >> 20} MiB more memory for {LARGE_BYTES >> 20} MiB"


def headers_do_what_http_says(template: str) -> None:
    """Ranges, conditions, types, and what is kept with a blob."""
    with Server(template, http=True) as server:
        server.start()
        door = bucket(server)
        for size in (10, 200_000):
            body = random.Random(size).randbytes(size)
            path = f"/v1/blobs/box/dir/{size}"
            put = door.ask("PUT", path, body, content_type="text/x-a", larder_meta_Owner="ann", if_none_match="*")
            expect(put.status, 204)
            tag = put.headers["etag"]
            expect(door.ask("PUT", path, b"other", if_none_match="*").status, 412)
            expect(door.ask("PUT", path, b"y" * size, if_match='"other"').status, 412)
            got = door.ask("GET", path)
            expect((got.status, got.body), (200, body))
            names = ("etag", "content-type", "larder-meta-owner", "accept-ranges")
            expect([got.headers[name] for name in names], [tag, "text/x-a", "ann", "bytes"])
            head = door.ask("HEAD", path)
            expect((head.status, head.body, head.headers["content-length"]), (200, b"", str(size)))
            for said, part in (("bytes=2-5", body[2:6]), ("bytes=-3", body[-3:]), (f"bytes={size - 1}-", body[-1:])):
                got = door.ask("GET", path, range=said)
                expect((got.status, got.body), (206, part))
            if size > 100_000:
                expect(door.ask("GET", path, range="bytes=65000-131100").body, body[65000:131101])
            expect(door.ask("GET", path, range=f"bytes={size}-").status, 416)
            expect(door.ask("GET", path, if_none_match=tag).status, 304)
            expect(door.ask("PUT", "/v1/blobs/box/copy", larder_copy_from=f"box/dir/{size}").status, 204)
            copy = door.ask("GET", "/v1/blobs/box/copy")
            expect((copy.body == body, copy.headers["larder-meta-owner"]), (True, "ann"))
            expect(door.ask("DELETE", "/v1/blobs/box/copy").status, 204)
        page = door.ask("GET", "/v1/blobs/box?delimiter=/").json()
        expect((page["blobs"], page["prefixes"], page["next"]), ([], ["dir/"], None))
        page = door.ask("GET", "/v1/blobs/box?prefix=dir/&count=1").json()
        expect(([blob["name"] for blob in page["blobs"]], page["next"]), (["dir/10"], "dir/10"))
        page = door.ask("GET", "/v1/blobs/box?prefix=dir/&after=dir/10").json()
        expect(([blob["size"] for blob in page["blobs"]], page["next"]), ([200_000], None))
        expect(door.ask("DELETE", "/v1/blobs/box").status, 409)
        for size in (10, 200_000):
            expect(door.ask("DELETE", f"/v1/blobs/box/dir/{size}").status, 204)
            expect(door.ask("GET", f"/v1/blobs/box/dir/{size}").status, 404)
        expect(door.ask("DELETE", "/v1/blobs/box").status, 204)
        expect(door.ask("PUT", "/v1/blobs/box/a", b"x" * 100_000).status, 404)
        wait_until(lambda: not files_of(server), "files of removed blobs go")


def send_a_part(server: Server, path: str, body: bytes, bytes_sent: int):
    """Sends the beginning of a body, and breaks the connection."""
    connection = http.client.HTTPConnection("127.0.0.1", server.http_port)
    connection.putrequest("PUT", path)
    connection.putheader("Content-Length", str(len(body)))
    connection.endheaders()
    connection.send(body[:bytes_sent])
    connection.close()


def an_upload_goes_on_after_a_broken_connection(template: str) -> None:
    """What arrived stays, if the upload has an id, and is removed otherwise."""
    with Server(template, http=True) as server:
        server.start()
        door, body = bucket(server), random.Random(3).randbytes(3 << 20)
        send_a_part(server, "/v1/blobs/box/film", body, 1 << 20)
        wait_until(lambda: not files_of(server), "half a blob goes")
        expect(door.ask("GET", "/v1/blobs/box/film").status, 404)
        upload = door.ask("POST", "/v1/blobs/box/film").json()["upload"]
        path = f"/v1/blobs/box/film?upload={upload}"
        for wrong in "/v1/blobs/box/film", path:
            expect(door.ask("POST", wrong, b"bytes that belong into a PUT").status, 400)
        expect(door.ask("HEAD", path).headers["upload-offset"], "0")
        send_a_part(server, path, body, 1 << 20)
        arrived = lambda: int(door.ask("HEAD", path).headers["upload-offset"])
        wait_until(lambda: arrived() > 0, "what arrived is kept")
        offset = arrived()
        expect(door.ask("PUT", f"{path}&offset=1", b"x").headers["upload-offset"], str(offset))
        expect(door.ask("PUT", f"{path}&offset={offset}", body[offset:]).status, 204)
        expect(door.ask("POST", path, content_type="video/mp4").status, 204)
        got = door.ask("GET", "/v1/blobs/box/film")
        expect((got.headers["content-type"], got.body == body), ("video/mp4", True))
        expect(
            door.ask("GET", "/v1/blobs/box/film", range=f"bytes={offset - 5}-{offset + 5}").body,
            body[offset - 5 : offset + 6],
        )
        expect(door.ask("POST", path).status, 404)


def a_row_a_job_and_a_blob_are_stored_together(template: str) -> None:
    """After EXEC and `kill -9` all three are there; after DISCARD none is."""
    with Server(template, http=True) as server:
        server.start()
        door, client = bucket(server), Connection(server.port)
        body = b"photo" * 50_000
        for name, end in (("cat", "EXEC"), ("dog", "DISCARD")):
            upload = door.ask("POST", f"/v1/blobs/box/{name}").json()["upload"]
            expect(door.ask("PUT", f"/v1/blobs/box/{name}?upload={upload}", body).status, 204)
            client.call("MULTI")
            client.call("BLOB", "COMMIT", "box", name, upload)
            client.call("HSET", f"photo:{name}", "blob", name)
            client.call("ADDJOB", "thumbnails", name, "0")
            demand(not isinstance(client.call(end), Refused), end)
        server.kill9()
        server.start()
        door, client = Http(server.http_port), Connection(server.port)
        expect(door.ask("GET", "/v1/blobs/box/cat").body == body, True)
        expect(door.ask("GET", "/v1/blobs/box/dog").status, 404)
        expect([client.call("HGET", f"photo:{name}", "blob") for name in ("cat", "dog")], [b"cat", None])
        expect(client.call("QLEN", "thumbnails"), 1)
        # The upload of the dog is still there, without a name.
        expect(door.ask("DELETE", f"/v1/blobs/box/dog?upload={upload}").status, 204)
        wait_until(lambda: len(files_of(server)) == 1, "what has no name can be removed")


def a_full_disk_refuses_blobs_and_nothing_else(template: str) -> None:
    """Uploads are answered 507 before they are received, and work again when there is room."""
    with Server(template, http=True) as server:
        server.start()
        door, client, body = bucket(server), Connection(server.port), b"x" * 300_000
        expect(door.ask("PUT", "/v1/blobs/box/old", body).status, 204)
        expect(client.call("CONFIG", "SET", "blob-free-min", str(1 << 60)), b"OK")
        expect(door.ask("PUT", "/v1/blobs/box/new", body).status, 507)
        door.close()
        expect(door.ask("GET", "/v1/blobs/box/old").body, body)
        expect(client.call("SET", "key", "value"), b"OK")
        expect(door.ask("DELETE", "/v1/blobs/box/old").status, 204)
        expect(client.call("CONFIG", "SET", "blob-free-min", "0"), b"OK")
        expect(door.ask("PUT", "/v1/blobs/box/new", body).status, 204)


def upload_until_killed(server: Server, name: str, known: dict, seed: int):
    """Replaces one blob again and again. `known` has what was answered last, and what was being sent."""
    dice = random.Random(seed)
    with contextlib.suppress(OSError, http.client.HTTPException):
        door = Http(server.http_port)
        while True:
            body = dice.randbytes(dice.choice([100, INLINE_BYTES_MAX + 1, 300_000, 3_000_000]))
            known[name][1] = body
            expect(door.ask("PUT", f"/v1/blobs/box/{name}", body).status, 204)
            known[name][0] = body


def answered_uploads_survive_a_kill(template: str, rounds: int, seed: int) -> str:
    """See the head of this program."""
    dice, known = random.Random(seed), {f"blob-{number}": [None, None] for number in range(UPLOADERS)}
    with Server(template, http=True) as server:
        server.start()
        bucket(server)
        for _ in range(rounds):
            uploaders = [
                threading.Thread(target=upload_until_killed, args=(server, name, known, dice.random()))
                for name in known
            ]
            for uploader in uploaders:
                uploader.start()
            time.sleep(dice.uniform(0.1, ROUND_SECONDS))
            server.kill9()
            for uploader in uploaders:
                uploader.join()
            server.start()
            door, file_count = Http(server.http_port), 0
            for name, (answered, sent) in known.items():
                found = door.ask("GET", f"/v1/blobs/box/{name}")
                found = found.body if found.status == 200 else None
                demand(found in (answered, sent), f"{name} is neither what was answered nor what was being sent")
                file_count += found is not None and len(found) > INLINE_BYTES_MAX
                known[name] = [found, found]
            expect(len(files_of(server)), file_count)
        return f"{rounds} kills"


def main():
    options = parser(__doc__, only=True)
    options.add_argument("--rounds", type=int, default=8, help="how often the server is killed")
    options.add_argument("--seed", type=int, default=1, help="of what is uploaded, and of when the server is killed")
    options = options.parse_args()
    template = options.server_command
    checks = [
        headers_do_what_http_says,
        an_upload_goes_on_after_a_broken_connection,
        a_row_a_job_and_a_blob_are_stored_together,
        a_full_disk_refuses_blobs_and_nothing_else,
        a_large_file_streams_in_and_out,
    ]
    passed = [attempt(check, template) for check in checks if options.only in check.__name__]
    if options.only in answered_uploads_survive_a_kill.__name__:
        passed.append(attempt(answered_uploads_survive_a_kill, template, options.rounds, options.seed))
    sys.exit(verdict(passed))


if __name__ == "__main__":
    main()
