"""A PUT with `x-amz-meta-snowball-auto-extract` stores the files of a tar archive."""

import gzip
import io
import random
import re
import tarfile

import pytest

from tests.harness import Http, wait_until
from tests.harness.buckets import configure, notification, policy, statement, summary, take_events
from tests.harness.s3_requests import contents, error_of, send
from tests.harness.s3_server import KEY, SECRET, S3Server, s3_client

FILES = {"a": b"1", "dir/empty": b"", "ü " + "long" * 50: b"2", "large": random.Random(1).randbytes(700_000)}


@pytest.fixture
def server(start_server):
    server = start_server(kind=S3Server, password="password")
    server.client().create_bucket(Bucket="box")
    return server


@pytest.fixture
def s3(server):
    return server.client()


def entry(name, body=b"", **fields):
    info = tarfile.TarInfo(name)
    for field, value in {"size": len(body), **fields}.items():
        setattr(info, field, value)
    return info, io.BytesIO(body)


def archive(files, *entries, tar_format=tarfile.PAX_FORMAT):
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w", format=tar_format) as tar:
        for each in [*(entry(*file) for file in files.items()), *entries]:
            tar.addfile(*each)
    return output.getvalue()


def upload(s3, body, metadata=None, key="snowball.tar", **options):
    """Returns the error code, or None."""
    metadata = {"snowball-auto-extract": "true", **(metadata or {})}
    return error_of(s3.put_object, Bucket="box", Key=key, Body=body, Metadata=metadata, **options)


@pytest.mark.long
@pytest.mark.parametrize(("pack", "tar_format"), [(bytes, tarfile.PAX_FORMAT), (gzip.compress, tarfile.GNU_FORMAT)])
def test_the_files_become_objects_with_events(server, s3, pack, tar_format):
    files = FILES | {f"many/{number}": b"x" for number in range(120)}
    configure(server, "box", "NOTIFICATION", {"QueueConfigurations": [notification("events")]})
    assert upload(s3, pack(archive(files, tar_format=tar_format))) is None
    assert [name for name, _ in summary(take_events(server, "events"))] == ["ObjectCreated:Put"] * len(files)
    server.kill()
    server.start()
    assert contents(s3, "box") == files


def test_names_and_options(s3):
    records = {"minio.metadata.Content-Type": "text/csv", "minio.metadata.X-Amz-Meta-Own": "1"}
    body = archive(
        {"./a": b"old", "/b": b"2", "../../c": b"3"},
        entry("./", type=tarfile.DIRTYPE),
        entry("dir", type=tarfile.DIRTYPE),
        entry("link", type=tarfile.SYMTYPE, linkname="a"),
        entry("a", b"1", pax_headers=records),
    )
    metadata = {"minio-snowball-prefix": "in/", "shared": "2"}
    assert upload(s3, body, metadata, Tagging="k=v", ContentType="application/x-tar") is None
    assert contents(s3, "box") == {"in/a": b"1", "in/b": b"2", "in/c": b"3", "in/dir/": b""}
    heads = [s3.head_object(Bucket="box", Key=key) for key in ("in/a", "in/b")]
    assert [(head["ContentType"], head["Metadata"]) for head in heads] == [
        ("text/csv", {"own": "1", "shared": "2"}),
        ("binary/octet-stream", {"shared": "2"}),
    ]
    assert s3.get_object_tagging(Bucket="box", Key="in/b")["TagSet"] == [{"Key": "k", "Value": "v"}]
    assert upload(s3, body, metadata, IfNoneMatch="*") == "PreconditionFailed"
    assert upload(s3, body, {"minio-snowball-ignore-dirs": "true"}) is None
    assert [key for key in contents(s3, "box") if not key.startswith("in/")] == ["a", "b", "c"]


def test_a_bad_archive_stores_nothing(server, s3):
    whole = archive(FILES)
    encrypted = {"minio.metadata.X-Amz-Server-Side-Encryption": "AES256"}
    for body, code in [
        (b"no archive" * 100, "InvalidArgument"),
        (whole[:300_000], "InvalidArgument"),
        (gzip.compress(whole)[:-8] + bytes(8), "InvalidArgument"),
        (gzip.compress(archive({"a": b"1", "n" * (1 << 20): b""})), "InvalidArgument"),
        (archive({"a": b"1", "n" * 1025: b""}), "InvalidArgument"),
        (entry("huge", size=1 << 62)[0].tobuf(tarfile.GNU_FORMAT), "InvalidArgument"),
        (archive(FILES, entry("b", type=tarfile.LNKTYPE, linkname="a")), "NotImplemented"),
        (archive(FILES, entry("b", pax_headers=encrypted)), "NotImplemented"),
        (b"\x28\xb5\x2f\xfd" + bytes(1000), "NotImplemented"),
    ]:
        assert upload(s3, body) == code, body[:20]
    assert upload(s3, whole, ChecksumCRC32="AAAAAA==") == "BadDigest"
    assert contents(s3, "box") == {}
    wait_until(lambda: not server.blob_files())


