"""MinIO's Python SDK stores and reads objects, uploads archives and listens to events."""

import subprocess

import pytest

from tests.harness import python_with
from tests.harness.s3_server import KEY, SECRET, S3Server

pytestmark = pytest.mark.long

PACKAGES = (
    "minio==7.2.20",
    "urllib3==2.8.1",
    "pycryptodome==4.8.0",
    "argon2-cffi==25.1.0",
    "argon2-cffi-bindings==26.2.0",
    "cffi==2.1.1",
    "pycparser==3.12",
    "certifi==2026.10.19.post1",
    "typing_extensions==4.16.0",
)
PROGRAM = """
import io, queue, random, sys, threading, urllib.request
from minio import Minio
from minio.commonconfig import ComposeSource, CopySource, SnowballObject
from minio.deleteobjects import DeleteObject

endpoint, key, secret = sys.argv[1:]
client = Minio(endpoint, key, secret, secure=False, region="us-east-1")
client.make_bucket("box")

def put(name, body, **options):
    client.put_object("box", name, io.BytesIO(body), len(body), **options)

def contents():
    names = [each.object_name for each in client.list_objects("box", recursive=True)]
    return {name: client.get_object("box", name).read() for name in names}

large = random.Random(1).randbytes(6 << 20)
put("a b+ü", b"small", metadata={"owner": "ann"})
put("large", large, part_size=5 << 20)
client.copy_object("box", "copy", CopySource("box", "a b+ü"))
client.compose_object("box", "joined", [ComposeSource("box", "large"), ComposeSource("box", "copy")])
assert client.stat_object("box", "copy").metadata["x-amz-meta-owner"] == "ann"
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
assert opener.open(client.presigned_get_object("box", "copy")).read() == b"small"
assert contents() == {"a b+ü": b"small", "copy": b"small", "joined": large + b"small", "large": large}
assert list(client.remove_objects("box", map(DeleteObject, contents()))) == []

for compression in (False, True):
    files = {"dir/a": b"%d" % compression, "b": large}
    objects = [SnowballObject(name, data=io.BytesIO(body), length=len(body)) for name, body in files.items()]
    client.upload_snowball_objects("box", objects, compression=compression)
    assert contents() == files

received = queue.Queue()

def listen():
    for event in client.listen_bucket_notification("box", prefix="in/"):
        [record] = event["Records"]
        received.put((record["eventName"], record["s3"]["object"]["key"]))

threading.Thread(target=listen, daemon=True).start()
# The SDK does not tell when it has connected.
while received.empty():
    put("in/first", b"")
put("out/a", b"")
put("in/a b", b"x")
client.remove_object("box", "in/a b")
events = (event for event in iter(received.get, None) if event[1] != "in/first")
assert [next(events), next(events)] == [("s3:ObjectCreated:Put", "in/a b"), ("s3:ObjectRemoved:Delete", "in/a b")]
"""


def test_objects_archives_and_events(start_server):
    server = start_server(kind=S3Server, password="password")
    command = [python_with(*PACKAGES), "-c", PROGRAM, f"{server.host}:{server.s3_port}", KEY, SECRET]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert done.returncode == 0, done.stderr
