"""Bucket policies: what they allow and deny on each protocol, who may set them, and what is refused."""

import base64
import contextlib
import itertools
import json
from xml.etree import ElementTree

import pytest

from tests.harness import Refused, wait_until
from tests.harness.buckets import EXPIRE_ALL, configure, notification, policy, statement
from tests.harness.features import start_pending_cluster, upgrade
from tests.harness.http import Http
from tests.harness.s3_requests import error_of, send, send_form
from tests.harness.s3_server import S3Server

DENIED = Refused("NOPERM the policy of the bucket denies this")
NO_PATTERN = Refused("NOPERM No permissions to access a key")
numbers = itertools.count()


@pytest.fixture(scope="module")
def server():
    with S3Server(password="password", ports=["kalavara", "kalavara-volume"]) as server:
        server.start()
        yield server


@pytest.fixture(scope="module")
def s3(server):
    return server.client()


@pytest.fixture
def box(server):
    """A bucket without an owner, which has the objects `open/a` and `secret/a`."""
    name = f"box{next(numbers)}"
    assert server.call("BLOB", "CREATE", name) == b"OK"
    for key in ("open/a", "secret/a"):
        server.call("BLOB", "PUT", name, key, "value")
    return name


class User:
    """A new user, with a client for each protocol."""

    def __init__(self, server, rules, name=None):
        self.server, self.name = server, name or f"user{next(numbers)}"
        assert server.call("ACL", "SETUSER", self.name, "on", ">password", *rules.split()) == b"OK"
        self.s3 = server.client(*(part.decode() for part in server.call("ACCESSKEY", "ADD", self.name)))

    def pipeline(self, *commands):
        with self.server.connect(self.name) as connection:
            return connection.pipeline(commands)

    def call(self, *args):
        return self.pipeline(args)[0]

    def status(self, method, path, body=None, port="http", **headers):
        login = base64.b64encode(f"{self.name}:password".encode()).decode()
        with contextlib.closing(Http(self.server.ports[port])) as client:
            return client.request(method, path, body, authorization=f"Basic {login}", **headers).status

    def reads(self, bucket, key):
        """Whether it can read an object. All protocols must agree."""
        outcomes = {
            error_of(self.s3.get_object, Bucket=bucket, Key=key) is None,
            self.call("BLOB", "GET", bucket, key) == b"value",
            self.status("GET", f"/v1/blobs/{bucket}/{key}") == 200,
        }
        assert len(outcomes) == 1
        return outcomes.pop()

    def writes(self, bucket, key):
        outcomes = {
            error_of(self.s3.put_object, Bucket=bucket, Key=key, Body=b"value") is None,
            not isinstance(self.call("BLOB", "PUT", bucket, key, "value"), Refused),
            self.status("PUT", f"/v1/blobs/{bucket}/{key}", bytes(100_000)) == 204,
        }
        assert len(outcomes) == 1
        return outcomes.pop()

    def lists(self, bucket, prefix):
        outcomes = {
            error_of(self.s3.list_objects_v2, Bucket=bucket, Prefix=prefix) is None,
            error_of(self.s3.list_object_versions, Bucket=bucket, Prefix=prefix) is None,
            not isinstance(self.call("BLOB", "LIST", bucket, prefix), Refused),
            self.status("GET", f"/v1/blobs/{bucket}?prefix={prefix}") == 200,
        }
        assert len(outcomes) == 1
        return outcomes.pop()


