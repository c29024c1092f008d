"""Documents that configure a bucket, and the events of its notifications."""

import json
from typing import Any

from tests.harness.resp import Refused
from tests.harness.server import Server

Json = dict[str, Any]
ALL_EVENTS = ("s3:ObjectCreated:*", "s3:ObjectRemoved:*", "s3:LifecycleExpiration:*")
# A lifecycle rule under which every object has expired.
EXPIRE_ALL: Json = {"Status": "Enabled", "Filter": {}, "Expiration": {"Date": "2020-01-01T00:00:00Z"}}


def statement(effect: str, user: str, action: str, resource: str, **more: Any) -> Json:
    """Returns a policy statement. `action` and `resource` are lists separated by spaces, without their prefixes."""
    return {
        "Effect": effect,
        "Principal": {"AWS": user},
        "Action": [f"s3:{name}" for name in action.split()],
        "Resource": [f"arn:aws:s3:::{name}" for name in resource.split()],
        **more,
    }


def policy(*statements: Json) -> str:
    """Returns the text of a policy."""
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def notification(queue: str, *events: str, db: int = 0, **more: Any) -> Json:
    """Returns one of the `QueueConfigurations`."""
    return {"QueueArn": f"arn:larder:sqs::{db}:{queue}", "Events": list(events or ALL_EVENTS), **more}


def configure(server: Server, bucket: str, kind: str, document: Json | str) -> None:
    """Runs BLOB SETCONFIG, and raises its error."""
    text = document if isinstance(document, str) else json.dumps(document)
    if isinstance(reply := server.call("BLOB", "SETCONFIG", bucket, kind, text), Refused):
        raise reply


def take_events(server: Server, queue: str, db: int = 0) -> list[Json]:
    """Takes and acknowledges all jobs of a queue. Returns the record of each."""
    events = []
    with server.connect() as connection:
        assert connection.call("SELECT", db) == b"OK"
        while jobs := connection.call("GETJOB", "NOHANG", "COUNT", 1000, "FROM", queue):
            assert connection.call("ACKJOB", *(job for _, job, _ in jobs)) == len(jobs)
            for _, _, body in jobs:
                [record] = json.loads(body)["Records"]
                events.append(record)
    return events


def summary(events: list[Json]) -> list[tuple[str, str]]:
    """Returns the name and the object's key of each event."""
    return [(event["eventName"], event["s3"]["object"]["key"]) for event in events]
