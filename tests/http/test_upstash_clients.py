"""REST clients of a hosted Redis service against a real server, as their packages are published: `upstash-redis` here, and
`@upstash/redis` and `@upstash/ratelimit` in `node/hosted.js`. Only their URL and token differ from what that service takes.

What this deliberately is not: a test of what those clients are for, or of routes that they do not use (`http_doors.py`).

Exit status 1 if a check failed.
"""

import asyncio
import shutil
import sys

import upstash_redis
import upstash_redis.asyncio
from upstash_redis.errors import UpstashError

from clients_tools import node_program, said
from resp import Connection
from support import Server, attempt, free_port, parser

TOKEN = "open-sesame"
ORIGIN = "https://app.example"
TOO_LONG = "20240229123456789012"  # For a double.


def expect(got, wanted):
    """Fails unless they are equal."""
    if got != wanted:
        raise AssertionError(f"expected {wanted!r}, got {got!r}")


def client(url: str, **options) -> upstash_redis.Redis:
    """A client that asks once."""
    return upstash_redis.Redis(url, options.pop("token", TOKEN), rest_retries=0, **options)


def python_clients_work_with_other_url_and_token(url: str):
    for address, encoding in ((url, "base64"), (url, None), (f"{url}/", "base64")):
        with client(address, rest_encoding=encoding) as redis:
            redis.flushall()
            expect([redis.ping(), redis.set("k", "grüße", ex=100), redis.get("k")], ["PONG", True, "grüße"])
            expect([redis.set("OK", "OK"), redis.get("OK"), redis.get("none")], [True, "OK", None])
            expect([redis.set("id", int(TOO_LONG)), redis.get("id")], [True, TOO_LONG])
            expect([redis.set("double", 0.1 + 0.2), float(redis.get("double"))], [True, 0.1 + 0.2])
            expect([redis.sadd("ids", int(TOO_LONG), int(TOO_LONG) + 1), redis.type("ids")], [2, "set"])
            expect([redis.hset("h", values={"a": 1, "b": "x"}), redis.hgetall("h")], [2, {"a": "1", "b": "x"}])
            expect([redis.zadd("z", {"a": 1.5}), redis.zrange("z", 0, -1, withscores=True)], [1, [("a", 1.5)]])
            expect(redis.eval("return {redis.call('SET', KEYS[1], 'v'), 'v'}", keys=["k"]), ["OK", "v"])
            for batch in (redis.pipeline(), redis.multi()):
                expect(batch.set("n", 1).incr("n").type("n").exec(), [True, 2, "string"])


def asyncio_clients_work_too(url: str):
    async def use():
        async with upstash_redis.asyncio.Redis(url, TOKEN, rest_retries=0) as redis:
            return [await redis.set("k", "v"), await redis.get("k"), await redis.pipeline().type("k").exec()]

    expect(asyncio.run(use()), [True, "v", ["string"]])


def refusals_say_why(url: str):
    for address, token, words in ((url, TOKEN, "WRONGTYPE"), (url, "wrong", "Authorization"), (f"{url}/nothing", TOKEN, "no such path")):
        with client(url) as redis, client(address, token=token) as refused:
            redis.set("text", "x")
            try:
                refused.hget("text", "f")
            except UpstashError as error:
                expect(words in str(error), True)
            else:
                raise AssertionError(f"{words} was not said")


def node_clients_work_with_other_url_and_token(url: str):
    print(f"         {said(*node_program('hosted.js'), url, TOKEN, ORIGIN)}", end="", flush=True)


def main() -> int:
    options = parser(__doc__).parse_args()
    checks = [python_clients_work_with_other_url_and_token, asyncio_clients_work_too, refusals_say_why]
    if shutil.which("npm"):
        checks.append(node_clients_work_with_other_url_and_token)
    port = free_port()
    template = options.server_command.replace("--http-port 0", f"--http-port {port}")
    with Server(template, flags=f"--http-cors-origins {ORIGIN}") as server:
        server.start()
        Connection(server.port).call("CONFIG", "SET", "requirepass", TOKEN)
        passed = [attempt(check, f"http://127.0.0.1:{port}/v1") for check in checks]
    print(f"{sum(passed)} of {len(passed)} checks passed")
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