def test_a_public_prefix_is_readable_without_a_signature(server, s3, box):
    assert error_of(s3.get_bucket_policy, Bucket=box) == "NoSuchBucketPolicy"
    assert send(server, "GET", f"/{box}/open/a").status == 403
    text = policy(statement("Allow", "*", "GetObject", f"{box}/open/*", Sid="<public> & open"))
    s3.put_bucket_policy(Bucket=box, Policy=text)
    assert (
        s3.get_bucket_policy(Bucket=box)["Policy"] == text == server.call("BLOB", "GETCONFIG", box, "policy").decode()
    )
    assert s3.get_bucket_policy_status(Bucket=box)["PolicyStatus"]["IsPublic"]
    assert send(server, "GET", f"/{box}/open/a").body == b"value"
    assert send(server, "GET", f"/{box}/open/absent").status == 404
    for path in ("/secret/a", "/secret/absent", "", "?policy", "/open/a?acl", "/open/a?tagging"):
        assert send(server, "GET", f"/{box}{path}").status == 403, path
    assert [send(server, method, f"/{box}/open/a").status for method in ("PUT", "DELETE")] == [403, 403]
    # The other protocols have no anonymous requests.
    assert Http(server.http_port).request("GET", f"/v1/blobs/{box}/open/a").status == 401
    s3.delete_bucket_policy(Bucket=box)
    assert send(server, "GET", f"/{box}/open/a").status == 403
    assert not s3.get_bucket_policy_status(Bucket=box)["PolicyStatus"]["IsPublic"]


def test_a_policy_for_narrow_networks_is_not_public(s3, box):
    for operator, networks, is_public in (
        ("IpAddress", ["10.0.0.0/8", "2001:db8::/32"], False),
        ("IpAddress", ["10.0.0.1", "0.0.0.0/7"], True),
        ("IpAddress", ["2000::/31"], True),
        ("IpAddressIfExists", ["10.0.0.1"], True),
        ("NotIpAddress", ["10.0.0.1"], True),
    ):
        allow = statement("Allow", "*", "GetObject", f"{box}/*", Condition={operator: {"aws:SourceIp": networks}})
        s3.put_bucket_policy(Bucket=box, Policy=policy(allow))
        assert s3.get_bucket_policy_status(Bucket=box)["PolicyStatus"]["IsPublic"] == is_public, (operator, networks)


def test_a_drop_box_takes_uploads_but_shows_and_publishes_nothing(server, box):
    configure(server, box, "POLICY", policy(statement("Allow", "*", "PutObject", f"{box}/in/*")))
    assert send(server, "PUT", f"/{box}/in/a", bytes(100_000)).status == 200
    assert send_form(server, f"/{box}", {"key": "in/b"}).status == 204
    assert send_form(server, f"/{box}", {"key": "out"}).status == 403
    assert send(server, "GET", f"/{box}/in/a").status == 403
    assert send(server, "PUT", f"/{box}/in/c", b"x", {"x-amz-acl": "public-read"}).status == 403
    assert send(server, "PUT", f"/{box}/in/c", b"", {"x-amz-copy-source": f"{box}/secret/a"}).status == 403


def test_allow_replaces_the_key_pattern_but_not_the_command(server, box):
    ann, reader, other = User(server, "+@blob +@transaction"), User(server, "+@read"), User(server, "+@blob")
    assert not ann.reads(box, "open/a")
    users = [ann.name, f"arn:aws:iam:::user/{reader.name}"]
    configure(server, box, "POLICY", policy(statement("Allow", users, "GetObject PutObject", f"{box}/open/*")))
    assert ann.reads(box, "open/a") and reader.reads(box, "open/a") and not other.reads(box, "open/a")
    assert not ann.reads(box, "secret/a") and not ann.lists(box, "open/")
    assert ann.writes(box, "open/b") and not ann.writes(box, "secret/b") and not reader.writes(box, "open/b")
    assert ann.call("BLOB", "DEL", box, "open/a") == ann.call("BLOB", "GET", "no-bucket", "a") == NO_PATTERN
    # A refusal while a command is queued still discards the transaction.
    assert str(ann.pipeline(["MULTI"], ["BLOB", "GET", box, "secret/a"], ["EXEC"])[2]).startswith("EXECABORT")


