"""Kills the server, or the leader of a cluster, again and again while clients change a bucket that has notifications.

    writers   store objects under new names: small and large ones over S3, multipart uploads, BLOB PUT inside MULTI
              and delete some of them; a lifecycle rule removes those under `tmp/`

After the last round the events are compared with the bucket. Every object must have exactly one creation event, with its
ETag. Every other name with a creation event must have exactly one removal event, and no acknowledged change may be lost.
"""

import collections
import contextlib
import itertools
import random
import time
from collections.abc import Callable
from typing import Any

import boto3  # type: ignore[import-untyped]
from botocore.config import Config  # type: ignore[import-untyped]
from botocore.exceptions import BotoCoreError, ClientError  # type: ignore[import-untyped]

from tests.crash.queue_rounds import kill_leader
from tests.harness import Background, Cluster, Refused, Server, wait_until
from tests.harness.buckets import EXPIRE_ALL, Json, configure, notification, take_events
from tests.harness.modules import argument_parser
from tests.harness.s3_server import KEY, SECRET

BUCKET, QUEUE, DB = "photos", "events", 1
FLAGS = "--blob-lifecycle-day 1"
WRITERS = 3
ROUND_SECONDS = (0.1, 0.6)
RECONNECT_SECONDS = 0.05
# Objects that are acknowledged in each round.
STORED_MIN = 10


class Writer:
    """Changes objects in a thread, through a random server, and remembers what was acknowledged."""

    def __init__(self, name: str, servers: list[Server], rng: random.Random) -> None:
        self.name, self.servers, self.rng, self.is_over = name, servers, rng, False
        self.stored: set[str] = set()
        self.deleted: set[str] = set()
        self.delete_sent: set[str] = set()
        self.clients = {server: _client(server) for server in servers}
        self.thread = Background(self._run)

    def _run(self) -> None:
        for number in itertools.count():
            if self.is_over:
                return
            key = f"{self.rng.choice(('kept', 'kept', 'tmp'))}/{self.name}-{number}"
            try:
                self._change(self.rng.choice(self.servers), key)
            except (BotoCoreError, OSError, ClientError, Refused) as error:
                # A cluster refuses requests while it has no leader, and they may have run. A single server never does.
                if len(self.servers) == 1 and isinstance(error, (ClientError, Refused)):
                    raise
                time.sleep(RECONNECT_SECONDS)

    def _change(self, server: Server, key: str) -> None:
        s3, target, choice = self.clients[server], {"Bucket": BUCKET, "Key": key}, self.rng.random()
        if choice < 0.5:
            s3.put_object(**target, Body=self.rng.randbytes(self.rng.choice((100, 100_000))))
        elif choice < 0.6:
            upload = target | {"UploadId": s3.create_multipart_upload(**target)["UploadId"]}
            part = s3.upload_part(**upload, PartNumber=1, Body=key.encode())
            s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]})
        else:
            with server.connect() as connection:
                *_, reply = connection.pipeline([("MULTI",), ("BLOB", "PUT", BUCKET, key, key), ("EXEC",)])
            if isinstance(refusal := reply[0] if isinstance(reply, list) else reply, Refused):
                raise refusal
        self.stored.add(key)
        if self.rng.random() < 0.2:
            self.delete_sent.add(key)
            s3.delete_object(**target)
            self.deleted.add(key)


def _client(server: Server) -> Any:
    """Returns a client that never repeats a request, so each name is stored at most once."""
    return boto3.client(
        "s3",
        endpoint_url=f"http://{server.host}:{server.s3_port}",
        aws_access_key_id=KEY,
        aws_secret_access_key=SECRET,
        region_name="us-east-1",
        config=Config(retries={"total_max_attempts": 1}, s3={"addressing_style": "path"}),
    )


