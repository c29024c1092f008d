"""The policies of users, and the parts of MinIO's admin API that need no encryption. `test_mc_admin.py` has the others."""

import itertools
import json
import os

import pytest

from tests.harness import Refused, wait_until
from tests.harness.buckets import configure, notification, policy, statement
from tests.harness.confined import HAS_NAMESPACES, Confined
from tests.harness.features import start_pending_cluster, upgrade
from tests.harness.s3_requests import error_of, send, send_signed
from tests.harness.s3_server import KEY, SECRET, RootKeyServer
from tests.harness.versions import ENABLED

DENIED = "AccessDenied"
numbers = itertools.count()


@pytest.fixture(scope="module")
def server():
    with RootKeyServer("--s3-buckets", "box,other") as server:
        server.start()
        server.client().put_object(Bucket="box", Key="a", Body=b"value")
        yield server


def allow(action, resource, **more):
    return statement("Allow", "*", action, resource, **more)


def deny(action, resource, **more):
    return statement("Deny", "*", action, resource, **more)


def user_with(server, *policies, rules=""):
    """Returns the name and the client of a new user. A policy is a name, or a statement that becomes one."""
    user, names = f"user.{next(numbers)}@example.test", []
    for one in policies:
        names.append(one if isinstance(one, str) else f"policy{next(numbers)}")
        assert isinstance(one, str) or server.call("USERPOLICY", "SET", names[-1], policy(one)) == b"OK"
    assert (
        server.call("ACL", "SETUSER", user, "on", "s3-user", *rules.split(), *(f"s3-policy={name}" for name in names))
        == b"OK"
    )
    assert server.call("ACCESSKEY", "ADD", user, user, SECRET) == [user.encode(), SECRET.encode()]
    return user, server.client(user)


def abilities(s3, bucket="box"):
    calls = {
        "get": (s3.get_object, {"Key": "a"}),
        "put": (s3.put_object, {"Key": "new", "Body": b"x"}),
        "delete": (s3.delete_object, {"Key": "new"}),
        "list": (s3.list_objects_v2, {}),
        "create": (s3.create_bucket, {}),
        "configure": (s3.delete_bucket_lifecycle, {}),
    }
    return " ".join(name for name, (call, more) in calls.items() if error_of(call, Bucket=bucket, **more) != DENIED)


def admin(server, method, endpoint, body=b"", **signer):
    reply = send_signed(server, method, f"/minio/admin/v3/{endpoint}".replace("@", "%40"), body, **signer)
    return reply.json()["Code"] if reply.status != 200 else reply.body and reply.json()


