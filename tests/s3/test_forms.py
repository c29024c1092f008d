"""The file of a browser form streams to disk, within the sizes that its policy allows."""

import hashlib
import random

import pytest

from tests.harness import wait_until
from tests.harness.s3_requests import contents, send
from tests.harness.s3_server import S3Server

END = b"\r\n--x--\r\n"


@pytest.fixture
def server(start_server):
    server = start_server(kind=S3Server, password="password")
    server.call("BLOB", "CREATE", "box")
    return server


def post(server, file, sizes=None, end=END):
    conditions = [["content-length-range", *sizes]] if sizes else None
    fields = server.client().generate_presigned_post("box", "a", Conditions=conditions)["fields"] | {"file": ""}
    head = "\r\n".join(
        f'--x\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}' for name, value in fields.items()
    )
    return send(server, "POST", "/box", head.encode() + file + end, {"Content-Type": "multipart/form-data; boundary=x"})


@pytest.mark.long
def test_a_large_file_takes_little_memory(server):
    file, before = random.Random(1).randbytes(1 << 20).replace(b"--x", b"--y") * 200, server.rss_bytes("VmHWM")
    reply = post(server, file, (len(file), len(file)))
    assert (reply.status, reply.headers["etag"]) == (204, f'"{hashlib.md5(file).hexdigest()}"')
    assert server.rss_bytes("VmHWM") - before < len(file) // 2


@pytest.mark.parametrize("size", [10, 100_000])
def test_a_file_outside_the_policy_or_without_an_end_is_not_stored(server, size):
    file = b"\r\n--" * (size // 4)
    for code, sizes, end in (
        (b"EntityTooLarge", (0, len(file) - 1), END),
        (b"EntityTooSmall", (len(file) + 1, 1 << 40), END),
        (b"IncompleteBody", None, b""),
    ):
        assert code in post(server, file, sizes, end).body
    assert server.call("BLOB", "LIST", "box", "")[0] == []
    wait_until(lambda: not server.blob_files(), "no file is left")
    assert post(server, file, (len(file), len(file))).status == 204
    assert (server.client().get_object(Bucket="box", Key="a")["Body"].read(), len(server.blob_files())) == (
        file,
        size > 10,
    )


def post_parts(server, boundary, fields, filename="a", after=None):
    parts = [(f'name="{name}"', value) for name, value in fields.items()]
    parts.append((f'name="file"; filename="{filename}"', "form"))
    parts += [(f'name="{name}"', value) for name, value in (after or {}).items()]
    body = "".join(
        f"--{boundary}\r\nContent-Disposition: form-data; {head}\r\n\r\n{value}\r\n" for head, value in parts
    )
    headers = {"Content-Type": f"multipart/form-data; boundary={boundary}"}
    return send(server, "POST", "/box", f"{body}--{boundary}--\r\n".encode(), headers)


@pytest.mark.parametrize("boundary", ["*****", "b" * 100])
def test_any_boundary_is_accepted(server, boundary):
    fields = server.client().generate_presigned_post("box", "a")["fields"]
    assert post_parts(server, boundary, fields).status == 204
    assert contents(server.client(), "box") == {"a": b"form"}


def test_fields_after_the_file_do_not_count_as_its_size(server):
    fields = server.client().generate_presigned_post("box", "a", Conditions=[["content-length-range", 4, 4]])["fields"]
    assert post_parts(server, "x", fields, after={"submit": "Upload"}).status == 204
    assert contents(server.client(), "box") == {"a": b"form"}


def test_a_value_cannot_contain_another_field(server):
    fields = server.client().generate_presigned_post("box", "a/${filename}")["fields"]
    hidden = '\r\n--x \r\nContent-Disposition: form-data; name="key"\r\n\r\na/hidden'
    assert post_parts(server, "x", fields | {"x-ignore-a": hidden, "x-ignore-b": "\r\n--xy"}).status == 204
    assert contents(server.client(), "box") == {"a/a": b"form"}


def test_the_name_of_the_file_is_put_into_the_key_once(server):
    fields = server.client().generate_presigned_post("box", "a/${filename}")["fields"]
    assert post_parts(server, "x", fields, "${filename}").status == 204
    assert contents(server.client(), "box") == {"a/${filename}": b"form"}
