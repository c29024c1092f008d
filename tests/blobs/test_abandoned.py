"""A client that gives up while its HTTP upload waits."""

import contextlib
import socket
import time

import pytest

from tests.harness import wait_until
from tests.harness.waiting import WAIT_SECONDS

# A server receives at most this many uploads at a time, and fewer of one user.
UPLOADS_MAX = 256
# Too large to be stored without a file, and small enough for the socket's buffer, so that the close arrives.
BODY = b"x" * (49 << 10)


@pytest.mark.long
def test_an_upload_that_waits_for_its_turn_replaces_no_later_blob(start_server):
    server = start_server(http=True)
    api = server.http()
    assert api.request("PUT", "/v1/blobs/orders").status == 204

    def upload(name, body):
        client = socket.create_connection((server.host, server.http_port), timeout=WAIT_SECONDS)
        head = f"PUT /v1/blobs/orders/{name} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(BODY)}\r\n\r\n"
        client.sendall(head.encode() + body)
        return client

    def wait_for_uploads(count):
        # Each upload is checked just before it waits.
        wait_until(
            lambda: server.info("commandstats").get("cmdstat_blob|check", "").startswith(f"calls={count},"),
            f"{count} uploads have begun",
        )

    with contextlib.ExitStack() as stalled:
        for _ in range(UPLOADS_MAX):
            stalled.enter_context(upload("stalled", b""))
        wait_for_uploads(UPLOADS_MAX)
        with upload("order", BODY) as impatient, upload("other", BODY) as patient:
            impatient.shutdown(socket.SHUT_WR)
            wait_for_uploads(UPLOADS_MAX + 2)
            # Above the second after which the server drops a request.
            time.sleep(2)
            assert api.request("PUT", "/v1/blobs/orders/order", b"paid").status == 204
            stalled.close()
            response = impatient.makefile("rb").read()
            assert patient.makefile("rb").readline().startswith(b"HTTP/1.1 204")
    assert api.request("GET", "/v1/blobs/orders/order").body[:10] == b"paid"
    assert response.startswith(b"HTTP/1.1 503") and b"the client has closed its connection" in response, response
    wait_until(lambda: len(server.blob_files()) == 1, "only the patient client's upload has a file")
