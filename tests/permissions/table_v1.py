"""Every route of the HTTP port, and of the admin port."""

import dataclasses
import json
from collections.abc import Iterable, Iterator

from tests.permissions.driver import (
    ADMIN,
    ADMIN_ONLY,
    KEYLESS,
    LISTING,
    LOGIN,
    PUBLIC,
    READ,
    WRITE,
    Row,
    World,
    find_in_source,
)
from tests.permissions.http_table import HttpProtocol, parse

TABLE = {
    LOGIN: 'GET /v1/openapi.json; GET /v1/docs; GET /v1/topology; GET /v1/search; POST /v1/allowed [["GET","str"]]',
    LISTING: "GET /v1/keys?count=1000; GET /v1/blobs; GET /v1/{words:QSCAN}",
    READ: """
        GET /v1/json/{key:doc}; GET /v1/search/{name:hashes}
        GET /v1/kv/{key:str}; GET /v1/hashes/{key:hash}; GET /v1/hashes/{key:hash}/{field:f}
        GET /v1/sets/{key:set}; GET /v1/sets/{key:set}/{member:m}
        GET /v1/zsets/{key:zset}; GET /v1/zsets/{key:zset}/{member:m}
        GET /v1/lists/{key:list}; GET /v1/lists/{key:list}/{index:0}
        GET /v1/queues/{queue:queue}; GET /v1/jobs/{id:$job}; GET /v1/jobs/{id:$done}/result
        GET /v1/jobs/{id:$job}/properties; !POST /v1/share/{bucket:files}/{name:a}
        GET /v1/blobs/{bucket:files}; GET /v1/blobs/{bucket:files}/{name:a}
        GET /v1/blobs/{bucket:files}/{name:b}?upload=$upload
        GET /v1/{words:GET/str}; POST /v1/command ["GET","str"]; POST /v1/pipeline [["GET","str"]]
    """,
    WRITE: """
        PUT /v1/kv/{key:str} x; DELETE /v1/kv/{key:str}; PUT /v1/json/{key:doc} 1; PATCH /v1/json/{key:doc} 1
        POST /v1/hashes/{key:hash} {"f":"x"}; PUT /v1/hashes/{key:hash}/{field:f} x
        DELETE /v1/hashes/{key:hash}/{field:f}
        POST /v1/sets/{key:set} ["x"]; PUT /v1/sets/{key:set}/{member:x}; DELETE /v1/sets/{key:set}/{member:m}
        POST /v1/zsets/{key:zset} {"x":1}; PUT /v1/zsets/{key:zset}/{member:x} 1; DELETE /v1/zsets/{key:zset}/{member:m}
        POST /v1/lists/{key:list} ["x"]; POST /v1/lists/{key:list}/pop; PUT /v1/lists/{key:list}/{index:0} x
        POST /v1/queues/{queue:queue}/jobs x; POST /v1/queues/{queue:others}/jobs?deadto=queue x
        POST /v1/queues/{queue:queue}/take; DELETE /v1/jobs/{id:$job}; POST /v1/jobs/{id:$leased}/ack x
        POST /v1/jobs/{id:$leased}/nack x; POST /v1/jobs/{id:$leased}/working
        PUT /v1/blobs/{bucket:new}; DELETE /v1/blobs/{bucket:empty}
        PUT /v1/blobs/{bucket:files}/{name:a} x; PUT /v1/blobs/{bucket:files}/{name:b}?upload=$upload x
        POST /v1/blobs/{bucket:files}/{name:c}; POST /v1/blobs/{bucket:files}/{name:b}?upload=$upload
        DELETE /v1/blobs/{bucket:files}/{name:a}; DELETE /v1/blobs/{bucket:files}/{name:b}?upload=$upload
        POST /v1 ["GETDEL","str"]; POST /v1/command ["ACCESSKEY","ADD","default"]; POST /v1/pipeline [["GETDEL","str"]]
        POST /v1/multi-exec [["GETDEL","str"]]; POST /v1/batch {"commands":[["GETDEL","str"]]}
        POST /v1/batch {"commands":[["GETDEL","str"]],"atomic":true}
        POST /v1/{words:SET/str} x; PUT /v1/{words:SET/str} x
    """,
    ADMIN_ONLY: """
        GET /v1/queues/{queue:idle}/stream
        POST /v1/messages?exchange=amq.topic {"routing_key":"key","payload":"","payload_encoding":"string"}
        GET /v1/subscribe; GET /v1/subscribe/{channel:news}; POST /v1/subscribe/{channel:news}
        POST /v1/psubscribe/{pattern:*}; GET /v1/changes
    """,
    KEYLESS: "!GET /v1/cluster; GET /v1/health",
}
WITHOUT_HEAD = {"GET /v1/{words}"}


def with_head(rows: Iterable[Row]) -> Iterator[Row]:
    """Adds a row for HEAD to each row for GET."""
    for row in rows:
        yield row
        method, *rest = row.request
        if method == "GET" and row.operation not in WITHOUT_HEAD:
            # A response without a body lists nothing.
            access = LOGIN if row.access is LISTING else row.access
            operation = row.operation.replace("GET", "HEAD", 1)
            yield dataclasses.replace(row, operation=operation, access=access, request=("HEAD", *rest))


class V1(HttpProtocol):
    name, ports, flags = "v1", ("http",), "--notify-keyspace-events KA"
    rows = tuple(with_head(parse(TABLE)))

    def reset(self, world: World) -> None:
        world.reset()
        world.store("FT.CREATE hashes PREFIX 1 hash SCHEMA f TEXT")

    def operations(self, world: World) -> set[str]:
        paths = json.load(self.send(world, ADMIN, "GET", "/v1/openapi.json").getresponse())["paths"]
        documented = {f"{method.upper()} {path}" for path, methods in paths.items() for method in methods}
        # The document leaves out HEAD where it is GET without a body.
        return documented | {operation.replace("GET ", "HEAD ") for operation in documented - WITHOUT_HEAD}


class Pages(HttpProtocol):
    """The console's files hold no data. What it shows comes from /v1."""

    name, ports = "pages", ("http",)
    rows = tuple(parse({PUBLIC: "/ = GET /; /status.html = GET /status.html; /console/ = GET /console/main.js"}))

    def operations(self, world: World) -> set[str]:
        paths = find_in_source("dispatch.rs", r'path [!=]= "(/[^"]*)"') - {"/v1"}
        return paths | find_in_source("console/mod.rs", r'path: (?:concat!\()?"([^"]+)"')


class AdminPort(HttpProtocol):
    name, ports = "admin", ("admin",)
    TABLE = "GET /; GET /health/live; GET /health/ready; GET /metrics"
    # Metrics have the names of queues as labels.
    rows = tuple(dataclasses.replace(row, shows_names="metrics" in row.operation) for row in parse({PUBLIC: TABLE}))

    def operations(self, world: World) -> set[str]:
        return {f"GET {path}" for path in find_in_source("admin.rs", r'"(/[\w/]*)" (?:=>|\||if )')}


PROTOCOLS = [V1(), Pages(), AdminPort()]
