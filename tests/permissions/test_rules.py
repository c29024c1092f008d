"""Rules that the four users of the tables do not cover: categories, partial listings, and indirect access."""

import pytest

from tests.harness import Connection, Http, Refused, Server


def user(server: Server, rules: str) -> Connection:
    assert server.call("ACL", "SETUSER", "ann", "reset", "on", ">pw", *rules.split()) == b"OK"
    return server.connect("ann", "pw")


def is_denied(reply: object) -> bool:
    return isinstance(reply, Refused) and str(reply).startswith("NOPERM")


def test_only_administrative_categories_allow_administrative_commands(server: Server):
    categories = {name.decode() for name in server.call("ACL", "CAT")} - {"admin", "dangerous", "slow"}
    user(server, "~* " + " ".join(f"+@{name}" for name in categories)).close()
    commands = ["ACCESSKEY ADD default", "ACCESSKEY DEL KEY", "ACCESSKEY GET KEY", "ACCESSKEY LIST", "ACCESSKEY PURGE"]
    commands += ["HUSTDB RESYNC x", "DEBUG OBJECT k", "BACKUP x", "CLUSTER INVITE", "SLOWLOG WHY", "HOTKEYS GET"]
    assert [command for command in commands if server.call("ACL", "DRYRUN", "ann", *command.split()) == b"OK"] == []


@pytest.mark.parametrize(
    ("category", "commands"),
    [
        ("write", ["ACCESSKEY ADD default", "ACCESSKEY DEL KEY", "ACCESSKEY PURGE", "HUSTDB RESYNC x"]),
        ("read", ["ACCESSKEY GET KEY", "ACCESSKEY LIST", "DEBUG OBJECT k"]),
        ("fast", ["ACCESSKEY GET KEY"]),
        ("keyspace", ["HUSTDB RESYNC x"]),
    ],
)
def test_denying_a_category_denies_administrative_commands_of_that_kind(server: Server, category, commands):
    # The last rules are stored as `+@all +@category`, and must mean the same before and after a restart.
    for rules, allowed in ((f"-@{category}", []), (f"-@{category} +@{category}", commands)):
        user(server, f"~* +@all {rules}").close()
        assert [words for words in commands if server.call("ACL", "DRYRUN", "ann", *words.split()) == b"OK"] == allowed


@pytest.mark.parametrize(
    ("patterns", "buckets"),
    [
        ("~photos/*", [b"photos"]),
        ("%R~photos/ann/*", [b"photos"]),
        ("~photo*", [b"photos", b"photos2"]),
        ("~*.jpg", [b"films", b"photos", b"photos2"]),
        ("~photos ~photos[^x/]/*", [b"photos2"]),
        ("%W~photos/* %R~films/a", [b"films"]),
        ("~films/* (~photos/* +get)", [b"films"]),
        ("", []),
    ],
)
def test_a_bucket_is_listed_if_a_blob_in_it_could_be_read(server: Server, patterns: str, buckets: list[bytes]):
    for bucket in ("photos", "photos2", "films"):
        assert server.call("BLOB", "CREATE", bucket) == b"OK"
    with user(server, f"+@blob {patterns}") as ann:
        assert ann.call("BLOB", "BUCKETS") == buckets


def test_listings_show_the_users_own_keys(server: Server):
    for owner in ("ann", "bob"):
        server.call("ADDJOB", f"{owner}:queue", "x", 0)
        server.call("HSET", f"{owner}:hash", "f", "x")
    with user(server, "~ann:* +@read") as ann:
        items = [ann.call("HUSTDB", "ITEMS", file, 0, 9, 0, 1024, "VALUES") for file in range(10)]
        listings = [ann.call(*words.split()) for words in ("QSCAN", "HUSTDB TABLES", "MEMORY PREFIXES")]
        listings += [items, ann.call("MEMORY", "LARGEST", 0)]
    listings.append(server.http().request("GET", "/v1/keys", authorization="Bearer ann:pw").json())
    for listing in map(repr, listings):
        assert "ann:" in listing and "bob:" not in listing


@pytest.mark.parametrize(
    ("rules", "allowed", "denied"),
    [
        ("+@all %W~b/*", "BLOB FIELD b k color red", "BLOB FIELD b k :ACL public-read"),
        ("+@all %W~b/*", "BLOB SET b tags acl", "BLOB SET b tags x acl public-read"),
        ("+@all %W~b/*", "BLOB SET b tags x", "BLOB SET b owner ann"),
        ("+@all %W~b/*", "BLOB SET b tags x", "BLOB SET b owner-since 1"),
        ("+@all ~b/", "BLOB STAT b", "BLOB SET b acl public-read"),
        ("+@all %W~q ~mine", "QSET q RETRY 1", "QSET q DEADTO mine"),
        ("+@all %R~q", "QREPEAT q", "QREPEAT q name OFF"),
        ("+@all ~* -hustdb|del", "HUSTDB LOGGED log r 1 PUT k v 0 0", "HUSTDB LOGGED log r 1 DEL k 0"),
    ],
)
def test_a_permission_does_not_lead_to_another_one(server: Server, rules: str, allowed: str, denied: str):
    with user(server, rules) as ann:
        assert not is_denied(ann.call(*allowed.split()))
        assert is_denied(ann.call(*denied.split()))


def test_a_minikeyvalue_upload_belongs_to_its_key(start_server):
    server = start_server(ports=["minikeyvalue"])
    user(server, "+@all ~minikeyvalue//ann/*").close()
    client = Http(server.ports["minikeyvalue"])
    upload = client.request("POST", "/bob/a?uploads").body.decode().split("UploadId>")[1].removesuffix("</")
    assert client.request("PUT", f"/bob/a?partNumber=1&uploadId={upload}", "bob's").status == 200
    parts, ann = "<PartNumber>1</PartNumber>", {"authorization": "Bearer ann:pw"}
    assert client.request("POST", f"/ann/a?uploadId={upload}", parts, ann).status == 403
    assert client.request("PUT", f"/ann/a?partNumber=1&uploadId={upload}", "ann's", ann).status == 403
    client.close()
    assert client.request("POST", f"/bob/a?uploadId={upload}", parts).status == 201
    assert client.request("GET", "/bob/a").body == b"bob's"
