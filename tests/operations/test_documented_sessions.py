"""The sessions printed in the README and the manual match the server's replies.

README and the tour share one server, as they do for a new user. It is `larder dev`, and the only programs in their PATH
are `larder` and `curl`. Every other page has its own server. The server is restarted between blocks, so the
data must survive that. It is killed where a page says so.
"""

import os
import re
import shutil
import socket
import sys

import pytest

from tests.harness import LARDER, ROOT, Server, StartServer, wait_until
from tests.harness.compat import follow_redirects
from tests.harness.dev import DevServer, dev
from tests.harness.examples import repeat_prompt, repeat_shell
from tests.harness.programs import run_program
from tests.harness.sessions import BLOCK

PAGES = (
    "README.md docs/tour.md",
    "README.md docs/transactions.md",
    "docs/tour.md",
    "docs/http.md",
    "docs/queues.md",
    "docs/blobs.md",
    "docs/hustdb.md",
    "docs/search.md",
    "docs/search-reference.md",
)


@pytest.mark.long
@pytest.mark.crash
@pytest.mark.parametrize("pages", PAGES)
def test_documented_sessions(start_server: StartServer, pages: str, tmp_path):
    text = "".join((ROOT / page).read_text() for page in pages.split())
    blocks = list(BLOCK.finditer(text))
    (tmp_path / "larder").symlink_to(LARDER.resolve())
    (tmp_path / "curl").symlink_to(shutil.which("curl"))
    server: Server
    if "tour" in pages:
        server, path = start_server(kind=DevServer, start=False), str(tmp_path)
    else:
        server, path = start_server(http=True, ports=["json", "hustmq-ha"], start=False), os.environ["PATH"]
    usual = {"http": 8080, "hustmq-ha": 8081, "json": 8000, "s3": 9000, "amqp-http": 15672}
    ports = {f"localhost:{usual[name]}": f"localhost:{port}" for name, port in server.ports.items() if name in usual}
    ports |= {client: f"{client} --no-raw -p {server.port}" for client in ("redis-cli", "larder cli")}
    for found, following in zip(blocks, [*blocks[1:], None], strict=False):
        block = found[1]
        server.start()
        if block.startswith("$"):
            repeat_shell(block, ports, path)
        else:
            repeat_prompt(block, server.port)
        if following and "Now kill the server" in text[found.end() : following.start()]:
            server.kill()
        else:
            assert server.stop() == 0
    assert blocks, "the page has no session to repeat"


@pytest.mark.parametrize("page", ["README.md", "docs/tour.md"])
def test_every_client_command_is_in_a_session(page: str):
    other_blocks = BLOCK.sub("", (ROOT / page).read_text()).split("```")[1::2]
    assert not [block for block in other_blocks if re.search(r"redis-cli|larder cli|curl|127\.0\.0\.1:6379", block)]


@pytest.mark.long
def test_the_cluster_of_the_readme():
    (flags,) = re.findall(r"(?m)^larder dev (--nodes .+)", (ROOT / "README.md").read_text())
    with dev(*flags.split()) as cluster:
        for node in range(3):
            wait_until(lambda node=node: cluster.call("SET", node, 1, node=node) == b"OK", ignore=OSError)
        wait_until(lambda: cluster.call("DBSIZE") == 3, "the nodes are one cluster", ignore=OSError)


def test_the_amqp_client_of_the_tour():
    (program,) = re.findall(r"(?s)```python\n(.*?)```", (ROOT / "docs/tour.md").read_text())
    with dev() as server:
        program = program.replace("localhost:5672", f"localhost:{server.info['amqp_port']}")
        assert run_program(sys.executable, "-c", program).stdout == "b'order:9'\n"


def test_the_flags_of_the_readme_serve_the_replaced_systems(start_server: StartServer):
    rows = dict(re.findall(r"(?m)^\| ([^|]+) \| `(--[^`]+)` \|", (ROOT / "README.md").read_text()))
    systems = ("huststore", "kalavara", "minikeyvalue", "Bitcask", "gearman")
    assert [name for name in systems if name not in str(list(rows))] == []
    server = start_server(ports=re.findall(r"--(\S+)-port \d+", " ".join(rows.values())))
    for port, method, path, body, status in [
        ("hustdb", "GET", "/hustdb/put?key=k&val=v", None, 200),
        ("hustdb-ha", "GET", "/get?key=k", None, 200),
        ("hustmq-ha", "GET", "/put?queue=q&item=x", None, 200),
        ("kalavara", "PUT", "/store/k", b"x", 201),
        ("minikeyvalue", "PUT", "/k", b"x", 201),
        ("minikeyvalue", "GET", "/k", None, 200),
        ("json", "GET", "/k", None, 200),
    ]:
        assert (port, follow_redirects(server.ports[port], method, path, body)[0]) == (port, status)
    with server.connect() as client:
        client.send(b"GET k\n")
        assert client.read() == b"v"
    with socket.create_connection(("127.0.0.1", server.ports["gearman"])) as gearman:
        gearman.sendall(b"version\n")
        assert gearman.makefile("rb").readline().startswith(b"OK ")
