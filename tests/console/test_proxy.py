"""The console behind nginx, below a path, with the configuration in the manual."""

import contextlib
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.harness import ROOT, free_port, wait_until
from tests.harness.console import Console, press

pytestmark = pytest.mark.long

CONFIGURATION = """
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    server {{
        listen 127.0.0.1:{port};
        {location}
        location / {{ return 404; }}
    }}
}}
"""


@contextlib.contextmanager
def nginx(home: Path, upstream_port: int) -> Iterator[int]:
    (location,) = re.findall(r"(?s)```nginx\n(.*?)```", (ROOT / "docs/console.md").read_text())
    port, program = free_port(), shutil.which("nginx") or "/usr/sbin/nginx"
    (home / "nginx.conf").write_text(
        CONFIGURATION.format(port=port, location=location.replace("8080", str(upstream_port)))
    )
    with subprocess.Popen([program, "-p", home, "-c", "nginx.conf", "-e", "stderr"]) as process:
        try:
            wait_until(lambda: socket.create_connection(("127.0.0.1", port)), "nginx listens", ignore=OSError).close()
            yield port
        finally:
            process.kill()


def test_the_console_works_below_a_path(console: Console, tmp_path):
    console.redis.set("greeting", "hello through nginx")
    console.redis.execute_command("BLOB", "CREATE", "notes")
    with nginx(tmp_path, console.server.http_port) as port:
        console.url, requested = f"http://127.0.0.1:{port}/larder", []
        with console.page("keys") as page:
            page.on("request", lambda request: requested.append(request.url))
            page.reload()
            page.get_by_role("link", name="greeting").click()
            expect(page.locator("#main")).to_contain_text("hello through nginx")

            console.show(page, "blobs/notes")
            upload = {"name": "a.txt", "mimeType": "text/plain", "buffer": b"uploaded through nginx"}
            page.locator("input[type=file]").set_input_files(upload)
            page.get_by_role("link", name="a.txt").click()
            expect(page.locator("#main")).to_contain_text("uploaded through nginx")
            with page.expect_download() as download:
                press(page, "Save")
            assert Path(download.value.path()).read_bytes() == upload["buffer"]

            page.get_by_role("link", name="HTTP API").click()
            expect(page.get_by_role("link", name="openapi.json", exact=True)).to_have_js_property(
                "href", f"{console.url}/v1/openapi.json"
            )
        assert requested and [url for url in requested if not url.startswith((f"{console.url}/", "blob:"))] == []
