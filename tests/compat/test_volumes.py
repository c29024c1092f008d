"""The kalavara and minikeyvalue APIs: masters that redirect, and volumes that store the values.

Third-party volumes are played by a small HTTP server in this file.
"""

import contextlib
import hashlib
import http.server
import threading

import pytest

from tests.harness import Http, free_port, wait_until
from tests.harness.compat import follow_redirects

LARGE = b"0123456789abcdef" * (1 << 16)


class Volume(http.server.BaseHTTPRequestHandler):
    """A volume of kalavara: 500 for an absent key, and the optional prefix."""

    def log_message(self, *_: object):
        """Logs nothing."""

    def _answer(self, status: int, body: bytes = b""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def _key(self) -> str:
        return self.path.removeprefix("/store/").removeprefix("/").split("?")[0]

    def do_GET(self):
        """Also records the path."""
        self.server.asked.append(self.path)
        value = self.server.values.get(self._key())
        self._answer(500 if value is None else 200, value or b"")

    def do_PUT(self):
        """Stores."""
        self.server.values[self._key()] = self.rfile.read(int(self.headers["Content-Length"]))
        self._answer(201, b"Created")

    def do_DELETE(self):
        """Removes."""
        self._answer(204 if self.server.values.pop(self._key(), None) is not None else 500)


@contextlib.contextmanager
def volume(address: str = "127.0.0.1"):
    """A foreign volume of kalavara."""
    with http.server.ThreadingHTTPServer((address, 0), Volume) as server:
        server.values, server.asked = {}, []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.crash
def test_one_server_is_kalavara_master_and_volume(start_server):
    master, store = free_port(), free_port()
    server = start_server(f"--kalavara-port {master} --kalavara-volume-port {store}")
    assert follow_redirects(master, "GET", "/store/a")[:2] == (404, b"Key not found")
    for key, value in (("a", b"small"), ("dir/b%20c", LARGE), ("a", b"other")):
        assert follow_redirects(master, "PUT", f"/store/{key}?query", value)[:2] == (201, b"Created")
        assert follow_redirects(master, "GET", f"/store/{key}?other")[:2] == (200, value)
    assert follow_redirects(store, "GET", "/store/dir/b%20c")[1] == LARGE
    assert follow_redirects(store, "GET", "/a", range="bytes=1-2")[:2] == (206, b"th")
    assert follow_redirects(master, "POST", "/store/posted", b"x")[0] == 201
    server.kill()
    server.start()
    assert follow_redirects(master, "GET", "/store/a")[:2] == (200, b"other")
    assert follow_redirects(master, "DELETE", "/store/a")[0] == 204
    assert [
        follow_redirects(port, method, "/store/a")[0] for port in (master, store) for method in ("GET", "DELETE")
    ] == [404] * 4
    for method, path, status, body in (
        ("PATCH", "/store/a", 405, b"Method not allowd"),
        ("GET", "/admin/add-volume", 405, b"Method not allowd"),
        ("GET", "/admin/x", 404, b"Key not found"),
        ("GET", "/x", 404, b"Path not found"),
    ):
        assert follow_redirects(master, method, path)[:2] == (status, body)


@pytest.mark.crash
def test_kalavara_redirects_to_third_party_volumes(start_server):
    """The master remembers keys and volumes, and never calls a volume itself."""
    master = free_port()
    server = start_server(f"--kalavara-port {master}")
    with volume() as other:
        assert follow_redirects(master, "PUT", "/store/a", b"x")[:2] == (503, b"Service unavailable")
        url = f"http://127.0.0.1:{other.server_port}"
        assert follow_redirects(master, "POST", "/admin/add-volume", url.encode())[:2] == (200, b"Volume added")
        assert (
            follow_redirects(master, "POST", "/admin/add-volume", f"{url}/".encode())[1]
            == b"Skipping duplicate volume server"
        )
        client = Http(master)
        assert client.request("PUT", "/store/a", b"x").headers["location"] == f"{url}/a"
        assert client.request("GET", "/store/a").headers["location"] == f"{url}/a"
        assert follow_redirects(master, "PUT", "/store/a", b"value")[0] == 201
        for _ in range(3):
            assert follow_redirects(master, "GET", "/store/a")[:2] == (200, b"value")
        assert other.asked == ["/a"] * 3
        server.kill()
        server.start()
        assert follow_redirects(master, "GET", "/store/a")[:2] == (200, b"value")
        assert follow_redirects(master, "DELETE", "/store/a")[0] == 204
        assert (follow_redirects(master, "GET", "/store/a")[0], other.values) == (404, {})


def test_kalavara_accepts_any_key_count_in_its_list_of_volumes(start_server):
    server = start_server(ports=["kalavara"])
    assert server.call("BLOB", "CREATE", "kalavara-volumes") == b"OK"
    server.call("BLOB", "PUT", "kalavara-volumes", "list", f"http://127.0.0.1:{free_port()} {2**64 - 1}\n" * 2)
    with contextlib.closing(Http(server.ports["kalavara"])) as client:
        assert client.request("PUT", "/store/a", b"x").status == 307


def test_kalavara_registers_a_volume_only_from_its_own_address(start_server):
    """Otherwise one client could receive the values of all others. Both addresses are volumes of this test."""
    master = free_port()
    server = start_server(f"--kalavara-port {master}")
    with volume() as own, volume("127.0.0.2") as other:
        url = f"http://127.0.0.1:{own.server_port}"
        for refused, headers in (
            (f"http://127.0.0.2:{other.server_port}", {}),
            (f"http://127.0.0.1@127.0.0.2:{other.server_port}", {}),
            (f"{url}/v1/flushall?", {}),
            (url, {"x_forwarded_for": "127.0.0.2"}),
        ):
            assert follow_redirects(master, "POST", "/admin/add-volume", refused.encode(), **headers)[0] == 403
        assert [follow_redirects(master, method, "/store/a")[0] for method in ("PUT", "GET")] == [503, 404]
        assert own.asked + other.asked == []
        server.call("CONFIG", "SET", "kalavara-volume-hosts", "127.0.0.2")
        added = follow_redirects(master, "POST", "/admin/add-volume", f"http://127.0.0.2:{other.server_port}".encode())
        assert added[:2] == (200, b"Volume added")


def test_kalavara_volume_registers_itself(start_server):
    master, store = free_port(), free_port()
    start_server(f"--kalavara-port {master}")
    flags = f"--kalavara-volume-port {store} --kalavara-master http://127.0.0.1:{master}"
    start_server(flags)
    wait_until(lambda: follow_redirects(master, "PUT", "/store/a", LARGE)[0] == 201, "the volume registers")
    assert follow_redirects(master, "GET", "/store/a")[:2] == (200, LARGE)
    assert follow_redirects(store, "GET", "/a")[1] == LARGE


@pytest.mark.crash
def test_minikeyvalue_stores_lists_and_unlinks(start_server):
    """Keys are never overwritten, and UNLINK keeps the value."""
    master, first = free_port(), free_port()
    flags = f"--minikeyvalue-port {master} --minikeyvalue-volume-ports {first}"
    server = start_server(flags)
    for key, value in (("/a", b"small"), ("/dir/b%20%2Bc", LARGE)):
        assert follow_redirects(master, "PUT", key, b"")[0] == 411
        assert follow_redirects(master, "PUT", key, value)[:2] == (201, b"")
        assert follow_redirects(master, "PUT", key, value)[0] == 403
        assert follow_redirects(master, "POST", key, value)[0] == 403
        found = Http(master).request("HEAD", key)
        assert (found.status, found.headers["content-md5"]) == (302, hashlib.md5(value).hexdigest())
        assert (found.headers["key-balance"], f":{first}/sv" in found.headers["key-volumes"]) == ("balanced", True)
        assert follow_redirects(master, "GET", key)[:2] == (200, value)
        assert follow_redirects(master, "GET", key, range="bytes=2-3")[:2] == (206, value[2:4])
        assert follow_redirects(master, "REBALANCE", key)[0] == 204
    assert follow_redirects(master, "GET", "/?list")[1] == b'{"next":"","keys":["/a","/dir/b +c"]}'
    assert follow_redirects(master, "GET", "/?list&limit=1")[1] == b'{"next":"/dir/b +c","keys":["/a"]}'
    assert follow_redirects(master, "GET", "/?list&start=%2Fdir%2Fb%20%2Bc")[1] == b'{"next":"","keys":["/dir/b +c"]}'
    assert [follow_redirects(master, "GET", path)[0] for path in ("/?x", "/?list&limit=x", "/none")] == [403, 400, 404]
    assert follow_redirects(master, "UNLINK", "/a")[0] == 204
    assert [follow_redirects(master, method, "/a")[0] for method in ("GET", "UNLINK", "REBALANCE")] == [404] * 3
    assert follow_redirects(master, "GET", "/?unlinked")[1] == b'{"next":"","keys":["/a"]}'
    server.kill()
    server.start()
    assert follow_redirects(master, "PUT", "/a", b"again")[0] == 201
    assert follow_redirects(master, "GET", "/?unlinked")[1] == b'{"next":"","keys":[]}'
    assert [follow_redirects(master, "DELETE", "/a")[0] for _ in range(2)] == [204, 404]


def test_minikeyvalue_accepts_multipart_uploads_and_other_s3_requests(start_server):
    master = free_port()
    start_server(f"--minikeyvalue-port {master}")
    upload = follow_redirects(master, "POST", "/box/a?uploads", b"")[1].split(b"UploadId>")[1].rstrip(b"</").decode()
    for number, part in ((2, b"tail"), (1, LARGE)):
        assert follow_redirects(master, "PUT", f"/box/a?partNumber={number}&uploadId={upload}", part)[0] == 200
    assert follow_redirects(master, "PUT", "/box/a?partNumber=1&uploadId=x", b"x")[0] == 403
    numbers = "".join(f"<Part><PartNumber>{number}</PartNumber></Part>" for number in (1, 2))
    document = f"<CompleteMultipartUpload>{numbers}</CompleteMultipartUpload>".encode()
    assert follow_redirects(master, "POST", f"/box/a?uploadId={upload}", document)[0] == 201
    status, body, headers = follow_redirects(master, "GET", "/box/a")
    assert (status, body) == (200, LARGE + b"tail")
    assert headers["content-md5"] == hashlib.md5(body).hexdigest()
    assert follow_redirects(master, "POST", f"/box/b?uploadId={upload}", document)[0] == 403
    chunks = b"3;chunk-signature=x\r\nabc\r\n1\r\nd\r\n0\r\nx-amz-checksum-crc32:x\r\n\r\n"
    length = {"x_amz_decoded_content_length": "4"}
    assert follow_redirects(master, "PUT", "/other/c", chunks, **length)[0] == 201
    assert follow_redirects(master, "PUT", "/other/d", chunks[:-2], **length)[0] == 400
    assert [follow_redirects(master, "GET", f"/other/{name}")[:2] for name in "cd"] == [(200, b"abcd"), (404, b"")]
    listed = follow_redirects(master, "GET", "/box?list-type=2&prefix=")[1]
    assert listed == b"<ListBucketResult><Contents><Key>a</Key></Contents></ListBucketResult>"
    delete = b"<Delete><Object><Key>a</Key></Object></Delete>"
    assert [follow_redirects(master, "POST", "/box?delete", sent)[0] for sent in (b"<Delete>", delete, delete)] == [
        500,
        204,
        404,
    ]