def test_deny_overrides_patterns_acls_and_allow_on_every_protocol(server, s3, box):
    ann = User(server, "+@all ~* &*")
    s3.put_bucket_acl(Bucket=box, ACL="public-read-write")
    s3.put_object_acl(Bucket=box, Key="secret/a", ACL="public-read")
    allow, deny = statement("Allow", "*", "*", f"{box}/*"), statement("Deny", "*", "*", f"{box}/secret/*")
    configure(server, box, "POLICY", policy(allow, deny))
    assert ann.reads(box, "open/a") and ann.writes(box, "open/b")
    assert not ann.reads(box, "secret/a") and not ann.writes(box, "secret/a")
    assert [send(server, method, f"/{box}/secret/a").status for method in ("GET", "PUT", "DELETE")] == [403] * 3
    assert ann.pipeline(["MULTI"], ["BLOB", "DEL", box, "secret/a"], ["EXEC"])[2] == [DENIED]
    assert "policy" in str(ann.call("EVAL", "return redis.call('blob', 'get', KEYS[1], 'secret/a')", 1, box))
    for command in ("HEAD", "OPEN", "BEGIN", "CHECK", "DEL"):
        assert ann.call("BLOB", command, box, "secret/a") == DENIED
    assert ann.call("BLOB", "FIELD", box, "secret/a", "a", "b") == DENIED
    assert ann.status("PUT", f"/v1/blobs/{box}/open/copy", larder_copy_from=f"{box}/secret/a") == 403
    assert error_of(ann.s3.copy_object, Bucket=box, Key="open/copy", CopySource=f"{box}/secret/a") == "AccessDenied"
    reply = ann.s3.delete_objects(Bucket=box, Delete={"Objects": [{"Key": "open/b"}, {"Key": "secret/a"}]})
    assert [one["Key"] for one in reply["Deleted"]] == ["open/b"]
    assert [(one["Key"], one["Code"]) for one in reply["Errors"]] == [("secret/a", "AccessDenied")]
    assert [blob[0] for blob in server.call("BLOB", "LIST", box, "")[0]] == [b"open/a", b"secret/a"]
    assert {box.encode(), ann.name.encode()} <= set(server.call("ACL", "LOG", 1)[0])


def test_deny_applies_to_the_apis_of_other_stores(server):
    ann = User(server, "+@all ~*")
    assert ann.status("PUT", "/store/a", b"value", port="kalavara-volume") == 201
    assert ann.status("GET", "/store/a", port="kalavara-volume") == 200
    configure(server, "kalavara", "POLICY", policy(statement("Deny", ann.name, "*", "kalavara/*")))
    assert [ann.status(method, "/store/a", port="kalavara-volume") for method in ("GET", "DELETE")] == [403, 403]


def test_prefix_conditions_and_the_user_name_give_each_user_a_folder(server, box):
    ann, bob = User(server, "+@blob"), User(server, "+@blob")
    own = {"StringLike": {"s3:prefix": "home/${aws:username}/*"}}
    top = {"StringEquals": {"s3:prefix": ["", "home/"], "s3:delimiter": "/"}}
    statements = [statement("Allow", "*", "ListBucket", box, Condition=condition) for condition in (own, top)]
    statements.append(statement("Allow", "*", "*Object", f"{box}/home/${{aws:username}}/*"))
    configure(server, box, "POLICY", policy(*statements))
    home = f"home/{ann.name}/"
    assert ann.writes(box, f"{home}a") and not bob.writes(box, f"{home}a")
    assert ann.lists(box, home) and not bob.lists(box, home) and not ann.lists(box, "home/")
    assert bob.s3.list_objects_v2(Bucket=box, Prefix="home/", Delimiter="/")["CommonPrefixes"] == [{"Prefix": home}]
    assert bob.call("BLOB", "LIST", box, "", "DELIMITER", "/", "DELIMITER", "") == NO_PATTERN
    assert bob.call("BLOB", "FILES", box, "") == NO_PATTERN
    assert (
        send(server, "PUT", f"/{box}/home//a").status == send(server, "PUT", f"/{box}/home/anonymous/a").status == 403
    )


def test_a_copy_does_not_reveal_tags_that_are_denied(server, s3, box):
    user = User(server, f"+@blob ~{box}/*")
    s3.put_object(Bucket=box, Key="secret/tagged", Body=b"value", Tagging="salary=7")
    configure(server, box, "POLICY", policy(statement("Deny", user.name, "GetObjectTagging", f"{box}/secret/*")))
    copy = {"Bucket": box, "Key": "open/copy", "CopySource": f"{box}/secret/tagged"}
    assert error_of(user.s3.copy_object, **copy) == "AccessDenied"
    assert error_of(user.s3.copy_object, **copy, TaggingDirective="REPLACE") is None
    assert user.s3.get_object_tagging(Bucket=box, Key="open/copy")["TagSet"] == []
    assert error_of(user.s3.copy_object, **copy | {"CopySource": f"{box}/secret/a"}) is None
    s3.copy_object(**copy)
    assert user.s3.get_object_tagging(Bucket=box, Key="open/copy")["TagSet"] == [{"Key": "salary", "Value": "7"}]


