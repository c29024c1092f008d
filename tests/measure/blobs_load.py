"""What blobs cost others, and how fast a missing one is refused.

    uploads   200 at once, together as fast as a gigabit line: how long commands over RESP take, beside how long they take alone, and
              while nginx on this machine gets the files
    many      small blobs: memory for each, with and without a limit for memory, and how long a page of names by prefix takes
    missing   requests a second for names that are not there, at kalavara's master

Needs `redis-benchmark`, `curl`, `nginx` and `wrk`.
"""

import contextlib
import os
import pathlib
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator

from tests.harness import Http, Server, free_port
from tests.harness.files import sizes
from tests.harness.modules import argument_parser
from tests.measure.tail_latency import paced_tail_ms, tail_ms

UPLOADS_COUNT = 200
RATE_PER_UPLOAD = "600k"
# So large that no upload ends before the measurement does.
UPLOAD_BYTES = 128 << 20
RUNS = 5
MISSING_SECONDS = 10
BLOBS_AT_ONCE = 1000
PAGES_COUNT = 100
MEMORY_MIB_MIN = 32


@contextlib.contextmanager
def uploads(port: int, home: pathlib.Path) -> Iterator[subprocess.Popen]:
    """So many at once, by one program."""
    source = home / "zeros"
    source.touch()
    os.truncate(source, UPLOAD_BYTES)
    lines = "next\n".join(
        f"upload-file = {source}\nurl = http://127.0.0.1:{port}/v1/blobs/load/{number}\nlimit-rate = {RATE_PER_UPLOAD}\n"
        for number in range(UPLOADS_COUNT)
    )
    (home / "curl.conf").write_text(lines)
    words = ["curl", "--silent", "--parallel", "--parallel-immediate", "--parallel-max", UPLOADS_COUNT]
    with subprocess.Popen(
        [*map(str, words), "--config", home / "curl.conf"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    ) as curl:
        try:
            yield curl
        finally:
            curl.kill()


@contextlib.contextmanager
def nginx(home: pathlib.Path) -> Iterator[int]:
    """A server that stores files without checksums or syncs. Returns its port."""
    port = free_port()
    (home / "v1/blobs/load").mkdir(parents=True)
    (home / "nginx.conf").write_text(
        f"daemon off; master_process off; pid {home}/pid; error_log {home}/log; events {{ worker_connections 1024; }}\n"
        f"http {{ access_log off; client_max_body_size 0; client_body_temp_path {home}/arriving;\n"
        f"server {{ listen 127.0.0.1:{port}; location / {{ root {home}; dav_methods PUT; }} }} }}\n"
    )
    with subprocess.Popen(["nginx", "-c", home / "nginx.conf", "-e", home / "log"]) as process:
        try:
            yield port
        finally:
            process.terminate()


def others_during_uploads() -> str:
    """How long commands take: alone, while files arrive at nginx on this machine, and while they arrive here."""
    with Server(http=True) as server, tempfile.TemporaryDirectory() as name:
        home = pathlib.Path(name)
        server.start()
        assert Http(server.http_port).request("PUT", "/v1/blobs/load").status == 204
        shown = [tails(server)]
        with nginx(home) as nginx_port:
            for port, files in (nginx_port, home / "arriving"), (server.http_port, server.dir / "blobs"):
                with uploads(port, home) as curl:
                    shown.append(tails(server))
                    assert curl.poll() is None, "the uploads were over too early"
                    arrived = sum(sizes(files, "**/*").values())
                    assert arrived, f"nothing arrived at {files}"
        return (
            f"p99.9 quiet: {shown[0]}; during uploads to nginx: {shown[1]}; during uploads: {shown[2]}; "
            f"{arrived >> 20} MiB arrived"
        )


def tails(server: Server) -> str:
    """The medians of some runs, and their ranges."""
    shown = []
    for name, tail in ("paced", paced_tail_ms), ("as many as it takes", tail_ms):
        runs = sorted(tail(server.port) for _ in range(RUNS))
        shown.append(f"{name} {runs[RUNS // 2]:.2f} ms ({runs[0]:.2f} to {runs[-1]:.2f})")
    return ", ".join(shown)


def many_small_blobs(count: int) -> str:
    """Memory for each blob, and the time of a page of names."""
    shown = []
    for limit_mib in (0, MEMORY_MIB_MIN + (count >> 14)):
        with Server(f"--maxmemory {limit_mib}mb", http=True) as server:
            server.start()
            client, before = server.connect(), server.rss_bytes("RssAnon")
            client.call("BLOB", "CREATE", "many")
            for start in range(0, count, BLOBS_AT_ONCE):
                numbers = range(start, min(count, start + BLOBS_AT_ONCE))
                client.pipeline([("BLOB", "PUT", "many", blob_name(number), "small") for number in numbers])
            client.call("SAVE")
            each = (server.rss_bytes("RssAnon") - before) / count
            http, times = Http(server.http_port), []
            for page in range(PAGES_COUNT):
                prefix = blob_name(page * count // PAGES_COUNT).rpartition("/")[0]
                begun = time.monotonic()
                answer = http.request("GET", f"/v1/blobs/many?prefix={prefix}/&count=1000").json()
                times.append(1000 * (time.monotonic() - begun))
                assert answer["blobs"], answer
            limit = f"with {limit_mib} MiB" if limit_mib else "without a limit"
            shown.append(
                f"{each:.0f} bytes for each {limit}, a page in {statistics.median(times):.2f} ms (at most {max(times):.2f})"
            )
    return f"{count:,} blobs: " + "; ".join(shown)


def blob_name(number: int) -> str:
    """In folders of a thousand."""
    return f"{number // 1000:08}/{number:012}"


def missing_keys() -> str:
    """Requests a second for a key that is not there."""
    port = free_port()
    with Server(f"--kalavara-port {port} --kalavara-volume-port {free_port()}") as server:
        server.start()
        assert Http(port).request("GET", "/missing").status == 404
        words = [
            "wrk",
            "--threads",
            1,
            "--connections",
            64,
            "--duration",
            MISSING_SECONDS,
            f"http://127.0.0.1:{port}/missing",
        ]
        before = server.cpu_seconds()
        said = subprocess.run(list(map(str, words)), capture_output=True, text=True, check=True).stdout
        cores = (server.cpu_seconds() - before) / MISSING_SECONDS
        found = re.search(r"Requests/sec: *([\d.]+)", said)
        assert found, said
        return f"{float(found[1]):,.0f} a second with {cores:.2f} cores"


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--only", choices=["uploads", "many", "missing"], help="run only this measurement")
    parser.add_argument("--blobs", type=int, default=1_000_000, help="the number of small blobs")
    options = parser.parse_args()
    measurements = {
        "uploads": others_during_uploads,
        "many": lambda: many_small_blobs(options.blobs),
        "missing": missing_keys,
    }
    for name, measure in measurements.items():
        if options.only in (None, name):
            print(f"{name}: {measure()}", flush=True)


if __name__ == "__main__":
    main()
