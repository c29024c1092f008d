"""Messages that are imported before their queue or exchange is declared."""

import pytest
from pika import BasicProperties

from tests.amqp.support import DLK, DLX, get
from tests.harness import run_larder, wait_until
from tests.harness.broker import Broker
from tests.harness.clock import Clock

HOUR_MS = 3_600_000


def declare(channel):
    """Declares the target last, so that a message that moves too early is lost."""
    channel.queue_declare("wait", durable=True, arguments={"x-message-ttl": HOUR_MS, DLX: "", DLK: "work"})
    channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
    channel.queue_declare("work", durable=True)
    channel.queue_bind("work", "later")


@pytest.mark.long
@pytest.mark.parametrize("exchange", ["", "later"], ids=["ttl", "delay"])
def test_an_overdue_imported_message_moves_after_the_declaration(broker, channel, start_server, tmp_path, exchange):
    declare(channel)
    channel.basic_publish(exchange, "wait", b"x", BasicProperties(headers={"x-delay": HOUR_MS}))
    file = tmp_path / "jobs.jsonl"
    run_larder("export", file, "--format", "json", "--jobs", "--port", broker.port)
    copy = start_server(kind=Broker, start=False)
    imported = run_larder("import", file, "--data-dir", copy.dir)
    assert imported.returncode == 0 and "1 job" in imported.stdout, imported
    Clock(copy).shift(2 * HOUR_MS / 1000)
    copy.start()
    with copy.channel() as worker:
        declare(worker)
        assert get(worker, "work")[2] == b"x"


@pytest.mark.long
def test_overdue_messages_move_by_imported_definitions(broker, channel, api, start_server, tmp_path):
    declare(channel)
    for exchange in ("", "later"):
        channel.basic_publish(exchange, "wait", b"x", BasicProperties(headers={"x-delay": HOUR_MS}))
    jobs, definitions = tmp_path / "jobs.jsonl", tmp_path / "definitions.json"
    run_larder("export", jobs, "--format", "json", "--jobs", "--port", broker.port)
    definitions.write_bytes(api.request("GET", "/api/definitions").body)
    copy = start_server("--amqp-definitions", definitions, kind=Broker, start=False)
    assert run_larder("import", jobs, "--data-dir", copy.dir).returncode == 0
    Clock(copy).shift(2 * HOUR_MS / 1000)
    copy.start()
    wait_until(lambda: copy.length("work") == 2, "both messages have moved")