@pytest.mark.parametrize(
    ("policies", "expected"),
    [
        ([], ""),
        (["diagnostics"], ""),
        (["readonly"], "get"),
        (["writeonly"], "put"),
        (["readonly", "writeonly"], "get put"),
        (["readwrite"], "get put delete list create configure"),
        ([allow("*", "box/*")], "get put delete list create configure"),
        ([allow("*", "box")], "list create configure"),
        ([allow("*", "other other/* bo/*")], ""),
        (["readwrite", deny("Delete* Put*", "box/new")], "get list create configure"),
        (["readwrite", deny("*", "*", Condition={"Bool": {"aws:SecureTransport": False}})], ""),
        ([allow("GetObject", "*", Condition={"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}})], "get"),
        (["readwrite", "missing"], ""),
    ],
)
def test_what_policies_allow(server, policies, expected):
    assert abilities(user_with(server, *policies)[1]) == expected


def test_a_deny_of_the_user_or_the_bucket_overrides_everything_else(server):
    assert abilities(user_with(server, deny("*", "box/*"), rules="~* +@all")[1]) == ""
    user, s3 = user_with(server, "readwrite")
    s3.create_bucket(Bucket="guarded")
    configure(server, "guarded", "POLICY", policy(statement("Deny", user, "PutObject", "guarded/*")))
    assert abilities(s3, "guarded") == "get delete list create configure"
    assert (
        error_of(user_with(server, "readwrite")[1].put_bucket_policy, Bucket="guarded", Policy=policy(deny("*", "*")))
        is None
    )
    assert (
        error_of(user_with(server, allow("DeleteBucketPolicy", "*"))[1].delete_bucket_policy, Bucket="guarded")
        == DENIED
    )
    assert error_of(user_with(server, "readwrite")[1].delete_bucket_policy, Bucket="guarded") is None


def test_policies_open_no_other_protocol_and_no_queue(server):
    user, s3 = user_with(server, "consoleAdmin")
    assert str(server.call("AUTH", user, SECRET)).startswith("WRONGPASS")
    events = {"QueueConfigurations": [notification("jobs", "s3:ObjectCreated:*")]}
    assert error_of(s3.put_bucket_notification_configuration, Bucket="box", NotificationConfiguration=events) == DENIED
    server.call("ACL", "SETUSER", user, ">password")
    with server.connect(user, "password") as client:
        assert str(client.call("BLOB", "GET", "box", "a")).startswith("NOPERM")


def test_a_user_sees_the_buckets_that_it_may_list(server):
    def names(*policies):
        s3 = user_with(server, *policies)[1]
        return error_of(s3.list_buckets) or {one["Name"] for one in s3.list_buckets()["Buckets"]} & {"box", "other"}

    assert [names("readonly"), names(allow("ListAllMyBuckets", "*"))] == [{"box", "other"}] * 2
    assert [names(allow("ListBucket", "box")), names("writeonly"), names()] == [{"box"}, DENIED, DENIED]


def test_a_policy_can_give_each_user_its_own_folder(server):
    listing = allow("ListBucket", "box", Condition={"StringLike": {"s3:prefix": "${aws:username}/*"}})
    user, s3 = user_with(server, listing, allow("PutObject", "box/${aws:username}/*"))
    assert [error_of(s3.put_object, Bucket="box", Key=f"{name}/a") for name in (user, "ann")] == [None, DENIED]
    assert [error_of(s3.list_objects_v2, Bucket="box", Prefix=f"{name}/") for name in (user, "")] == [None, DENIED]
    assert error_of(s3.copy_object, Bucket="box", Key=f"{user}/b", CopySource="box/a") == DENIED
    assert error_of(s3.put_object, Bucket="box", Key=f"{user}/c", ACL="public-read") == DENIED


def test_versions_locks_and_the_configuration_of_a_bucket(server):
    s3, target = user_with(server, "readwrite")[1], {"Bucket": "vault", "Key": "a"}
    creator = user_with(server, allow("CreateBucket", "*"))[1]
    for options in ({"ObjectLockEnabledForBucket": True}, {"ACL": "public-read-write"}):
        assert error_of(creator.create_bucket, Bucket="vault", **options) == DENIED
    s3.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
    s3.put_bucket_versioning(Bucket="vault", VersioningConfiguration=ENABLED)
    s3.put_bucket_policy(Bucket="vault", Policy=policy(allow("GetObject", "vault/public/*")))
    rule = {"Status": "Enabled", "Filter": {}, "NoncurrentVersionExpiration": {"NoncurrentDays": 9}}
    s3.put_bucket_lifecycle_configuration(Bucket="vault", LifecycleConfiguration={"Rules": [rule]})
    locks = [
        {"ObjectLockMode": mode, "ObjectLockRetainUntilDate": "2099-01-01"} for mode in ("GOVERNANCE", "COMPLIANCE")
    ]
    governed, complying = (s3.put_object(**target, **lock)["VersionId"] for lock in locks)
    assert error_of(user_with(server, "readonly")[1].get_object, **target, VersionId=governed) is None
    target["BypassGovernanceRetention"] = True
    for policies in ([allow("DeleteObject", "*")], ["readwrite", deny("DeleteObjectVersion", "*")]):
        assert error_of(user_with(server, *policies)[1].delete_object, **target, VersionId=governed) == DENIED
    assert [error_of(s3.delete_object, **target, VersionId=one) for one in (complying, governed)] == [DENIED, None]


def test_an_invalid_policy_changes_nothing(server):
    good = allow("GetObject RestoreObject", "box/*")
    assert admin(server, "PUT", "add-canned-policy?name=kept", policy(good).encode()) == b""
    bad = [{"Action": "s3:GetObjects"}, {"Resource": "box"}, {"Condition": {"StringLike": {"jwt:sub": "*"}}}]
    for text in ["{", "{}", policy(*[good] * 200), *(policy(good | change) for change in bad)]:
        assert admin(server, "PUT", "add-canned-policy?name=kept", text.encode()) == "MalformedPolicy", text[:200]
    assert admin(server, "PUT", "add-canned-policy?name=a%20b", policy(good).encode()) == "InvalidArgument"
    assert admin(server, "PUT", "add-canned-policy?name=kept", b" " * 100_000) == "InvalidRequest"
    assert admin(server, "GET", "info-canned-policy?name=kept") == json.loads(policy(good))
    for rule in ("s3-policy=", "s3-policy=a,b", "s3-users"):
        assert isinstance(server.call("ACL", "SETUSER", "never", rule), Refused)


def test_a_changed_policy_applies_at_once_and_after_a_crash(start_server):
    server = start_server("--s3-buckets box", kind=RootKeyServer)
    server.call("USERPOLICY", "SET", "app", policy(allow("PutObject", "*")))
    user, s3 = user_with(server, "app", "readonly")
    server.call("USERPOLICY", "SET", "app", policy(allow("ListBucket", "*")))
    assert abilities(s3) == "get list"
    assert admin(server, "DELETE", "remove-canned-policy?name=app") == "InvalidArgument"
    server.kill()
    server.start()
    assert abilities(server.client(user)) == "get list"
    assert server.call("ACL", "GETUSER", user)[-2:] == [b"s3", b"s3-user s3-policy=app s3-policy=readonly"]
    assert (
        admin(server, "PUT", f"set-user-or-group-policy?policyName=writeonly&userOrGroup={user}&isGroup=false") == b""
    )
    assert admin(server, "DELETE", "remove-canned-policy?name=app") == b""
    assert (abilities(server.client(user)), server.call("USERPOLICY", "GET", "app")) == ("put", None)


def test_the_admin_api_needs_its_actions_and_leaves_other_users_alone(server):
    only = {"Effect": "Allow", "Action": "admin:ListUserPolicies"}
    everything_else = {"Effect": "Allow", "NotAction": "s3:GetObject", "Resource": "*"}
    for policies, expected in [
        (["consoleAdmin"], [True, True]),
        ([only], [True, False]),
        (["consoleAdmin", only | {"Effect": "Deny"}], [False, True]),
        (["consoleAdmin", {"Effect": "Deny", "Action": "*", "Resource": "*"}], [False, False]),
        (["readwrite", everything_else, {"Effect": "Allow", "Action": "*", "Resource": "*"}], [False, False]),
    ]:
        key = user_with(server, *policies)[0]
        replies = [
            admin(server, "GET", path, key=key) for path in ("list-canned-policies", f"user-info?accessKey={key}")
        ]
        assert [reply != DENIED for reply in replies] == expected, policies
    assert send(server, "GET", "/minio/admin/v3/list-canned-policies").status == 403
    server.call("ACL", "SETUSER", "app", "on", ">password", "s3-policy=readonly")
    for name, code in (("default", DENIED), ("app", DENIED), ("nobody", "XMinioAdminNoSuchUser")):
        assert admin(server, "DELETE", f"remove-user?accessKey={name}") == code
        assert admin(server, "PUT", f"set-user-status?accessKey={name}&status=disabled") == code
        assert admin(server, "PUT", f"set-user-or-group-policy?policyName=readwrite&userOrGroup={name}") == code
    assert admin(server, "PUT", "add-user?accessKey=new", b"x" * 32 + b"\2" + b"x" * 60) == "XMinioAdminConfigBadJSON"


@pytest.mark.long
@pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")
def test_values_spill_for_the_key_of_an_encrypted_request(start_server):
    group_bytes, root = 96 << 20, {"MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": SECRET}
    server = start_server("--partitions 4", kind=Confined, group_bytes=group_bytes, s3=True, env=root)
    with server.connect() as client:
        for number in range(2000):
            assert client.call("SET", number, os.urandom(1 << 16)) == b"OK"
    # The byte after the salt selects Argon2.
    assert admin(server, "PUT", "add-user?accessKey=new", b"x" * 32 + b"\0" + b"x" * 60) == "XMinioAdminConfigBadJSON"
    assert server.peak_bytes() < group_bytes


@pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")
def test_an_encrypted_request_is_refused_if_its_key_does_not_fit(start_server):
    group_bytes, root = 64 << 20, {"MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": SECRET}
    server = start_server("--partitions 4", kind=Confined, group_bytes=group_bytes, s3=True, env=root)
    assert admin(server, "PUT", "add-user?accessKey=new", b"x" * 32 + b"\0" + b"x" * 60) == "SlowDown"
    assert admin(server, "GET", "list-users") == "SlowDown"
    assert server.peak_bytes() < group_bytes


def test_replace_changes_only_a_key_of_the_same_user(server):
    user, _ = user_with(server, "readonly")
    assert isinstance(server.call("ACCESSKEY", "ADD", "default", user, "another-secret", "REPLACE"), Refused)
    assert isinstance(server.call("ACCESSKEY", "ADD", user, user, "short", "REPLACE"), Refused)
    assert abilities(server.client(user)) == "get"
    server.call("ACCESSKEY", "ADD", user, user, "another-secret", "REPLACE")
    assert abilities(server.client(user, "another-secret")) == "get"


@pytest.mark.long
def test_new_rows_wait_for_the_upgrade_of_a_cluster(start_cluster):
    first = start_pending_cluster(start_cluster, 2).nodes[0]
    commands = [("USERPOLICY", "SET", "app", policy()), ("ACCESSKEY", "ADD", "default", "a.b", SECRET)]
    commands += [("USERPOLICY", "SET", "home", policy(allow("GetObject", "box/${aws:userid}")))]
    commands += [("ACCESSKEY", "ADD", "default", "off", SECRET, "STATUS", "off")]
    for command in commands:
        wait_until(lambda command=command: "cluster upgrade" in str(first.try_call(*command)))
    upgrade(first)
    for command in commands:
        wait_until(lambda command=command: first.try_call(*command) in (b"OK", [command[3].encode(), SECRET.encode()]))


def test_head_bucket_needs_its_own_action_or_the_listing(server):
    clients = [user_with(server, allow(action, "box"))[1] for action in ("HeadBucket", "ListBucket", "GetBucketAcl")]
    assert [error_of(s3.head_bucket, Bucket="box") for s3 in clients] == [None, None, "403"]
    assert (error_of(clients[0].head_bucket, Bucket="other"), abilities(clients[0])) == ("403", "")


def test_a_read_shows_a_lock_only_with_the_permission_for_it(server):
    root, target = server.client(), {"Bucket": "locked", "Key": "a"}
    root.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    lock = {
        "ObjectLockMode": "GOVERNANCE",
        "ObjectLockRetainUntilDate": "2100-01-01",
        "ObjectLockLegalHoldStatus": "ON",
    }
    root.put_object(**target, **lock)
    assert server.call("ACL", "LOG", "RESET") == b"OK"
    for s3, shown in (
        (root, list(lock)),
        (user_with(server, rules="+@blob ~locked/*")[1], list(lock)),
        (user_with(server, "readonly")[1], []),
        (user_with(server, allow("GetObject GetObjectRetention", "locked/*"))[1], list(lock)[:2]),
        (user_with(server, "readwrite", deny("GetObjectRetention", "locked/*"))[1], list(lock)[2:]),
    ):
        for response in (s3.head_object(**target), s3.get_object(**target)):
            assert [name for name in lock if name in response] == shown
    assert server.call("ACL", "LOG") == []


def test_sizes_and_quotas_need_their_actions(server):
    reads = ("info", "datausageinfo", "get-bucket-quota?bucket=box")
    for name, expected in (
        ("readwrite", [False] * 3),
        ("diagnostics", [True, False, False]),
        ("consoleAdmin", [True] * 3),
    ):
        key = user_with(server, name)[0]
        assert [admin(server, "GET", path, key=key) != DENIED for path in reads] == expected
        assert (admin(server, "PUT", "set-bucket-quota?bucket=box", b"{}", key=key) != DENIED) == expected[-1]
    for body in (b"x", b'{"size": -1}', b'{"size": 1, "quotatype": "fifo"}', b'{"rate": 5}'):
        assert admin(server, "PUT", "set-bucket-quota?bucket=box", body) == "XMinioAdminInvalidArgument"
    assert admin(server, "PUT", "set-bucket-quota?bucket=absent", b'{"size": 1}') == "NoSuchBucket"
    assert server.call("QUOTA", "LIST") == []


def test_a_restart_needs_its_action_and_is_reported_as_not_done(server):
    restart = "service?action=restart&type=2"
    assert admin(server, "POST", restart, key=user_with(server, "diagnostics")[0]) == DENIED
    (node,) = admin(server, "POST", restart, key=user_with(server, "consoleAdmin")[0])["results"]
    assert node["err"].startswith("not restarted")
    assert admin(server, "POST", "service?action=stop&type=2") == "NotImplemented"


def test_any_client_learns_that_a_part_of_the_admin_api_is_missing(server):
    assert send_signed(server, "GET", "/minio/admin/v3/top/locks").status == 501


def test_the_id_of_a_user_is_its_name(server):
    user, s3 = user_with(server, allow("PutObject", "other/${aws:userid}/*"))
    assert [error_of(s3.put_object, Bucket="other", Key=f"{name}/a") for name in (user, "else")] == [None, DENIED]


def test_a_condition_tests_the_name_of_the_user(server):
    for condition, expected in [
        ({"StringLike": {"aws:username": "user.*"}}, "get"),
        ({"StringEquals": {"aws:username": "else"}}, ""),
        ({"StringNotEquals": {"aws:userid": "else"}}, "get"),
        ({"Null": {"aws:username": "true"}}, ""),
    ]:
        assert abilities(user_with(server, allow("GetObject", "box/*", Condition=condition))[1]) == expected, condition


def test_null_tests_whether_a_listing_has_a_prefix(server):
    for is_null, expected in (("true", [None, DENIED]), (False, [DENIED, None])):
        _, s3 = user_with(server, allow("ListBucket", "box", Condition={"Null": {"s3:prefix": is_null}}))
        assert [error_of(s3.list_objects_v2, Bucket="box", **more) for more in ({}, {"Prefix": "a"})] == expected


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ({"StringLike": {"aws:Referer": "https://shop.test/*"}}, [200, 403, 403]),
        ({"StringNotLike": {"aws:Referer": "https://shop.test/*"}}, [403, 200, 200]),
        ({"StringEqualsIfExists": {"aws:Referer": "https://shop.test/a"}}, [200, 403, 200]),
        ({"Null": {"aws:Referer": "false"}}, [200, 200, 403]),
    ],
)
def test_a_policy_tests_the_referer(server, condition, expected):
    bucket, pages = f"site{next(numbers)}", [{"Referer": "https://shop.test/a"}, {"Referer": "https://else.test/"}, {}]
    server.client().create_bucket(Bucket=bucket)
    server.call("BLOB", "PUT", bucket, "a", "value")
    rule = allow("GetObject", f"{bucket}/*", Condition=condition)
    key = user_with(server, rule)[0]
    assert [send_signed(server, "GET", f"/{bucket}/a", headers=page, key=key).status for page in pages] == expected
    server.client().put_bucket_policy(Bucket=bucket, Policy=policy(rule))
    assert [send(server, "GET", f"/{bucket}/a", headers=page).status for page in pages] == expected


def key_with(server, user, *statements, options=()):
    """Returns the ID of a new access key whose policy has these statements."""
    key = f"key{next(numbers)}"
    options = (*options, "POLICY", policy(*statements)) if statements else options
    assert server.call("ACCESSKEY", "ADD", user, key, SECRET, *options) == [key.encode(), SECRET.encode()]
    return key


def test_the_policy_of_a_key_only_narrows_its_user(server):
    by_policy, by_rules = user_with(server, "readonly", "writeonly")[0], user_with(server, rules="+@blob ~box/*")[0]
    for user, statements, expected in [
        (by_policy, [], "get put"),
        (by_policy, [allow("*", "*")], "get put"),
        (by_policy, [allow("GetObject ListBucket", "box/*")], "get"),
        (by_policy, [allow("*", "*"), deny("GetObject", "box/a")], "put"),
        (by_policy, [allow("*", "other/*")], ""),
        (by_rules, [allow("GetObject ListBucket", "box/*")], "get list"),
        ("root key", [allow("GetObject ListBucket", "box/*")], "get list"),
        ("root key", [], "get put delete list create configure"),
    ]:
        assert abilities(server.client(key_with(server, user, *statements))) == expected, (user, statements)
    s3 = server.client(key_with(server, "root key", allow("GetObject PutObject ListBucket", "box/*")))
    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["box"]
    server.client().put_object(Bucket="other", Key="hidden")
    assert [
        error_of(s3.copy_object, Bucket="box", Key="copy", CopySource=name) for name in ("box/a", "other/hidden")
    ] == [None, DENIED]


def test_a_key_keeps_its_options_with_a_new_secret_and_after_a_crash(start_server):
    server = start_server("--s3-buckets box", kind=RootKeyServer)
    user = user_with(server, "readwrite")[0]
    key = key_with(server, user, allow("ListBucket", "box"), options=("NAME", "lister"))
    server.call("ACCESSKEY", "ADD", user, key, "another-secret", "REPLACE")
    server.kill()
    server.start()
    s3 = server.client(key, "another-secret")
    assert abilities(s3) == "list"
    assert server.call("ACCESSKEY", "GET", key)[2:5] == [b"name", b"lister", b"policy"]
    refused = "InvalidAccessKeyId"
    for option, expected in (
        ("STATUS off", refused),
        ("STATUS on", None),
        ("EXPIRES 1", refused),
        (f"EXPIRES {1 << 50}", None),
    ):
        server.call("ACCESSKEY", "ADD", user, key, "", "UPDATE", *option.split())
        assert error_of(s3.list_objects_v2, Bucket="box") == expected, option
    for wrong in (
        ["STATUS", "no"],
        ["EXPIRES", "soon"],
        ["POLICY", "{"],
        ["NAME", "a" * 257],
        ["COLOR", "red"],
        ["NAME"],
    ):
        assert isinstance(server.call("ACCESSKEY", "ADD", user, key, "", "UPDATE", *wrong), Refused), wrong
    for owner, name in ((user, "absent"), ("default", key)):
        assert "no access key" in str(server.call("ACCESSKEY", "ADD", owner, name, SECRET, "UPDATE"))


def test_a_user_manages_only_its_own_keys_and_not_with_a_limited_key(server):
    user, manager = user_with(server, "readwrite")[0], user_with(server, "consoleAdmin")[0]
    forbidden = user_with(server, {"Effect": "Deny", "Action": "admin:RemoveServiceAccount"})[0]
    for signer, owner, expected in [
        (user, user, 204),
        (key_with(server, user), user, 204),
        (manager, user, 204),
        (KEY, "root key", 204),
        (user, manager, 403),
        (forbidden, forbidden, 403),
        (key_with(server, user, allow("*", "*")), user, 403),
        (key_with(server, user, options=("EXPIRES", 1 << 50)), user, 403),
        (key_with(server, manager, allow("*", "*")), user, 403),
        (key_with(server, "root key", allow("*", "*")), "root key", 403),
        (manager, "root key", 403),
        (KEY, "default", 403),
    ]:
        key = key_with(server, owner)
        reply = send_signed(server, "DELETE", f"/minio/admin/v3/delete-service-account?accessKey={key}", key=signer)
        assert (reply.status, server.call("ACCESSKEY", "GET", key) is None) == (expected, expected == 204), (
            signer,
            owner,
        )
    assert admin(server, "POST", f"update-service-account?accessKey={key_with(server, user)}", key=user) == DENIED
    assert admin(server, "DELETE", f"delete-service-account?accessKey={user}") == "XMinioInvalidIAMCredentials"
    server.call("ACL", "SETUSER", "issuer", "on", ">password", "+accesskey")
    with server.connect() as client:
        client.call("AUTH", "issuer", "password")
        assert "no such user" in str(client.call("ACCESSKEY", "ADD", "root key"))


def test_a_limited_key_cannot_lift_its_limits(server):
    manager, everything = user_with(server, "consoleAdmin")[0], {"Effect": "Allow", "Action": "admin:*"}
    expires = ("EXPIRES", 1 << 50)
    for owner in ("root key", manager):
        for key in (key_with(server, owner, everything), key_with(server, owner, options=expires)):
            for method, path in [
                ("PUT", "add-service-account"),
                ("POST", f"update-service-account?accessKey={key}"),
                ("PUT", "add-user?accessKey=heir"),
                ("PUT", f"set-user-or-group-policy?policyName=readwrite&userOrGroup={manager}&isGroup=false"),
            ]:
                assert admin(server, method, path, key=key) == DENIED, (owner, path)
            assert "servers" in admin(server, "GET", "info", key=key)


def test_the_policies_of_a_group_apply_to_its_members(start_server):
    server = start_server("--s3-buckets box", kind=RootKeyServer)
    user = user_with(server, "writeonly")[0]

    def change(members, removes=False, group="team", **signer):
        body = json.dumps({"group": group, "members": members, "isRemove": removes}).encode()
        return admin(server, "PUT", "update-group-members", body, **signer)

    adder = user_with(server, {"Effect": "Allow", "Action": "admin:AddUserToGroup"})[0]
    assert [change([user], key=user), change(["default"]), change([user], key=adder)] == [DENIED, DENIED, b""]
    assert [change([user], True, key=adder), change(None, True)] == [DENIED, "XMinioAdminGroupNotEmpty"]
    assert {change([user], group="a b"), change(user), change([1])} == {"XMinioAdminInvalidArgument"}
    server.call("USERPOLICY", "SET", "frozen", policy(deny("PutObject", "*")))
    assert (
        admin(server, "PUT", "set-user-or-group-policy?policyName=readonly%2Cfrozen&userOrGroup=team&isGroup=true")
        == b""
    )
    server.kill()
    server.start()
    assert abilities(server.client(user)) == "get"
    assert admin(server, "GET", "group?group=team") == {
        "name": "team",
        "status": "enabled",
        "members": [user],
        "policy": "frozen,readonly",
    }
    assert admin(server, "PUT", "set-group-status?group=team&status=disabled") == b""
    assert abilities(server.client(user)) == "put"
    server.call("ACL", "DELUSER", "s3-group:team")
    assert abilities(server.client(user)) == ""
