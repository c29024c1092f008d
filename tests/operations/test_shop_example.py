"""examples/shop: a Django application with one Larder as cache, Celery broker and S3 storage loses no task and no file."""

import contextlib
import hashlib
import os
import random
import shlex
import signal
import subprocess
import sys

import httpx
import pytest

from tests.harness import ROOT, free_port, run_larder, wait_until
from tests.harness.programs import run_program

SHOP = ROOT / "examples/shop"
CLEAR_AND_FILL = """
from django.core.cache import cache
cache.set("cleared", 1)
cache.clear()
assert cache.get("cleared") is None
for number in range(400):
    cache.set(number, bytes(100_000))
"""
# Larder stores small files in the journal, and large ones in files of their own.
DESIGN_BYTES = [100, 20_000, 300_000]


class Shop:
    """The application's processes, and a customer who remembers every order."""

    def __init__(self, server, stack):
        self.server, self.stack, self.designs = server, stack, {}
        with contextlib.closing(server.http()) as http:
            assert http.request("PUT", "/v1/blobs/shop").status < 300
        keys = run_larder("keys", "add", "default", "--port", server.port, "--s3-port", server.s3_port)
        assert keys.returncode == 0, keys.stderr
        self.env = os.environ | dict(word.split("=", 1) for word in shlex.split(keys.stdout) if "=" in word)
        self.env["CACHE_URL"] = f"redis://{server.host}:{server.port}"
        self.env["BROKER_URL"] = f"amqp://{server.host}:{server.amqp_port}"
        address = f"127.0.0.1:{free_port()}"
        # With a thread for each request, boto3 would create a client for each, which is slow.
        self.spawn("manage.py", "runserver", "--noreload", "--nothreading", address)
        self.http = stack.enter_context(httpx.Client(base_url=f"http://{address}", timeout=60, trust_env=False))
        wait_until(lambda: self.get("/products"), "the shop is running", ignore=httpx.TransportError)

    def spawn(self, *args):
        process = subprocess.Popen([sys.executable, *args], cwd=SHOP, env=self.env, start_new_session=True)
        self.stack.callback(process.wait)
        self.stack.callback(os.killpg, process.pid, signal.SIGKILL)
        return process

    def get(self, url):
        return self.http.get(url).raise_for_status()

    def place_orders(self):
        for size in DESIGN_BYTES * 2:
            design = random.randbytes(size)
            reply = self.http.post("/orders", data={"product": "mug"}, files={"design": design})
            self.designs[reply.raise_for_status().json()["order"]] = design

    def wait_for_tasks(self, count):
        """Celery does not wait for publisher confirms, so only the server can tell that it has the tasks."""

        def stored():
            reply = self.server.call("JSCAN", 0, "COUNT", 1000, "QUEUE", "celery")
            return len(reply[1]) == count

        wait_until(stored, f"the queue has {count} tasks")

    def clear_and_fill_cache(self):
        page = self.get("/products").json()
        assert self.get("/products").json() == page
        run_program(sys.executable, "manage.py", "shell", "-c", CLEAR_AND_FILL, cwd=SHOP, env=self.env)
        wait_until(lambda: int(self.server.info("stats")["evicted_keys"]) > 100, "the cache has filled the memory")
        assert self.get("/products").json() != page

    def assert_all_invoiced(self):
        for order, design in self.designs.items():
            url = f"/orders/{order}"
            invoice = wait_until(lambda url=url: self.get(url).json()["invoice"], f"order {order} has an invoice")
            assert hashlib.sha256(design).hexdigest() in self.get(invoice).text
            assert self.get(self.get(url).json()["design"]).content == design
        self.wait_for_tasks(0)


@pytest.fixture
def stack():
    """Ends the application's processes after the test."""
    with contextlib.ExitStack() as stack:
        yield stack


def disrupt(shop):
    """Places orders before and after the cache is cleared and filled, and then kills the server."""
    shop.place_orders()
    shop.clear_and_fill_cache()
    shop.place_orders()
    shop.wait_for_tasks(4 * len(DESIGN_BYTES))
    shop.server.restart(kill=True)


@pytest.mark.long
@pytest.mark.crash
def test_no_task_and_no_file_is_lost(start_server, stack):
    server = start_server("--maxmemory 16mb --maxmemory-policy allkeys-lru", http=True, s3=True, amqp=True)
    shop = Shop(server, stack)
    disrupt(shop)
    worker = shop.spawn("-m", "celery", "-A", "shop", "worker", "--concurrency", "2")
    shop.assert_all_invoiced()

    # A suspended worker receives tasks and does not acknowledge them.
    os.killpg(worker.pid, signal.SIGSTOP)
    disrupt(shop)
    os.killpg(worker.pid, signal.SIGCONT)
    # The application and the worker reconnect by themselves.
    shop.place_orders()
    shop.assert_all_invoiced()


def test_the_example_pins_the_tested_versions():
    pins, tested = ((path / "requirements.txt").read_text().split() for path in (SHOP, ROOT / "tests"))
    assert pins and set(pins) <= set(tested)
