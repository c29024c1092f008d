"""HTTP/1.1 connections: parsing, pipelining, limits and timeouts, tested with raw sockets."""

import socket
import time

import pytest

from tests.harness import StartServer
from tests.harness.native_api import Api, assert_problem

HEAD = b"Host: x\r\n"


def test_ambiguous_requests_are_refused(api):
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
        response = api.raw(sent + b"GET /v1/kv/k HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (response[:13], response.count(b"HTTP/1.1 4"), b"connection: close" in response) == (
            b"HTTP/1.1 400 ",
            1,
            True,
        )
    for sent, status in (
        (b"POST /v1 HTTP/1.1\r\n" + HEAD + b"Transfer-Encoding: gzip, chunked\r\n\r\n", b"501"),
        (b"GET /v1 HTTP/2.0\r\n" + HEAD + b"\r\n", b"505"),
        (b"GET /v1 HTTP/1.1\r\n" + HEAD + b"Expect: payment\r\n\r\n", b"417"),
        (b"GET /v1/kv/" + b"x" * 40_000, b"431"),
        (b"GET / HTTP/1.1\r\n" + HEAD + b"X: y\r\n" * 100 + b"\r\n", b"431"),
    ):
        assert api.raw(sent)[9:12] == status


def test_request_line_is_validated_when_headers_are_cached(api):
    good = b"GET /v1/kv/none HTTP/1.1\r\n" + HEAD + b"\r\n"
    for line in (
        b"GET  /v1/kv/none HTTP/1.1\r\n",
        b"GET /v1/kv/\x7f HTTP/1.1\r\n",
        b"GET /v1/kv/none HTTP/1.1\n",
        b"GET HTTP/1.1\r\n",
    ):
        response = api.raw(good + good + line + HEAD + b"\r\n" + good)
        assert [part[:3] for part in response.split(b"HTTP/1.1 ")] == [b"", b"404", b"404", b"400"]


def test_pipelined_requests_are_answered_in_order(api):
    api.request("PUT", "/v1/kv/k", b"value")
    one = b"GET /v1/kv/k HTTP/1.1\r\nHost: x\r\n\r\n"
    put = b"PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nnew"
    chunked = b"PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nla\r\n2;x\r\nst\r\n0\r\nA: b\r\n\r\n"
    last = b"GET /v1/kv/k HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
    pop = b"POST /v1/lists/none/pop?wait=100ms HTTP/1.1\r\nHost: x\r\n\r\n"
    response = api.raw(one * 50 + put + one + pop + chunked + last + one, end=False)
    assert (response.count(b"HTTP/1.1 200 "), response.count(b"\r\n\r\nvalue"), response.count(b"\r\n\r\nnew")) == (
        52,
        50,
        1,
    )
    assert (response.endswith(b"\r\n\r\nlast"), response.count(b"HTTP/1.1 404 ")) == (True, 1)
    with socket.create_connection(("127.0.0.1", api.server.http_port), timeout=10) as peer:
        for byte in put + last:
            peer.sendall(bytes([byte]))
        response = b""
        while received := peer.recv(1 << 16):
            response += received
    assert (response[:13], response.endswith(b"\r\n\r\nnew")) == (b"HTTP/1.1 204 ", True)


def test_expect_continue_and_body_size_limit(api):
    head = b"PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: %d\r\n\r\n"
    with socket.create_connection(("127.0.0.1", api.server.http_port), timeout=10) as peer:
        peer.sendall(head % 5)
        assert peer.recv(100) == b"HTTP/1.1 100 Continue\r\n\r\n"
        peer.sendall(b"hello")
        assert peer.recv(100)[:13] == b"HTTP/1.1 204 "
    api.command("CONFIG", "SET", "proto-max-bulk-len", "2mb")
    response = api.raw(head % (2 << 20 | 1))
    assert (response[:13], b"2097152 bytes" in response, b"100 Continue" in response) == (b"HTTP/1.1 413 ", True, False)
    # The body exceeds the socket buffers. A client that sends all of it before reading still gets the error.
    refused = Api(api.server).request("PUT", "/v1/kv/k", b"x" * (64 << 20))
    assert_problem(refused, 413, "2097152", "proto-max-bulk-len")
    chunked = b"PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    response = api.raw(chunked + b"%x\r\n" % (1 << 20) + b"x" * (1 << 20) + b"\r\n%x\r\n" % (1 << 21))
    assert response[:13] == b"HTTP/1.1 413 "
    assert api.request("PUT", "/v1/kv/k", b"x" * (2 << 20)).status == 204
    assert len(api.request("GET", "/v1/kv/k").body) == 2 << 20
    api.command("CONFIG", "SET", "proto-max-bulk-len", "512mb")
    assert api.request("GET", "/v1/kv/k", None).status == 200


@pytest.mark.long
def test_incomplete_header_times_out(api):
    """`test_slow_clients.py` checks the upper bound of the timeout."""
    begun = time.monotonic()
    response = api.raw(b"GET /v1/kv/k HTTP/1.1\r\nX-Slow: ", end=False)
    assert (response[:13], 9 < time.monotonic() - begun) == (b"HTTP/1.1 408 ", True)


def test_connections_are_listed_and_counted(api):
    api.command("CLIENT", "ID")
    lines = api.resp("CLIENT", "LIST").decode().splitlines()
    assert any("lib-name=http" in line and "resp=3" in line for line in lines)
    info = api.resp("INFO", "clients").decode()
    assert int(info.split("connected_clients:")[1].split()[0]) >= 2
    api.request("GET", "/v1/kv/none")
    before = int(api.resp("INFO", "commandstats").decode().split("cmdstat_getver:calls=")[1].split(",")[0])
    api.request("GET", "/v1/kv/none")
    after = int(api.resp("INFO", "commandstats").decode().split("cmdstat_getver:calls=")[1].split(",")[0])
    assert after - before == 1


def test_port_conflict_names_the_flag(start_server: StartServer):
    server = start_server(http=True, start=False)
    with socket.create_server((server.host, server.http_port)):
        server.spawn()
        assert server.wait() != 0
    assert "--http-port" in server.log() and str(server.http_port) in server.log()