def test_a_listing_has_the_metadata_that_the_requester_may_read(server, s3, box):
    for key in ("all", "hidden", "untagged"):
        s3.put_object(Bucket=box, Key=key, ContentType="text/plain", Metadata={"owner-id": "a<b"}, Tagging="t=1")
    server.call("BLOB", "FIELD", box, "all", "no name", "x")
    allowed = statement("Allow", "*", "ListBucket GetObject", f"{box} {box}/all {box}/untagged")
    configure(server, box, "POLICY", policy(allowed, statement("Deny", "*", "GetObjectTagging", f"{box}/untagged")))
    listed = ElementTree.fromstring(send(server, "GET", f"/{box}?list-type=2&metadata=true").body).iterfind(
        "{*}Contents"
    )
    names = ("{*}Key", "*/{*}content-type", "*/{*}X-Amz-Meta-Owner-Id", "{*}UserTags")
    assert [[one.findtext(name) for name in names] for one in listed if "/" not in one.findtext("{*}Key")] == [
        ["all", "text/plain", "a<b", "t=1"],
        ["hidden", None, None, None],
        ["untagged", "text/plain", "a<b", None],
    ]


def test_the_metadata_of_a_form_cannot_set_properties(server, s3, box):
    configure(server, box, "POLICY", policy(statement("Allow", "*", "PutObject", f"{box}/*")))
    for name in (":checksum", ":tags", "two words"):
        assert send_form(server, f"/{box}", {"key": "form", f"x-amz-meta-{name}": "forged"}).status == 400
    assert send_form(server, f"/{box}", {"key": "form", "x-amz-meta-checksum": "own"}).status == 204
    assert s3.head_object(Bucket=box, Key="form")["Metadata"] == {"checksum": "own"}


def test_negated_elements(server, box):
    ann, bob = User(server, "+@blob ~*"), User(server, "+@blob ~*")
    deny = {"Effect": "Deny", "NotPrincipal": {"AWS": ann.name}, "NotAction": "s3:List*"}
    unlisted = {"StringNotLike": {"s3:prefix": "open/*"}}
    statements = [
        deny | {"NotResource": f"arn:aws:s3:::{box}/open/*"},
        statement("Deny", bob.name, "ListBucket", box, Condition=unlisted),
    ]
    configure(server, box, "POLICY", policy(*statements))
    assert ann.reads(box, "secret/a") and bob.reads(box, "open/a") and not bob.reads(box, "secret/a")
    assert ann.lists(box, "") and bob.lists(box, "open/") and not bob.lists(box, "")
    assert bob.call("BLOB", "FILES", box, "") == bob.call("BLOB", "EXPIRE", box, "") == DENIED


def test_a_denied_user_cannot_evade_the_policy(server, box):
    ann = User(server, "+@blob +@queue ~*")
    configure(server, box, "POLICY", policy(statement("Deny", ann.name, "GetObject", f"{box}/secret/*")))
    for command in (
        ["DELCONFIG", box, "POLICY"],
        ["SETCONFIG", box, "POLICY", policy()],
        ["SETCONFIG", box, "LIFECYCLE", json.dumps({"Rules": [EXPIRE_ALL]})],
        ["SETCONFIG", box, "NOTIFICATION", json.dumps({"QueueConfigurations": [notification("mine")]})],
        ["SET", box, "cors", "", "OWNER", ann.name],
        ["SET", box, "acl", "public-read"],
        ["FIELD", box, "secret/a", ":ACL", "public-read"],
    ):
        assert ann.call("BLOB", *command) == DENIED, command
    assert error_of(ann.s3.delete_bucket_policy, Bucket=box) == "AccessDenied"
    assert error_of(ann.s3.put_object_acl, Bucket=box, Key="secret/a", ACL="public-read") == "AccessDenied"
    # An ordinary setting is not the policy, whatever its name.
    assert ann.call("BLOB", "SET", box, "Policy", policy()) == b"OK"
    assert ann.call("BLOB", "SETTINGS", box) == [b"policy", policy().encode()]
    assert not ann.reads(box, "secret/a")


