"""Every endpoint of hustdb, hustcache, hustmq, and their HA modules. The HA modules answer most errors with 404."""

import dataclasses
import json
import select
from typing import Any

from tests.harness import wait_until
from tests.permissions.driver import (
    ADMIN,
    ADMIN_ONLY,
    KEYLESS,
    LISTING,
    LOGIN,
    READ,
    SECRET,
    WRITE,
    Access,
    Outcome,
    Row,
    World,
    find_in_source,
    split_rows,
)
from tests.permissions.http_table import HttpProtocol

PAGE = "offset=0&size=100&noval=false"
# `peer` is for the HA module.
HUSTDB_SHARED = {
    LOGIN: "file_count?peer=0",
    LISTING: f"keys?file=$file&{PAGE}&peer=0; keys?file=$file&{PAGE}&peer=0&async=true; stat_all?peer=0",
    READ: f"""
        exist?key=str; get?key=str; hexist?tb=hash&key=f; hget?tb=hash&key=f; sismember?tb=set m
        zismember?tb=zset m; zscore?tb=zset m; stat?tb=hash&peer=0; hkeys?tb=hash&{PAGE}&peer=0
        hkeys?tb=hash&{PAGE}&peer=0&async=true; smembers?tb=set&{PAGE}&peer=0; zrangebyrank?tb=zset&{PAGE}
        zrangebyscore?tb=zset&min=0&max=9&{PAGE}
    """,
    WRITE: """
        del?key=str; put?key=str&val=x; hdel?tb=hash&key=f; hincrby?tb=hash&key=n&val=1; hset?tb=hash&key=f&val=x
        sadd?tb=set x; srem?tb=set m; zadd?tb=zset&score=9 m; zrem?tb=zset m
    """,
}
HUSTDB = {
    LOGIN: f"task_info; task_status?token=1; export?file=$file&{PAGE}&cover=true",
    KEYLESS: "info",
    READ: f"export?tb=hash&{PAGE}&cover=true",
    ADMIN_ONLY: "binlog?host=127.0.0.1:$http&method=1&key=str",
}
HUSTDB_HA = {
    LOGIN: "get_table; peer_count; sync_alive; sync_status; version",
    READ: "get2?key=str; hget2?tb=hash&key=f; sismember2?tb=set m; zscore2?tb=zset m",
    ADMIN_ONLY: "!set_table {}",
}
HUSTDB_PEER = {ADMIN_ONLY: "!apply x; !hello x; !lead x; !pull x; !synced x"}
HUSTCACHE = {
    READ: "exist?key=str; get?key=str; ttl?key=str; hexist?tb=hash&key=f; hget?tb=hash&key=f",
    WRITE: """
        append?key=str&val=x; del?key=str; expire?key=num&ttl=9000; persist?key=str; put?key=str&val=x
        hdel?tb=hash&key=f; hincrby?tb=hash&key=n&val=1; hincrbyfloat?tb=hash&key=n&val=1; hset?tb=hash&key=f&val=x
        hset?tb=hash&key=other&val=x
    """,
}
HUSTMQ = {
    LISTING: "stat_all",
    READ: "stat?queue=queue; worker?queue=queue; sub?queue=topic&idx=1",
    WRITE: """
        ack?queue=queue&token=$token&peer=0; get?queue=queue&worker=worker; lock?queue=queue&on=1; max?queue=queue&num=9
        pub?queue=topic x; purge?queue=queue&priori=0; put?queue=queue x; timeout?queue=queue&minute=9
    """,
}
HUSTMQ_HA = {
    LOGIN: "autost; do_get_status; do_post_status; version",
    READ: "evget?queue=queue; evsub?queue=topic&idx=1",
    WRITE: "evget?queue=queue&worker=worker&direct=true",
    ADMIN_ONLY: "do_get?queue=task x; do_post?queue=task x",
}


def parse(*tables: dict[Access, str], prefix: str = "") -> tuple[Row, ...]:
    """Parses rows of the form `[!]endpoint?query [body]`. A request with a body is a POST."""
    rows = []
    for access, texts in (item for table in tables for item in table.items()):
        for text in split_rows(texts):
            target, _, body = (prefix + text.removeprefix("!")).partition(" ")
            request = ("POST" if body else "GET", target, body)
            rows.append(Row(target.partition("?")[0], access, request, fails=text.startswith("!")))
    return tuple(rows)


def endpoints(file_name: str) -> set[str]:
    return find_in_source(file_name, r'\b(?:endpoint|waiting|item)\("([\w/]+)"')


class Client(HttpProtocol):
    """For requests of the admin to the HTTP port."""

    ports = ("http",)

    def get(self, world: World, target: str) -> bytes:
        with self.send(world, ADMIN, "GET", target).getresponse() as response:
            return response.read() if response.status == 200 else b""


class Hustdb(HttpProtocol):
    name, ports, prefix = "hustdb", ("hustdb", "http"), "/hustdb/"
    rows = parse(HUSTDB_SHARED, HUSTDB)

    def operations(self, world: World) -> set[str]:
        others = find_in_source("hustdb/mod.rs", r'if name == "(\w+)"')
        return endpoints("hustdb/mod.rs") | others | find_in_source("hustdb/listing.rs", r'"(\w+)" => Listing::')

    def reset(self, world: World) -> None:
        world.reset()
        world.values |= {"file": str(world.hustdb_file()), "http": str(world.server.http_port)}

    def run(self, world: World, user: str, row: Row) -> tuple[Outcome, bytes]:
        if "async" in row.request[1]:
            # The user makes a snapshot, and then the admin makes one of the same items.
            export = "/hustdb/export?cover=true&" + row.request[1].partition("?")[2]
            for exporter in (user, ADMIN):
                Client().receive(Client().send(world, exporter, "GET", export))
        return super().run(world, user, row)


