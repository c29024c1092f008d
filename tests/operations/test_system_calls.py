"""The server works where a kernel or a seccomp filter refuses an optional system call."""

import random
import shutil

import pytest

from tests.harness import Server, wait_until

pytestmark = [pytest.mark.long, pytest.mark.skipif(not shutil.which("strace"), reason="strace is not installed")]


class Filtered(Server):
    """A server in which every use of one system call fails. `trace` lists these calls."""

    def __init__(self, *flags, call, error, **options):
        super().__init__(*flags, **options)
        self.system_call, self.error, self.trace = call, error, self.home / "trace"

    def command(self):
        # With --daemonize the server is the child of the test, so signals reach it.
        strace = ["strace", "--daemonize", "--follow-forks", "--seccomp-bpf", "--quiet=all", f"--output={self.trace}"]
        fault = [f"--trace={self.system_call}", f"--inject={self.system_call}:error={self.error}"]
        return [*strace, *fault, *super().command()]


@pytest.mark.parametrize("error", ["ENOSYS", "EPERM", "EOPNOTSUPP"])
@pytest.mark.parametrize("call", ["preadv2", "fallocate"])
def test_spilled_values_and_blobs_are_stored_and_read(start_server, call, error):
    server = start_server("--maxmemory 1mb --segment-bytes 1mb", http=True, kind=Filtered, call=call, error=error)
    values = {f"key:{number}": random.Random(number).randbytes(40_000) for number in range(100)}
    with server.connect() as client:
        assert client.pipeline([("SET", *pair) for pair in values.items()]) == [b"OK"] * len(values)
        wait_until(lambda: int(server.info("memory")["used_memory"]) < 2 << 20, "values have spilled")
        for key, value in values.items():
            assert client.call("GET", key) == value, key
    http, blob = server.http(), b"".join(values.values())
    assert http.request("PUT", "/v1/blobs/box").status == 204
    assert http.request("PUT", "/v1/blobs/box/large", blob).status < 300
    assert http.request("GET", "/v1/blobs/box/large").body == blob
    assert server.stop() == 0
    wait_until(lambda: "(INJECTED)" in server.trace.read_text(), "the server has tried the call")
