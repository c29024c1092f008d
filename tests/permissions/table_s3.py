"""Every operation of S3. A request is the arguments of the boto3 method with the operation's name."""

import functools
import json
from typing import Any

import boto3
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.permissions.driver import (
    ADMIN,
    ANONYMOUS,
    PASSWORD,
    PUBLIC,
    READ,
    RULES,
    SECRET,
    WRITE,
    Outcome,
    Protocol,
    Row,
    World,
    find_in_source,
)

BUCKET = {"Bucket": "files"}
OBJECT = BUCKET | {"Key": "a"}
UPLOAD = BUCKET | {"Key": "parts", "UploadId": "$parts"}
# The outsider may use this bucket.
OWN = {"Bucket": "others", "Key": "own"}
OWN_UPLOAD = OWN | {"UploadId": "$own"}
TAGS = {"Tagging": {"TagSet": [{"Key": "tag", "Value": SECRET}]}}
NEW_TAGS = {"Tagging": {"TagSet": [{"Key": "tag", "Value": "x"}]}}
CORS = {"CORSConfiguration": {"CORSRules": [{"AllowedOrigins": ["https://a.example"], "AllowedMethods": ["GET"]}]}}
NEW_CORS = {"CORSConfiguration": {"CORSRules": [{"AllowedOrigins": ["*"], "AllowedMethods": ["PUT"]}]}}
NEW_LIFECYCLE = {"LifecycleConfiguration": {"Rules": [{"Status": "Enabled", "Expiration": {"Days": 5}}]}}
EVENTS = {"QueueConfigurations": [{"QueueArn": "arn:larder:sqs::0:otherq", "Events": ["s3:ObjectCreated:*"]}]}
FOREIGN_EVENTS = {"QueueConfigurations": [{"QueueArn": "arn:larder:sqs::0:queue", "Events": ["s3:ObjectCreated:*"]}]}
LOCKED = {"Bucket": "vault", "Key": "a"}
DEFAULT_RETENTION = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}

TABLE = [
    # Without a login, the list is empty.
    (PUBLIC, "list_buckets", {}),
    (READ, "head_bucket get_bucket_acl get_bucket_cors get_bucket_location get_bucket_tagging", BUCKET),
    (READ, "get_bucket_versioning list_objects list_objects_v2 list_object_versions list_multipart_uploads", BUCKET),
    (READ, "get_bucket_lifecycle_configuration get_bucket_notification_configuration", BUCKET),
    (READ, "get_bucket_policy get_bucket_policy_status", BUCKET),
    (READ, "get_object head_object get_object_acl get_object_tagging", OBJECT),
    (READ, "get_object_attributes", OBJECT | {"ObjectAttributes": ["ETag"]}),
    (READ, "list_parts", UPLOAD),
    (READ, "get_bucket_accelerate_configuration get_bucket_logging get_bucket_request_payment", BUCKET),
    (READ, "get_object_lock_configuration list_object_versions", {"Bucket": "vault"}),
    (READ, "get_object_legal_hold get_object_retention", LOCKED),
    (WRITE, "put_bucket_versioning", BUCKET | {"VersioningConfiguration": {"Status": "Enabled"}}),
    (WRITE, "put_object_lock_configuration", {"Bucket": "vault", "ObjectLockConfiguration": DEFAULT_RETENTION}),
    (WRITE, "put_object_legal_hold", LOCKED | {"LegalHold": {"Status": "ON"}}),
    (WRITE, "put_object_retention", LOCKED | {"Retention": {}, "BypassGovernanceRetention": True}),
    (WRITE, "create_bucket", {"Bucket": "new"}),
    (WRITE, "delete_bucket", {"Bucket": "empty"}),
    (WRITE, "delete_bucket_cors delete_bucket_lifecycle delete_bucket_policy delete_bucket_tagging", BUCKET),
    (WRITE, "put_bucket_acl", BUCKET | {"ACL": "public-read"}),
    (WRITE, "put_bucket_cors", BUCKET | NEW_CORS),
    (WRITE, "put_bucket_lifecycle_configuration", BUCKET | NEW_LIFECYCLE),
    (WRITE, "put_bucket_notification_configuration", BUCKET | {"NotificationConfiguration": EVENTS}),
    (WRITE, "put_bucket_notification_configuration", {"Bucket": "others", "NotificationConfiguration": FOREIGN_EVENTS}),
    (WRITE, "put_bucket_policy", BUCKET | {"Policy": '{"Statement": []}'}),
    (WRITE, "put_bucket_tagging", BUCKET | NEW_TAGS),
    (WRITE, "put_object", OBJECT | {"Body": "x"}),
    (WRITE, "put_object_acl", OBJECT | {"ACL": "public-read"}),
    (WRITE, "put_object_tagging", OBJECT | NEW_TAGS),
    (WRITE, "delete_object delete_object_tagging create_multipart_upload", OBJECT),
    (WRITE, "delete_objects", BUCKET | {"Delete": {"Objects": [{"Key": "a"}]}}),
    (WRITE, "copy_object", OWN | {"CopySource": "files/a"}),
    (WRITE, "copy_object", OBJECT | {"CopySource": "others/own"}),
    (WRITE, "upload_part", UPLOAD | {"PartNumber": 2, "Body": "x"}),
    (WRITE, "upload_part_copy", OWN_UPLOAD | {"PartNumber": 2, "CopySource": "files/a"}),
    (WRITE, "upload_part_copy", UPLOAD | {"PartNumber": 2, "CopySource": "others/own"}),
    (WRITE, "complete_multipart_upload", UPLOAD | {"MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": "$etag"}]}}),
    (WRITE, "abort_multipart_upload", UPLOAD),
]