def prepare(server: Server) -> None:
    """Creates the access key and the bucket."""
    for command in (("ACCESSKEY", "ADD", "default", KEY, SECRET), ("BLOB", "CREATE", BUCKET)):
        if isinstance(reply := server.call(*command), Refused):
            raise reply
    configure(server, BUCKET, "NOTIFICATION", {"QueueConfigurations": [notification(QUEUE, db=DB)]})
    configure(server, BUCKET, "LIFECYCLE", {"Rules": [EXPIRE_ALL | {"Filter": {"Prefix": "tmp/"}}]})


def list_objects(server: Server) -> dict[str, str]:
    """Returns the ETag of each object."""
    etags, after = {}, b""
    while after is not None:
        blobs, _, after = server.call("BLOB", "LIST", BUCKET, "", "AFTER", after)
        etags |= {name.decode(): etag.decode() for name, _, etag, _ in blobs}
    return etags


def audit(objects: dict[str, str], events: list[Json], writers: list[Writer]) -> None:
    """Compares the objects, the events, and what the writers know."""
    histories = collections.defaultdict(list)
    for event in events:
        target = event["s3"]["object"]
        histories[target["key"]].append(target["eTag"] if event["eventName"].startswith("ObjectCreated") else None)
    wrong = {key: histories.get(key) for key, etag in objects.items() if histories.get(key) != [etag]}
    assert not wrong, f"objects without exactly one event: {list(wrong.items())[:5]}"
    gone = {key: history for key, history in histories.items() if key not in objects}
    wrong = {key: history for key, history in gone.items() if [etag is None for etag in history] != [False, True]}
    assert not wrong, f"events without their object: {list(wrong.items())[:5]}"
    for writer in writers:
        expected = {key for key in writer.stored - writer.delete_sent if key.startswith("kept/")}
        lost = (expected - objects.keys()) | (writer.stored - histories.keys()) | (writer.deleted & objects.keys())
        assert not lost, f"acknowledged and lost: {sorted(lost)[:5]}"


def run_rounds(servers: list[Server], crash: Callable[[], None], rounds: int, seed: int) -> None:
    """Calls `crash` once in each round, and checks the result."""
    rng = random.Random(seed)
    prepare(servers[0])
    writers = [Writer(f"w{number}", servers, random.Random(rng.random())) for number in range(WRITERS)]

    def stored_count() -> int:
        # `done` raises the exception of a writer that has failed.
        return sum(len(writer.stored) for writer in writers if not writer.thread.done())

    try:
        for _ in range(rounds):
            target = stored_count() + STORED_MIN
            wait_until(lambda: stored_count() >= target, "objects are stored", timeout=120)  # noqa: B023
            time.sleep(rng.uniform(*ROUND_SECONDS))
            crash()
    finally:
        for writer in writers:
            writer.is_over = True
    for writer in writers:
        writer.thread.result()
    wait_until(lambda: servers[0].call("BLOB", "LIST", BUCKET, "tmp/") == [[], [], None], "the objects expire")
    objects, events = list_objects(servers[0]), take_events(servers[0], QUEUE, DB)
    audit(objects, events, writers)
    # The audit must notice a lost event, a repeated one, and a lost object.
    for planted in ((objects, events[1:]), (objects, events + events[:1]), (dict(list(objects.items())[1:]), events)):
        with contextlib.suppress(AssertionError):
            audit(*planted, writers)
            raise SystemExit("a planted fault was not reported")
    expired = sum(event["eventName"] == "LifecycleExpiration:Delete" for event in events)
    print(f"{rounds} rounds, seed {seed}: {len(objects)} objects and {len(events)} events agree; {expired} expired")


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--cluster", action="store_true", help="kill the leader of three nodes")
    options = parser.parse_args()
    if options.cluster:
        with Cluster(FLAGS, s3=True, elections=True) as cluster:
            run_rounds([*cluster.nodes], lambda: kill_leader(cluster), options.rounds, options.seed)
    else:
        with Server(FLAGS, s3=True) as server:
            server.start()
            run_rounds([server], lambda: server.restart(kill=True), options.rounds, options.seed)


if __name__ == "__main__":
    main()
