"""Work that waits for the partition of a slow script does not keep the server from hearing SCRIPT KILL."""

import socket

from tests.harness import encode, wait_until


def test_a_script_is_killed_while_metrics_wait_for_its_partition(start_server):
    """The server has one thread for clients. The sampler of INFO HISTORY waits in the same way, once a second."""
    server = start_server("--busy-reply-threshold 10", admin=True, env={"TOKIO_WORKER_THREADS": "1"})
    script = server.connect()
    script.send(encode("EVAL", "while true do end", 1, "held"))
    wait_until(lambda: "BUSY" in str(server.call("PING")), "the script is slow")
    with socket.create_connection((server.host, server.admin_port)) as scraper:
        scraper.sendall(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")
        # The server gets to the request above during these.
        for _ in range(20):
            assert "BUSY" in str(server.call("PING"))
        assert server.call("SCRIPT", "KILL") == b"OK"
        assert "Script killed" in str(script.read())
        assert scraper.makefile("rb").readline().startswith(b"HTTP/1.1 200")