def test_an_archive_needs_its_end_and_only_zeros_after_it(s3):
    whole = archive({"a": b"1", "b": b"2"})
    zeroed = whole[:1024] + bytes(512) + whole[1536:]
    for number, body in enumerate([whole[:1024], whole[:2048], zeroed, whole + b"x", whole + whole, b""]):
        assert [upload(s3, pack(body)) for pack in (bytes, gzip.compress)] == ["InvalidArgument"] * 2, number
    assert upload(s3, archive({})) is None
    assert contents(s3, "box") == {}
    assert upload(s3, whole[:2560]) is None
    assert contents(s3, "box") == {"a": b"1", "b": b"2"}


def test_an_archive_of_minio_go_needs_no_end(s3):
    whole, key = archive({"a": b"1", "b": b"2"}), "snowball-upload-9f3c0a1b2d4e5f67.tar"
    for body in (whole[:1600], whole[:1024] + bytes(512) + whole[1536:2048]):
        assert upload(s3, body, key=key) == "InvalidArgument"
    assert upload(s3, whole[:2048], key=key) is None
    assert contents(s3, "box") == {"a": b"1", "b": b"2"}


def test_checksums_and_conditions_of_an_entry_are_refused(s3):
    s3.put_object(Bucket="box", Key="a", Body=b"old")
    for name, value in {
        "x-amz-checksum-crc32": "AAAAAA==",
        "X-Amz-Content-Sha256": "0" * 64,
        "Content-MD5": "A" * 22 + "==",
        "if-none-match": "*",
        "If-Match": '"other"',
        "x-amz-expected-bucket-owner": "other",
    }.items():
        body = archive({"b": b""}, entry("a", b"new", pax_headers={f"minio.metadata.{name}": value}))
        assert upload(s3, body) == "NotImplemented", name
    assert contents(s3, "box") == {"a": b"old"}


@pytest.mark.parametrize("comment", ["x\ny", "x\n\ny\n", "x\n14 path=other\n"])
def test_a_pax_value_can_contain_newlines(s3, comment):
    def with_records(name, **records):
        return entry(name, b"1", pax_headers={"comment": comment, **records})

    typed = with_records("ü", **{"minio.metadata.Content-Type": "text/csv"})
    assert upload(s3, archive({}, with_records("a"), typed, with_records("ü\nb", size="1"))) is None
    assert s3.head_object(Bucket="box", Key="ü")["ContentType"] == "text/csv"
    for records, code in [
        ({"minio.metadata.X-Amz-Meta-Own": "x\ny"}, "InvalidArgument"),
        ({"size": "0"}, "InvalidArgument"),
        ({"GNU.sparse.major": "1"}, "NotImplemented"),
    ]:
        assert upload(s3, archive({}, with_records("refused", **records))) == code, records
    assert contents(s3, "box") == {"a": b"1", "ü": b"1", "ü\nb": b"1"}


def test_each_object_needs_a_permission(server, s3):
    server.call("ACL", "SETUSER", "ann", "on", "+@blob", "~box/snowball.*", "~box/ann/*")
    server.call("ACCESSKEY", "ADD", "ann", "ANNKEY", SECRET)
    configure(server, "box", "POLICY", policy(statement("Deny", "*", "PutObject", "box/ann/denied")))
    ann = server.client("ANNKEY")
    for name in ("other", "ann/../other", "ann/denied"):
        assert upload(ann, archive({"ann/a": b"1", name: b"2"})) == "AccessDenied"
    headers = {"x-amz-meta-snowball-auto-extract": "true"}
    assert send(server, "PUT", "/box/a.tar", archive({"a": b""}), headers).status == 403
    assert contents(s3, "box") == {}
    body = archive({"other": bytes(100_000), "ann/denied": b"2", "ann/a": b"1"})
    assert upload(ann, body, {"minio-snowball-ignore-errors": "true"}) is None
    assert contents(s3, "box") == {"ann/a": b"1"}


@pytest.mark.long
def test_a_follower_unpacks_an_archive(start_cluster):
    cluster = start_cluster("--s3-root-user", KEY, "--s3-root-password", SECRET, s3=True)
    s3 = s3_client(cluster.follower().s3_port)
    s3.create_bucket(Bucket="box")
    assert upload(s3, archive(FILES)) is None
    assert contents(s3_client(cluster.leader().s3_port), "box") == FILES


@pytest.mark.long
def test_the_objects_of_an_archive_share_their_commits_in_a_cluster(start_cluster):
    [node] = start_cluster(size=1, s3=True).nodes
    assert isinstance(node.call("ACCESSKEY", "ADD", "default", KEY, SECRET), list)
    s3 = s3_client(node.s3_port)
    s3.create_bucket(Bucket="box")
    files = {str(number): b"first" for number in range(1000)}
    assert upload(s3, archive(files, entry("last", b"first"), entry("last", b"second"))) is None
    metrics = Http(node.admin_port).request("GET", "/metrics").body
    assert int(re.search(rb"\nlarder_journal_syncs_total (\d+)", metrics)[1]) < len(files)
    assert s3.get_object(Bucket="box", Key="last")["Body"].read() == b"second"
