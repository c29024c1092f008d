"""A short run of `compare_amqp.py`, and its negative control."""

import re

import pytest

from tests.differential import compare_amqp
from tests.differential.amqp_client import Client
from tests.harness.modules import run_module


@pytest.mark.long
@pytest.mark.serial
@pytest.mark.timeout(900)
def test_random_sequences_have_the_same_outcomes_as_in_rabbitmq():
    output = run_module("tests.differential.compare_amqp", "--seed", 1, "--sequences", 200)
    assert "0 of 200 sequences differed" in output
    # The rules for undefined steps must not skip everything.
    assert int(re.search(r"(\d+) delivery", output)[1]) > 1000


def test_a_planted_difference_is_found_and_shortened(start_server, monkeypatch):
    """Compares two Larders. One of them never sees the flag `mandatory`."""
    faulty, correct = (start_server(amqp=True).amqp_port for _ in range(2))
    send = Client.send

    def send_with_fault(client, step):
        is_changed = client.port == faulty and step.method == "Basic.Publish"
        send(client, step._replace(arguments=step.arguments | {"mandatory": False}) if is_changed else step)

    monkeypatch.setattr(Client, "send", send_with_fault)
    monkeypatch.setattr(compare_amqp, "REPEATS", [compare_amqp.Patience(1, 0, 0.05)])
    monkeypatch.setattr(compare_amqp, "SHRINK_SECONDS_MAX", 240)
    (result,) = compare_amqp.Comparison((faulty, correct), shrinks=True)(range(97, 98))
    assert int(re.match(r"DIFFERS  seed 97, in (\d+) steps", result.report)[1]) <= 3
    assert "NO_ROUTE" in result.report
