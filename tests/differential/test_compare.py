"""Runs the programs that compare Larder with Redis and RabbitMQ."""

import pytest

from tests.harness.modules import run_module

pytestmark = pytest.mark.long


# Both servers must expire a key at nearly the same time.
@pytest.mark.serial
@pytest.mark.timeout(900)
def test_random_commands_get_the_same_replies_as_from_redis():
    # A fixed number of episodes, so that a faster machine does not try more than a slower one.
    assert "0 of 60 episodes differed" in run_module("tests.differential.compare_redis", "--seed", 1, "--episodes", 60)


@pytest.mark.serial
@pytest.mark.timeout(900)
def test_paged_collections_give_the_same_replies_as_redis():
    output = run_module("tests.differential.compare_redis", "--seed", 2, "--episodes", 12, "--paged")
    assert "0 of 12 episodes differed" in output


@pytest.mark.serial
@pytest.mark.timeout(900)
def test_cold_keys_give_the_same_replies_as_redis(monkeypatch):
    monkeypatch.setenv("LARDER_TEST_COLD_KEYS", "1")
    assert "0 of 6 episodes differed" in run_module("tests.differential.compare_redis", "--seed", 3, "--episodes", 6)


@pytest.mark.serial
def test_a_planted_difference_is_found():
    output = run_module("tests.differential.compare_redis", "--seed", 1, "--seconds", 0, "--plant-difference")
    assert "1 of 1 episodes differed" in output


@pytest.mark.slow
@pytest.mark.timeout(7200)
def test_the_redis_py_suite_passes_as_with_redis():
    assert "RESP3: " in run_module("tests.differential.redis_py_suite")


@pytest.mark.slow
@pytest.mark.timeout(7200)
def test_the_suites_of_amqp_libraries_pass_as_with_rabbitmq():
    assert "aio-pika on Larder" in run_module("tests.differential.compare_rabbitmq")


@pytest.mark.serial
def test_detached_and_spread_databases_reply_as_a_single_node_does():
    assert "spread: {" in run_module("tests.differential.compare_shards", "--seed", 2, "--episodes", 2)
