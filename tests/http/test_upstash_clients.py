"""The published Upstash clients, with only the URL and token changed: upstash-redis, @upstash/redis, @upstash/ratelimit."""

import asyncio

import pytest
import upstash_redis
import upstash_redis.asyncio
from upstash_redis.errors import UpstashError

from tests.harness import StartServer
from tests.harness.nodejs import node_program
from tests.harness.programs import run_program

TOKEN = "open-sesame"
ORIGIN = "https://app.example"
TOO_LONG = "20240229123456789012"  # For a double.


@pytest.fixture
def url(start_server: StartServer) -> str:
    server = start_server("--http-cors-origins", ORIGIN, http=True, password=TOKEN)
    return f"http://{server.host}:{server.http_port}/v1"


def client(url: str, **options) -> upstash_redis.Redis:
    """Returns a client that does not retry."""
    return upstash_redis.Redis(url, options.pop("token", TOKEN), rest_retries=0, **options)


@pytest.mark.long
def test_python_client(url: str):
    for address, encoding in ((url, "base64"), (url, None), (f"{url}/", "base64")):
        with client(address, rest_encoding=encoding) as redis:
            redis.flushall()
            assert [redis.ping(), redis.set("k", "grüße", ex=100), redis.get("k")] == ["PONG", True, "grüße"]
            assert [redis.set("OK", "OK"), redis.get("OK"), redis.get("none")] == [True, "OK", None]
            assert [redis.set("id", int(TOO_LONG)), redis.get("id")] == [True, TOO_LONG]
            assert [redis.set("double", 0.1 + 0.2), float(redis.get("double"))] == [True, 0.1 + 0.2]
            assert [redis.sadd("ids", int(TOO_LONG), int(TOO_LONG) + 1), redis.type("ids")] == [2, "set"]
            assert [redis.hset("h", values={"a": 1, "b": "x"}), redis.hgetall("h")] == [2, {"a": "1", "b": "x"}]
            assert [redis.zadd("z", {"a": 1.5}), redis.zrange("z", 0, -1, withscores=True)] == [1, [("a", 1.5)]]
            assert redis.eval("return {redis.call('SET', KEYS[1], 'v'), 'v'}", keys=["k"]) == ["OK", "v"]
            for batch in (redis.pipeline(), redis.multi()):
                assert batch.set("n", 1).incr("n").type("n").exec() == [True, 2, "string"]


def test_asyncio_client(url: str):
    async def use():
        async with upstash_redis.asyncio.Redis(url, TOKEN, rest_retries=0) as redis:
            return [await redis.set("k", "v"), await redis.get("k"), await redis.pipeline().type("k").exec()]

    assert asyncio.run(use()) == [True, "v", ["string"]]


@pytest.mark.long
def test_errors_reach_the_client(url: str):
    for address, token, message in (
        (url, TOKEN, "WRONGTYPE"),
        (url, "wrong", "Authorization"),
        (f"{url}/nothing", TOKEN, "no such path"),
    ):
        with client(url) as redis, client(address, token=token) as refused:
            redis.set("text", "x")
            with pytest.raises(UpstashError, match=message):
                refused.hget("text", "f")


@pytest.mark.long
def test_node_clients(url: str):
    run_program(*node_program("hosted.js"), url, TOKEN, ORIGIN)