def test_the_owner_and_administrators_can_repair_a_policy_that_denies_everything(server, s3):
    ann, bucket = User(server, "+@blob"), "locked"
    ann.s3.create_bucket(Bucket=bucket)
    text = policy(statement("Deny", "*", "*", f"{bucket} {bucket}/*"))
    for client in (ann.s3, s3):
        client.put_bucket_policy(Bucket=bucket, Policy=text)
        assert error_of(client.list_objects_v2, Bucket=bucket) == "AccessDenied"
        assert bucket in [one["Name"] for one in client.list_buckets()["Buckets"]]
        assert client.get_bucket_policy(Bucket=bucket)["Policy"] == text
        client.delete_bucket_policy(Bucket=bucket)
        assert error_of(client.list_objects_v2, Bucket=bucket) is None


def test_a_policy_grants_nothing_that_its_author_lacks(server, box):
    public = policy(statement("Allow", "*", "GetObject", f"{box}/open/*"))
    for rules in (
        "+@blob",
        f"+@blob ~{box}/open/*",
        f"+@blob %W~{box}/*",
        f"+@blob %R~{box}/*",
        f"+@blob -blob|open ~{box}/*",
        f"+blob|setconfig ~{box}/* (+@blob ~other/*)",
    ):
        user = User(server, rules)
        assert error_of(user.s3.put_bucket_policy, Bucket=box, Policy=public) == "AccessDenied", rules
        assert str(user.call("BLOB", "SETCONFIG", box, "POLICY", public)).startswith("NOPERM"), rules
    assert User(server, f"+@blob ~{box}/*").call("BLOB", "SETCONFIG", box, "POLICY", public) == b"OK"

    owner = User(server, "+@write")
    owner.s3.create_bucket(Bucket="write-only")
    public = policy(statement("Allow", "*", "GetObject", "write-only/*"))
    assert error_of(owner.s3.put_bucket_policy, Bucket="write-only", Policy=public) == "AccessDenied"


def test_a_wildcard_does_not_grant_the_configuration(server, box):
    ann = User(server, "+@blob")
    configure(server, box, "POLICY", policy(statement("Allow", "*", "*", f"{box} {box}/*")))
    assert ann.writes(box, "b") and ann.lists(box, "")
    assert ann.call("BLOB", "DELCONFIG", box, "POLICY") == ann.call("BLOB", "SET", box, "owner", ann.name) == NO_PATTERN
    assert error_of(ann.s3.put_bucket_acl, Bucket=box, ACL="private") == "AccessDenied"
    for subresource in ("policy", "lifecycle"):
        assert send(server, "DELETE", f"/{box}?{subresource}").status == 403


def test_a_later_user_with_the_same_name_inherits_only_deny(server, box):
    ann = User(server, "+@blob")
    allow = statement("Allow", ann.name, "GetObject", f"{box}/*")
    text = policy(allow, statement("Deny", ann.name, "PutObject", f"{box}/*"))
    configure(server, box, "POLICY", text)
    assert ann.reads(box, "open/a")
    assert server.call("ACL", "DELUSER", ann.name) == 1
    ann = User(server, "+@blob %W~*", ann.name)
    assert not ann.reads(box, "open/a") and not ann.writes(box, "b")
    configure(server, box, "POLICY", text)
    assert ann.reads(box, "open/a")


