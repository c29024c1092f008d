"""Jobs that ADDJOB adds for AMQP consumers."""

import contextlib
import hashlib
import json
import os
import random
import re
import signal
import subprocess
import sys
import urllib.parse

import pika
import pytest

from tests.harness import ROOT, wait_until
from tests.harness.broker import Broker, open_channel

PROPERTIES = {
    "content_type": "application/json",
    "content_encoding": "utf-8",
    "delivery_mode": 2,
    "priority": 3,
    "correlation_id": "c",
    "reply_to": "answers",
    "message_id": "m",
    "timestamp": 1 << 33,
    "type": "order",
    "app_id": "shop",
    "user_id": "default",
    "headers": {"text": "é", "count": -1, "list": [True, None], "table": {"a": "b"}},
}
TASKS = """
import hashlib, os, pathlib, urllib.request
import redis
from celery import Celery

app = Celery("shop", broker=os.environ["BROKER"])

@app.task(name="shop.send_invoice")
def send_invoice(order):
    server = redis.Redis(port=int(os.environ["PORT"]), decode_responses=True)
    invoice = urllib.request.urlopen(os.environ["BLOBS"] + server.hget(f"order:{order}", "invoice")).read()
    server.set("sent", hashlib.sha256(invoice).hexdigest())
"""


@pytest.fixture
def broker(start_server):
    return start_server(kind=Broker, http=True, ports=["amqp-http"])


def add(server, queue, properties, *options):
    text = properties if isinstance(properties, str) else json.dumps(properties)
    return server.call("ADDJOB", queue, "body", 0, "PROPERTIES", text, *options)


@pytest.mark.crash
def test_a_consumer_gets_the_properties_of_a_job(broker):
    assert isinstance(add(broker, "orders", PROPERTIES), bytes)
    with contextlib.closing(broker.http()) as http:
        query = urllib.parse.urlencode({"properties": json.dumps(PROPERTIES)})
        assert http.request("POST", f"/v1/queues/orders/jobs?{query}", b"body").status == 201
    broker.restart(kill=True)
    with broker.channel() as channel:
        channel.queue_declare("orders", durable=True)
        for _ in range(2):
            method, properties, body = channel.basic_get("orders", auto_ack=True)
            assert (method.exchange, method.routing_key, body) == ("", "orders", b"body")
            assert properties == pika.BasicProperties(**PROPERTIES)


def test_a_job_in_a_named_host_is_dead_lettered_with_its_properties(broker, api):
    assert api.request("PUT", "/api/vhosts/shop").status == 201
    with open_channel(broker, "shop") as channel:
        channel.exchange_declare("dead", "direct")
        channel.queue_declare("dead")
        channel.queue_bind("dead", "dead", "orders")
        channel.queue_declare("orders", arguments={"x-dead-letter-exchange": "dead"})
        assert isinstance(add(broker, "amq.vhost:shop:orders", {"headers": {"a": 1}}), bytes)
        channel.basic_reject(channel.basic_get("orders")[0].delivery_tag, requeue=False)
        properties = wait_until(lambda: channel.basic_get("dead")[1], "the dead letter arrives")
        assert (properties.headers["a"], properties.headers["x-death"][0]["routing-keys"]) == (1, ["orders"])


def test_invalid_properties_add_no_job(broker):
    for properties, error in [
        ("{", "ERR properties must be a JSON object"),
        ("[]", "ERR properties must be a JSON object"),
        ({"contenttype": "a"}, "ERR unknown property 'contenttype'"),
        ({"expiration": "10"}, "use the option TTL"),
        ({"priority": 256}, "ERR priority must be"),
        ({"reply_to": "a" * 256}, "ERR reply_to must be"),
        ({"headers": "a"}, "ERR headers must be an object"),
        ({"headers": {"a" * 256: 1}}, "ERR the name of a header"),
        ({"headers": {"a": "a" * (128 << 10)}}, "smaller than 128 KiB"),
        ({"headers": {"a": [0] * 20_000}}, "smaller than 128 KiB"),
        ('{"headers":{"a":' + "[" * 40 + "]" * 40 + "}}", "nested too deeply"),
        ({"headers": {"CC": ["other"]}}, "ERR a job has no header CC"),
        ({"headers": {"BCC": ["other"]}}, "ERR a job has no header BCC"),
    ]:
        assert error in str(add(broker, "orders", properties)), error
    assert "no PROPERTIES" in str(broker.call("QREPEAT", "orders", "n", "job", "CRON", "0 0 * * *", "PROPERTIES", "{}"))
    assert broker.call("EXISTS", "orders") == 0


def test_a_restricted_user_sets_properties_only_in_its_own_name(broker):
    assert broker.call("ACL", "SETUSER", "ann", "on", ">secret", "+@queue", "~orders") == b"OK"
    with broker.connect("ann", "secret") as ann:
        assert isinstance(add(ann, "orders", {"user_id": "ann"}), bytes)
        assert str(add(ann, "orders", {"user_id": "default"})).startswith("NOPERM")
        assert str(add(ann, "orders", {}, "DEADTO", "other")).startswith("NOPERM")
    assert broker.length("orders") == 1


@pytest.mark.long
def test_a_default_celery_worker_runs_the_task_that_the_manual_commits_with_a_row_and_a_file(broker, tmp_path):
    invoice = random.Random(1).randbytes(5_000_000)
    (tmp_path / "invoice.pdf").write_bytes(invoice)
    (tmp_path / "tasks.py").write_text(TASKS)
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / "docs" / "amqp.md").read_text(), re.DOTALL)
    (example,) = (block for block in blocks if "PROPERTIES" in block)
    assert example.count("redis.Redis()") == 1
    example = example.replace("redis.Redis()", f"redis.Redis(port={broker.port})")
    subprocess.run([sys.executable, "-c", example], cwd=tmp_path, check=True)
    environment = os.environ | {
        "BROKER": f"amqp://guest:guest@127.0.0.1:{broker.amqp_port}//",
        "PORT": str(broker.port),
        "BLOBS": f"http://127.0.0.1:{broker.http_port}/v1/blobs/",
        "no_proxy": "*",
    }
    command = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "--concurrency", "1"]
    worker = subprocess.Popen(command, cwd=tmp_path, env=environment, start_new_session=True)
    try:
        sent = wait_until(lambda: broker.call("GET", "sent"), "the task has run", timeout=120)
    finally:
        os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()
    assert sent.decode() == hashlib.sha256(invoice).hexdigest()
