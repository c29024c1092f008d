"""PyArrow and pandas write and read Parquet files through S3."""

import os
import subprocess

import pytest

from tests.harness import python_with
from tests.harness.s3_server import KEY, SECRET, S3Server

pytestmark = pytest.mark.long

PACKAGES = ("pyarrow==27.0.0", "pandas==3.1.2", "numpy==2.4.6", "python-dateutil==4.0.0")
PROGRAM = """
import os, random
import pandas, pyarrow, pyarrow.dataset, pyarrow.fs, pyarrow.parquet

s3 = pyarrow.fs.S3FileSystem(
    access_key=os.environ["AWS_ACCESS_KEY_ID"],
    secret_key=os.environ["AWS_SECRET_ACCESS_KEY"],
    endpoint_override=os.environ["AWS_ENDPOINT_URL"],
    region="us-east-1",
    request_timeout=120,
    connect_timeout=120,
    allow_bucket_creation=True,
    allow_bucket_deletion=True,
)
s3.create_dir("lake/empty")

table = pyarrow.table({"city": ["São Paulo", "a=b", "Oslo"] * 100, "number": range(300)})
pyarrow.parquet.write_table(table, "lake/one.parquet", filesystem=s3)
assert pyarrow.parquet.read_table("lake/one.parquet", filesystem=s3) == table

layout = {"filesystem": s3, "format": "parquet"}
for _ in range(2):
    pyarrow.dataset.write_dataset(
        table, "lake/cities", partitioning=["city"], partitioning_flavor="hive",
        existing_data_behavior="delete_matching", **layout,
    )
cities = pyarrow.dataset.dataset("lake/cities", partitioning="hive", **layout)
assert cities.count_rows() == 300
assert cities.to_table(filter=pyarrow.dataset.field("city") == "São Paulo")["number"].to_pylist() == [*range(0, 300, 3)]

# Above 10 MiB, PyArrow uses a multipart upload.
large = random.Random(1).randbytes(11 << 20)
with s3.open_output_stream("lake/large", metadata={"Content-Type": "x/y"}) as stream:
    stream.write(large[: 10 << 20])
    stream.write(large[10 << 20 :])
s3.move("lake/large", "lake/moved")
with s3.open_input_file("lake/moved") as file:
    assert (file.read_at(100, 10 << 20), file.metadata()["Content-Type"]) == (large[10 << 20 :][:100], b"x/y")
    assert file.read() == large

frame = table.to_pandas()
frame.to_parquet("lake/frame.parquet", filesystem=s3)
assert pandas.read_parquet("lake/frame.parquet", filesystem=s3).equals(frame)

names = sorted(info.base_name for info in s3.get_file_info(pyarrow.fs.FileSelector("lake")))
assert names == ["cities", "empty", "frame.parquet", "moved", "one.parquet"], names
s3.delete_dir("lake")
"""


def test_tables_and_datasets_are_written_read_and_deleted(start_server):
    server = start_server(kind=S3Server, password="password")
    env = os.environ | {
        "AWS_ACCESS_KEY_ID": KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_ENDPOINT_URL": f"http://{server.host}:{server.s3_port}",
        "AWS_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    done = subprocess.run([python_with(*PACKAGES), "-c", PROGRAM], env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert server.client().list_buckets()["Buckets"] == []