def test_a_policy_with_anything_unsupported_is_refused_whole(server, s3, box):
    good = statement("Allow", "*", "ListBucket", box)
    configure(server, box, "POLICY", policy(good))
    changes = [
        ({"Effect": "allow"}, "Effect"),
        ({"Other": 1}, "Other"),
        ({"NotAction": "s3:GetObject"}, "either"),
        ({"Action": "s3:RestoreObject"}, "s3:RestoreObject"),
        ({"Action": []}, "Action"),
        ({"Action": "s3:PutBucketPolicy"}, "cannot grant"),
        ({"Principal": {"Service": "s3.amazonaws.com"}}, "Service"),
        ({"Principal": {"AWS": "arn:aws:iam::123456789012:root"}}, "principal"),
        ({"Principal": {"AWS": "nobody"}}, "no user"),
        ({"Resource": box}, "arn:aws:s3:::"),
        ({"Resource": "arn:aws:s3:::other/*"}, "not in this bucket"),
        ({"Resource": f"arn:aws:s3:::{box}/${{jwt:sub}}"}, "variable"),
        ({"Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/33"}}}, "CIDR"),
        ({"Condition": {"Bool": {"aws:SecureTransport": "no"}}}, "true or false"),
        ({"Condition": {"Bool": {"aws:SourceIp": "true"}}}, "aws:SourceIp"),
        ({"Condition": {"DateLessThan": {"aws:CurrentTime": "2030-01-01"}}}, "DateLessThan"),
        ({"Action": "s3:CreateBucket"}, "s3:CreateBucket"),
        ({"Action": "admin:*"}, "admin:*"),
        ({"Condition": {"StringLike": {"aws:UserAgent": "*"}}}, "aws:UserAgent"),
        ({"Condition": {"NullIfExists": {"aws:Referer": "true"}}}, "NullIfExists"),
        ({"Condition": {"Null": {"aws:Referer": "no"}}}, "true or false"),
        ({"Condition": {"Null": {"s3:x-amz-server-side-encryption": "true"}}}, "encryption"),
        ({"Action": "s3:GetObject", "Condition": {"StringLike": {"s3:prefix": "a"}}}, "listings"),
        ({"Effect": "Deny", "Action": "s3:GetObject"}, "applies"),
    ]
    texts = [(policy(good, good | change), reason) for change, reason in changes] + [
        ("{", "not JSON"),
        ("[" * 10_000, "not JSON"),
        ("{}", "Statement"),
        (policy(good).replace('"Effect"', '"Effect": "Deny", "Effect"'), "twice"),
        (policy(good).replace("2012-10-17", "2030-01-01"), "Version"),
        (policy(*[good] * 500), "bytes"),
    ]
    for text, reason in texts:
        assert error_of(s3.put_bucket_policy, Bucket=box, Policy=text) == "MalformedPolicy", reason
        assert reason in str(server.call("BLOB", "SETCONFIG", box, "POLICY", text))
    assert s3.get_bucket_policy(Bucket=box)["Policy"] == policy(good)


def test_a_policy_survives_a_restart_and_flushall_but_not_its_bucket(server, box):
    configure(server, box, "POLICY", policy(statement("Allow", "*", "ListBucket", box)))
    assert server.call("FLUSHALL") == b"OK"
    server.restart(kill=True)
    assert send(server, "GET", f"/{box}").status == 200
    for command in (["DEL", box, "open/a"], ["DEL", box, "secret/a"], ["DROP", box], ["CREATE", box]):
        assert server.call("BLOB", *command) in (1, b"OK")
    assert send(server, "GET", f"/{box}").status == 403


@pytest.mark.long
def test_a_cluster_takes_a_policy_after_its_upgrade_and_enforces_it_on_every_member(start_cluster):
    cluster = start_pending_cluster(start_cluster, 2)
    first = cluster.nodes[0]
    text = policy(statement("Deny", "*", "GetObject", "box/*"))
    wait_until(
        lambda: first.try_call("BLOB", "CREATE", "box") == b"OK" or first.try_call("BLOB", "BUCKETS") == [b"box"]
    )
    wait_until(lambda: "cluster upgrade" in str(first.try_call("BLOB", "SETCONFIG", "box", "POLICY", text)))
    upgrade(first)
    wait_until(lambda: first.try_call("BLOB", "SETCONFIG", "box", "POLICY", text) == b"OK")
    for node in cluster.nodes:
        wait_until(lambda node=node: node.try_call("LEVEL", "ONE", "BLOB", "GET", "box", "a") == DENIED)