class Hustcache(Hustdb):
    name, prefix, flags = "hustcache", "/hustcache/", "--hustcache-maxmemory 1mb"
    rows = parse(HUSTCACHE)
    DATA = f"put?key=str&val={SECRET}&ttl=9000; put?key=num&val=1; hset?tb=hash&key=f&val={SECRET}"
    DATA += "; hset?tb=hash&key=n&val=1; hdel?tb=hash&key=other"
    STATE = "get?key=str; hget?tb=hash&key=f; hget?tb=hash&key=n; hget?tb=hash&key=other"

    def operations(self, world: World) -> set[str]:
        return endpoints("hustcache/mod.rs")

    def reset(self, world: World) -> None:
        super().reset(world)
        for target in split_rows(self.DATA):
            Client().get(world, f"/hustcache/{target}")

    def state(self, world: World) -> dict[Any, object]:
        values = {target: Client().get(world, f"/hustcache/{target}") for target in split_rows(self.STATE)}
        expires = {key: int(Client().get(world, f"/hustcache/ttl?key={key}") or 0) > 0 for key in ("str", "num")}
        return world.state() | values | expires


class HustdbHa(Hustcache):
    name, ports, prefix, denied_statuses = "hustdb-ha", ("hustdb-ha", "http"), "/", (401, 404)
    rows = parse(HUSTDB_SHARED, HUSTDB_HA) + parse(HUSTCACHE, prefix="cache/")

    def operations(self, world: World) -> set[str]:
        return endpoints("hustdb/ha.rs")


class HustdbHaForwarded(HustdbHa):
    """The same requests, as another server forwards them."""

    name, ports, prefix = "hustdb-ha-forwarded", ("http",), "/hustdb/ha/pass/1/"


class HustdbPeer(Hustdb):
    name, prefix = "hustdb-ha-peer", "/hustdb/ha/"
    rows = parse(HUSTDB_PEER)

    def operations(self, world: World) -> set[str]:
        (paths,) = find_in_source("ha/peer.rs", r"const PATHS: .* = (\[.*\]);")
        return set(json.loads(paths))


class Hustmq(HttpProtocol):
    name, ports, prefix = "hustmq", ("http",), "/hustmq/"
    rows = parse(HUSTMQ)

    def operations(self, world: World) -> set[str]:
        return endpoints("hustmq/mod.rs")

    def reset(self, world: World) -> None:
        world.reset()
        world.store(f"HUSTMQ PUB topic -1 9000 {SECRET}; HUSTMQ PUT queue 2 x")
        world.values["token"] = world.call("HUSTMQ", "GET", "queue", "worker", 0)[2].decode()

    def run(self, world: World, user: str, row: Row) -> tuple[Outcome, bytes]:
        # The list of workers only grows, so each request has a name of its own.
        method, target, body = row.request
        worker = f"{user}{len(target)}"
        outcome, received = super().run(
            world, user, dataclasses.replace(row, request=(method, target.replace("=worker", f"={worker}"), body))
        )
        if outcome is Outcome.DENIED:
            assert worker.encode() not in Client().get(world, "/hustmq/worker?queue=queue")
        return outcome, received


class HustmqHa(Hustmq):
    name, ports, prefix, denied_statuses = "hustmq-ha", ("hustmq-ha", "http"), "/", (401, 404)
    rows = parse(HUSTMQ, HUSTMQ_HA)

    def operations(self, world: World) -> set[str]:
        return endpoints("hustmq/ha.rs")

    def run(self, world: World, user: str, row: Row) -> tuple[Outcome, bytes]:
        """`do_get` and `do_post` wait for each other, so the admin plays the other part."""
        if row.operation not in ("do_get", "do_post"):
            return super().run(world, user, row)
        caller, worker = (user, ADMIN) if row.operation == "do_get" else (ADMIN, user)
        call = self.send(world, caller, "POST", "do_get?queue=task", SECRET)
        wait_until(lambda: select.select([call.sock], [], [], 0)[0] or self.has_task(world), "a task or a refusal")
        if not self.has_task(world):
            return self.receive(call)
        claimed = task = self.receive(self.send(world, worker, "POST", "do_post?queue=task"))
        if claimed[0] is not Outcome.OK:
            task = self.receive(self.send(world, ADMIN, "POST", "do_post?queue=task"))
        token = task[1].partition(b"Token: ")[2].split()[0].decode()
        self.receive(self.send(world, ADMIN, "POST", f"do_post?token={token}", "result"))
        called = self.receive(call)
        return called if row.operation == "do_get" else claimed

    def has_task(self, world: World) -> bool:
        return b'"unassigned_tasks":1' in self.receive(self.send(world, ADMIN, "GET", "do_get_status"))[1]


class HustmqHaForwarded(HustmqHa):
    """The same requests, as another server forwards them."""

    name, ports, prefix = "hustmq-ha-forwarded", ("http",), "/hustdb/ha/mq/"


PROTOCOLS = [Hustdb(), Hustcache(), HustdbHa(), HustdbHaForwarded(), HustdbPeer()]
PROTOCOLS += [Hustmq(), HustmqHa(), HustmqHaForwarded()]
