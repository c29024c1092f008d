"""MAXCOUNT and MAXSIZE cover the streams of several shards together."""

import pytest

from tests.resp.test_stream_limits import check_blocking, check_reads
from tests.shards.test_transactions import atomically, fresh_keys, shared  # noqa: F401

pytestmark = pytest.mark.long


@pytest.mark.parametrize("protocol", [2, 3])
def test_limits_cover_all_streams(sharded, protocol):
    with sharded.nodes[0].connect() as client:
        client.call("HELLO", protocol)
        check_reads(client, fresh_keys(sharded, "limits")[:3], client.call)


def test_limits_hold_in_a_transaction(sharded):
    with sharded.nodes[0].connect() as client:
        check_reads(client, fresh_keys(sharded, "multi")[:3], lambda *words: atomically(client, words)[0])


def test_limits_hold_after_blocking(sharded):
    with sharded.nodes[1].connect() as writer:
        keys = fresh_keys(sharded, "blocked")[:3]
        check_blocking(sharded.nodes[0], keys, lambda commands: atomically(writer, *commands))
