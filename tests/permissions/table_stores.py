"""Every request of the JSON store, kalavara and minikeyvalue. An operation is a method, a path or a query parameter."""

import base64
import hashlib
import re

from tests.harness import free_port
from tests.permissions.driver import (
    ADMIN,
    ADMIN_ONLY,
    CANARY,
    LOGIN,
    READ,
    SECRET,
    WRITE,
    Outcome,
    Row,
    World,
    find_in_source,
)
from tests.permissions.http_table import HttpProtocol, parse

JSON = {READ: "GET = GET /str", WRITE: 'POST = POST /str {"value":"x"}; DELETE = DELETE /str'}
KALAVARA = {
    # The master only redirects these to the volume.
    READ: "GET = GET /store/a; PUT = PUT /store/a x; POST = POST /store/a x",
    WRITE: "DELETE = DELETE /store/a; add-volume = POST /admin/add-volume http://127.0.0.1:$port",
}
KALAVARA_VOLUME = {
    LOGIN: "gone = DELETE /a?gone",
    READ: "GET = GET /a",
    WRITE: "PUT = PUT /a x; POST = POST /a x; DELETE = DELETE /a",
}
PARTS = "<Part><PartNumber>1</PartNumber></Part>"
MINIKEYVALUE = {
    READ: """
        GET = GET /b/a; HEAD = HEAD /b/a; REBALANCE = REBALANCE /b/a
        list = GET /?list; unlinked = GET /?unlinked; list-type = GET /b?list-type=2
    """,
    WRITE: f"""
        PUT = PUT /b/new x; DELETE = DELETE /b/a; UNLINK = UNLINK /b/a; delete = POST /b?delete <Key>a</Key>
        uploadId = POST /b/new?uploadId=$parts {PARTS}
    """,
    ADMIN_ONLY: """
        POST = POST /b/new; uploads = POST /b/new?uploads; partNumber = PUT /b/new?partNumber=2&uploadId=$parts x
    """,
}
MINIKEYVALUE_VOLUME = {READ: "GET = GET $path; HEAD = HEAD $path", WRITE: "PUT = PUT $path x; DELETE = DELETE $path"}


def methods(*file_names: str) -> set[str]:
    return {name.upper() for file_name in file_names for name in find_in_source(file_name, r"Method::(\w+)")}


class JsonStore(HttpProtocol):
    name, ports = "json", ("json",)
    rows = tuple(parse(JSON))

    def operations(self, world: World) -> set[str]:
        return methods("json_store.rs")


class Kalavara(HttpProtocol):
    name, ports = "kalavara", ("kalavara", "kalavara-volume")
    rows = tuple(parse(KALAVARA))

    def operations(self, world: World) -> set[str]:
        return methods("kalavara/master.rs") | find_in_source("kalavara/master.rs", r'_PATH: &str = "(.*)"')

    def reset(self, world: World) -> None:
        world.reset()
        world.store(f"BLOB CREATE kalavara; BLOB PUT kalavara a {SECRET}")


class KalavaraVolume(Kalavara):
    name, ports = "kalavara-volume", ("kalavara-volume",)
    rows = tuple(parse(KALAVARA_VOLUME))

    def operations(self, world: World) -> set[str]:
        return methods("kalavara/volume.rs") | find_in_source("kalavara/volume.rs", r'query == "(\w+)"')


class Minikeyvalue(HttpProtocol):
    name, ports = "minikeyvalue", ("minikeyvalue",)
    rows = tuple(parse(MINIKEYVALUE))

    def operations(self, world: World) -> set[str]:
        parameters = find_in_source("minikeyvalue/master.rs", r'(?:query == |parameter\()"(\w+)"')
        listings = find_in_source("minikeyvalue/listing.rs", r'(?:if parameter|Some)\("([\w-]+)"\) =')
        return methods("minikeyvalue/mod.rs", "minikeyvalue/master.rs") | parameters | listings

    def reset(self, world: World) -> None:
        world.reset()
        world.store(f"BLOB CREATE minikeyvalue; BLOB PUT minikeyvalue /b/a {SECRET}")
        world.store(f"BLOB PUT minikeyvalue /b/{CANARY} {SECRET}; BLOB CREATE minikeyvalue-unlinked")

    def run(self, world: World, user: str, row: Row) -> tuple[Outcome, bytes]:
        if "$parts" in row.request[1]:
            _, begun = self.receive(self.send(world, ADMIN, "POST", "/b/new?uploads"))
            world.values["parts"] = re.findall(r"<UploadId>(.*?)<", begun.decode())[0]
            self.receive(self.send(world, ADMIN, "PUT", "/b/new?partNumber=1&uploadId=$parts", SECRET))
        return super().run(world, user, row)


class MinikeyvalueVolume(Minikeyvalue):
    name, volume_port = "minikeyvalue-volume", 0
    rows = tuple(parse(MINIKEYVALUE_VOLUME))

    def operations(self, world: World) -> set[str]:
        return methods("minikeyvalue/mod.rs", "minikeyvalue/volume.rs") - {"POST"}

    def reset(self, world: World) -> None:
        super().reset(world)
        digest = hashlib.md5(b"/b/a").hexdigest()
        world.values["path"] = f"/{digest[:2]}/{digest[2:4]}/{base64.b64encode(b'/b/a').decode()}"

    def start_flags(self) -> str:
        self.volume_port = free_port()
        return f"--minikeyvalue-volume-ports {self.volume_port}"

    def port(self, world: World) -> int:
        return self.volume_port


PROTOCOLS = [JsonStore(), Kalavara(), KalavaraVolume(), Minikeyvalue(), MinikeyvalueVolume()]