@functools.cache
def client(port: int, user: str) -> Any:
    signature = UNSIGNED if user == ANONYMOUS else "s3v4"
    return boto3.client(
        "s3",
        endpoint_url=f"http://127.0.0.1:{port}",
        aws_access_key_id=user.upper(),
        aws_secret_access_key=PASSWORD,
        region_name="us-east-1",
        config=Config(signature_version=signature, retries={"total_max_attempts": 1}),
    )


class S3(Protocol):
    name, ports = "s3", ("s3",)
    rows = (
        *(Row(name, access, request) for access, names, request in TABLE for name in names.split()),
        *(Row(f"get_bucket_{name}", READ, BUCKET, fails=True) for name in ("encryption", "replication", "website")),
    )

    def operations(self, world: World) -> set[str]:
        return find_in_source("table.rs", r"(\w+): \w+Input -> \w+Output")

    def reset(self, world: World) -> None:
        world.reset()
        world.store("BLOB CREATE others; BLOB PUT others own x")
        if not world.call("ACCESSKEY", "LIST"):
            for user in RULES:
                world.call("ACCESSKEY", "ADD", user, user.upper(), PASSWORD)
        admin = client(world.server.s3_port, ADMIN)
        admin.put_bucket_cors(**BUCKET, **CORS)
        admin.put_bucket_tagging(**BUCKET, **TAGS)
        admin.put_object_tagging(**OBJECT, **TAGS)
        world.values["own"] = admin.create_multipart_upload(**OWN)["UploadId"]
        upload = world.values["parts"] = admin.create_multipart_upload(**BUCKET, Key="parts")["UploadId"]
        part = admin.upload_part(**BUCKET, Key="parts", UploadId=upload, PartNumber=1, Body=SECRET)
        world.values["etag"] = part["ETag"].strip('"')

    def state(self, world: World) -> dict[Any, object]:
        uploads = [("files", "parts", world.values["parts"]), ("others", "own", world.values["own"])]
        return world.state() | {upload: world.admin.call("BLOB", "PARTS", *upload) for upload in uploads}

    def run(self, world: World, user: str, row: Row) -> tuple[Outcome, bytes]:
        operation = getattr(client(world.server.s3_port, user), row.operation)
        try:
            response = operation(**json.loads(world.fill(json.dumps(row.request))))
        except ClientError as error:
            is_denied = error.response["Error"]["Code"] in ("AccessDenied", "403")
            return Outcome.DENIED if is_denied else Outcome.FAILED, repr(error.response).encode()
        received = repr(response).encode() + (response["Body"].read() if "Body" in response else b"")
        # DeleteObjects reports each refusal in a successful response.
        errors = {error["Code"] for error in response.get("Errors", ())}
        return Outcome.DENIED if "AccessDenied" in errors else Outcome.FAILED if errors else Outcome.OK, received


PROTOCOLS = [S3()]
