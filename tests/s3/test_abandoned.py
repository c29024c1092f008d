"""A client that gives up while its request waits."""

import time

import pytest
from botocore.exceptions import ReadTimeoutError

from tests.harness.s3_server import S3Server


@pytest.mark.long
def test_a_request_that_has_timed_out_changes_no_object_later(start_server):
    server = start_server(kind=S3Server)
    client, impatient = server.client(), server.client(config={"read_timeout": 2})
    client.create_bucket(Bucket="orders")
    for name in ("replaced", "deleted"):
        client.put_object(Bucket="orders", Key=name, Body=b"paid")
    assert server.call("CLIENT", "PAUSE", 100_000, "WRITE") == b"OK"
    with pytest.raises(ReadTimeoutError):
        impatient.put_object(Bucket="orders", Key="replaced", Body=b"pending")
    with pytest.raises(ReadTimeoutError):
        impatient.delete_object(Bucket="orders", Key="deleted")
    impatient.close()
    assert server.call("CLIENT", "UNPAUSE") == b"OK"
    # Nothing shows when the requests have ended.
    time.sleep(1)
    for name in ("replaced", "deleted"):
        assert client.get_object(Bucket="orders", Key=name)["Body"].read() == b"paid"
