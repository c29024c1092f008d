"""Functions shared by the tests of point-in-time recovery with blobs, clusters and buckets."""

import contextlib
import json
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

from tests.harness import Http, Server, StartServer, run_larder, wait_until
from tests.harness.placement import body_of, request
from tests.harness.s3_server import KEY, SECRET, S3Server

# Larger than the blobs that are stored in the journal.
BLOB_BYTES = 70_000
EVERY_SECOND = ("--backup-schedule", "'* * * * * *'")


def start_bucket(start_server: StartServer) -> tuple[str, dict[str, str]]:
    """Returns the URL of a new bucket, and the environment in which it can be used."""
    vault = start_server(kind=S3Server)
    assert isinstance(vault, S3Server)
    vault.client().create_bucket(Bucket="vault")
    env = {"AWS_ENDPOINT_URL_S3": f"http://127.0.0.1:{vault.s3_port}", "AWS_PROXY_URL": "", "AWS_SESSION_TOKEN": ""}
    return "s3://vault", env | {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}


def server_time(server: Server) -> datetime:
    """Returns the server's time, in whole milliseconds."""
    seconds, microseconds = map(int, server.call("TIME"))
    return datetime.fromtimestamp(seconds, UTC) + timedelta(milliseconds=microseconds // 1000)


def mark(server: Server) -> str:
    """Returns a time after all earlier writes and before all later ones, for `--until`."""
    time = server_time(server)
    wait_until(lambda: time < server_time(server), "the server's clock advances")
    return time.isoformat(timespec="milliseconds")


def wait_until_archived(server: Server) -> None:
    """Waits until the server reports that the archive has the current second. Later times can then be recovered."""
    now = int(server.call("TIME")[0])
    wait_until(lambda: now <= int(server.info("persistence")["archive_until_time"]), "the archive has this second")


def wait_for_base(server: Server) -> None:
    """Waits until the archive has begun, and the second of its first backup is over."""
    wait_until(lambda: server.info("persistence")["archive_until_time"] != "0", "the archive has begun")
    now = server.call("TIME")[0]
    wait_until(lambda: server.call("TIME")[0] != now, "the next second")


def wait_for_full_retention(target: Path | Callable[[], Iterable[str]]) -> None:
    """Waits until a cluster with a dense schedule has also expired what it has inherited. A new leader defers that.

    `target` is the directory with the backups, or lists the keys of their bucket.
    """

    def claims() -> set[str]:
        paths = target() if callable(target) else map(str, target.glob("claims/*"))
        return {path for path in paths if "/claims/" in path and not path.endswith(".tmp")}

    def wait_for_next() -> set[str]:
        earlier = claims()
        return wait_until(lambda: claims() - earlier, "the next claim")

    first = wait_for_next()
    wait_until(lambda: first.isdisjoint(claims()), "the leader removes its earlier claims")
    wait_for_next()


def put(server: Server, name: str, content: str | None = None, size: int = BLOB_BYTES) -> None:
    """Stores a blob whose bytes are derived from `content`, or else from its name."""
    assert request(server, "PUT", "", b"")[0] in (204, 409)
    assert request(server, "PUT", f"/{name}", body_of(content or name, size))[0] == 204


def delete(server: Server, name: str) -> None:
    """Deletes a blob."""
    assert request(server, "DELETE", f"/{name}")[0] in (204, 404)


def assert_blobs(server: Server, expected: dict[str, str], size: int = BLOB_BYTES) -> None:
    """Checks that the server has exactly these blobs. The values are the `content` of `put`."""
    status, listing = request(server, "GET", "")
    names = {blob["name"] for blob in json.loads(listing)["blobs"]} if status == 200 else set()
    assert names == set(expected)
    for name, content in expected.items():
        status, body = request(server, "GET", f"/{name}")
        assert (status, body == body_of(content, size)) == (200, True), name


@contextlib.contextmanager
def restored(source: Path | str, *flags: object, env: dict[str, str] | None = None) -> Iterator[Server]:
    """Restores, and runs a server on the result."""
    with Server(http=True, ports=["cluster"]) as server:
        result = run_larder("restore", source, "--data-dir", server.dir, *flags, env=env)
        assert result.returncode == 0, result
        if not (server.dir / "MEMBERS").exists():
            del server.ports["cluster"]
        server.start()
        wait_until(lambda: isinstance(server.call("DBSIZE"), int), "the restored server serves", ignore=OSError)
        yield server


def metric(server: Server, name: str) -> float:
    """Returns the value of a metric without labels."""
    with contextlib.closing(Http(server.admin_port)) as client:
        lines = client.request("GET", "/metrics").body.decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"larder_{name} "))


def only_blob_file(server: Server) -> str:
    """Returns the ID of the server's only blob file. A listing can miss it while it is moved."""
    (name,) = wait_until(lambda: {path.name for path in server.blob_files()} - {"RETAIN"}, "the file is found")
    return name


def retained_files(server: Server) -> list[Path]:
    """Returns the deleted blob files that the server keeps for its archive."""
    return list(server.dir.glob("blobs/retained/*"))


class Target:
    """A backup directory that can be made unusable. Servers use `link`; the files are in `dir`."""

    def __init__(self, home: Path) -> None:
        self.link, self.dir, self._file = home / "link", home / "backups", home / "file"
        self.dir.mkdir()
        self._file.touch()
        self.repair()

    def fail(self) -> None:
        """Makes every access through `link` fail."""
        self._point_to(self._file)

    def repair(self) -> None:
        """Undoes `fail`."""
        self._point_to(self.dir)

    def _point_to(self, path: Path) -> None:
        draft = self.link.with_suffix(".new")
        draft.symlink_to(path)
        draft.replace(self.link)
