"""`mc admin user` and `mc admin policy`, compared with MinIO and in a cluster."""

import contextlib
import json
import os
import re
import shutil
import subprocess

import pytest

from tests.harness import ROOT, free_port, wait_until
from tests.harness.buckets import policy, statement
from tests.harness.programs import has_mc
from tests.harness.s3_requests import error_of
from tests.harness.s3_server import KEY, SECRET, RootKeyServer, s3_client

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not (has_mc() and shutil.which("minio")), reason="MinIO and its client mc are not installed"),
]

# `root` has the root key, and `app` the user's.
STEPS = """
mb root/box root/other; cp file root/box/a; ls app/box
admin user add root app app-secret; admin user add root app short; admin user add root $KEY app-secret; cat app/box/a
admin policy attach root readonly --user app; admin policy attach root readonly --user app; admin user info root app
cat app/box/a; ls app; ls app/box; cp file app/box/b; admin user list app
admin policy attach root writeonly --user app; admin policy detach root readonly --user app; cp file app/box/b; cat app/box/a
admin policy attach root absent --user app; admin policy attach root readonly --user nobody
admin policy create root own own.json; admin policy create root own file; admin policy attach root own --user app
admin policy detach root writeonly --user app; admin policy detach root writeonly --user app; admin policy remove root own
ls app; ls app/box; ls app/other; cp file app/other/b; cp large app/box/large; rm app/box/b; mb app/third
version enable app/box; anonymous set download app/box; ilm rule add app/box --expire-days 7; admin user list root
admin user disable root app; cat app/box/a; admin user list root; admin user enable root app; cat app/box/a
admin user add root app new-secret; cat app/box/a; admin user add root app app-secret; cat app/box/a
admin policy attach root consoleAdmin --user app; admin user add app a.b@example.test its-secret; admin user disable app app
admin policy entities root; admin policy entities root --user app; admin policy entities root --policy own
admin user list app; admin policy info root absent; admin policy list root
admin user remove root app; admin user remove root app; ls app/box; admin user add root app app-secret; ls app/box
admin policy remove root own; admin policy list root
admin info root; quota set root/other --size 1mi; quota info root/other; quota set root/absent --size 1mi; quota clear root/other
quota info root/other; cp file root/box/a; cp file root/box/a; rm --force --purge root/box/a; ls --versions root/box
"""
# `svc` has the service account.
SERVICE_ACCOUNT_STEPS = """
mb root/box root/other; cp file root/box/a; cp file root/other/a; admin user add root app app-secret
admin policy attach root readonly --user app; admin user svcacct info root svc; admin user svcacct list root app
admin user svcacct add root app --access-key svc --secret-key svc-secret --name first --description text
admin user svcacct add root app --access-key svc --secret-key svc-secret; admin user svcacct info root svc
admin user svcacct add root nobody --access-key other --secret-key svc-secret; admin user add root svc svc-secret
admin user svcacct add root app --access-key app --secret-key svc-secret; admin user svcacct add root app --access-key $KEY
admin user svcacct list root app; cat svc/box/a; cat svc/other/a; cp file svc/box/b; admin user list svc
admin user svcacct disable root svc; cat svc/box/a; admin user svcacct info root svc; admin user svcacct enable root svc; cat svc/box/a
admin user svcacct edit root svc --policy key.json; admin user svcacct info root svc; cat svc/box/a; cat svc/other/a; cp file svc/box/b
admin user disable root app; cat svc/box/a; admin user enable root app; admin user svcacct edit app svc --name mine
admin user svcacct edit root svc --secret-key new-secret; cat svc/box/a; admin user svcacct rm root svc; admin user svcacct rm root svc
admin accesskey create app --access-key svc --secret-key svc-secret --expiry-duration 24h; cat svc/box/a; admin accesskey list app
admin accesskey list root; admin accesskey list root app; admin accesskey list root --users-only; admin accesskey list root --svcacc-only
admin accesskey disable root svc; cat svc/box/a; admin accesskey enable root svc; admin accesskey edit root svc --name second
admin user svcacct add app $KEY --access-key other --secret-key svc-secret; admin accesskey remove app svc; cat svc/box/a
admin accesskey create root --access-key svc --secret-key svc-secret --policy key.json; admin user svcacct info root svc
ls svc; cp file svc/box/b; cat svc/other/a; admin user list svc; admin user svcacct rm app svc; admin user svcacct rm root svc
admin user svcacct add root app --access-key svc --secret-key svc-secret; admin user remove root app; cat svc/box/a
admin user svcacct info root svc
"""
GROUP_STEPS = """
mb root/box root/other; cp file root/box/a; admin user add root app app-secret; admin user add root two two-secret
admin group list root; admin group info root team; admin group add root team nobody; admin group add root team app
admin group add root team two; admin group list root; admin group info root team; admin user list root; cat app/box/a
admin policy attach root readonly --group team; admin policy attach root readonly --group team; admin policy attach root readonly --group no
cat app/box/a; cp file app/box/b; admin group list app; admin group add app own app; admin user info root app
admin policy create root own own.json; admin policy attach root own --group team; ls app; cp file app/box/b; admin policy remove root own
admin policy detach root readonly --group team; admin policy entities root; admin policy entities root --group team
admin policy entities root --user app; admin user svcacct add root app --access-key svc --secret-key svc-secret; cat svc/box/a
admin group disable root team; cat app/box/a; cat svc/box/a; admin group enable root team; cat app/box/a
admin group disable root no; admin group remove root team; admin group remove root team app; cat app/box/a; admin user remove root two
admin group info root team; admin group remove root team; admin group remove root team; admin group list root
admin group add root team app; admin group info root team; cat app/box/a
"""
# What differs from one run to the next, or depends on the server.
KEPT_MEMBERS = [
    "status",
    "accessKey",
    "policyName",
    "userStatus",
    "policy",
    "key",
    "userMappings",
    "policyMappings",
    "quota",
]
KEPT_MEMBERS += ["parentUser", "accountStatus", "impliedPolicy", "name", "description", "user"]
KEPT_MEMBERS += ["groups", "members", "groupStatus", "groupPolicy", "groupMappings", "memberOf"]


def environment(home, port):
    logins = {"root": f"{KEY}:{SECRET}", "larder": f"{KEY}:{SECRET}", "app": "app:app-secret", "svc": "svc:svc-secret"}
    hosts = {f"MC_HOST_{alias}": f"http://{login}@127.0.0.1:{port}" for alias, login in logins.items()}
    return {"PATH": os.environ["PATH"], "HOME": str(home), "MC_UPDATE": "off", "KEY": KEY} | hosts


def run(home, port, script):
    options = {"env": environment(home, port), "cwd": home, "capture_output": True, "text": True}
    return subprocess.run(["sh", "-ec", script], check=False, **options)


def in_order(value):
    """Sorts the lists of a JSON value. MinIO keeps the actions and resources of a policy in sets."""
    if isinstance(value, dict):
        return {name: in_order(member) for name, member in sorted(value.items())}
    return sorted(map(in_order, value), key=str) if isinstance(value, list) else value


def transcript(home, port, steps):
    home.mkdir()
    (home / "file").write_text("text\n")
    (home / "large").write_bytes(bytes(70 << 20))
    (home / "own.json").write_text(policy(statement("Allow", "*", "*", "box/*")))
    (home / "key.json").write_text(policy({"Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::box/*"]}))
    found = []
    for step in re.split(r"; |\n", steps.strip()):
        done = run(home, port, f"mc --json {step}")
        lines = [json.loads(line) for line in done.stdout.splitlines() if line.startswith("{") and not done.returncode]
        lines = [in_order(line | line.get("result", {})) for line in lines]
        found.append((step, done.returncode, sorted(str([line.get(name) for name in KEPT_MEMBERS]) for line in lines)))
    return found


@contextlib.contextmanager
def minio(home):
    port = free_port()
    variables = {"MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": SECRET, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
    command = ["minio", "server", "--quiet", "--address", f"127.0.0.1:{port}", home / "minio-data"]
    with subprocess.Popen(command, env=environment(home, port) | variables, stdout=subprocess.DEVNULL) as process:
        try:
            wait_until(lambda: run(home, port, "mc admin user list root").returncode == 0, "MinIO serves")
            yield port
        finally:
            process.kill()


@pytest.mark.parametrize(
    "steps", [STEPS, SERVICE_ACCOUNT_STEPS, GROUP_STEPS], ids=["users", "service-accounts", "groups"]
)
def test_each_step_ends_as_it_does_with_minio(start_server, tmp_path, steps):
    with minio(tmp_path) as port:
        expected = transcript(tmp_path / "expected", port, steps)
    assert {status for _, status, _ in expected} == {0, 1}
    found = transcript(tmp_path / "found", start_server(kind=RootKeyServer).s3_port, steps)
    assert [(one, other) for one, other in zip(found, expected, strict=True) if one != other] == []


def test_mc_shows_a_service_account_as_text(start_server):
    server = start_server(kind=RootKeyServer)
    script = "mc admin accesskey create root --access-key svc; mc admin user svcacct list root $KEY; mc admin accesskey info root svc"
    done = run(server.home, server.s3_port, script)
    assert re.search(rf"svc +\| no-expiry.*Parent User: {KEY}", done.stdout, re.DOTALL), done


def test_a_script_continues_after_a_restart(start_server):
    server = start_server(kind=RootKeyServer)
    done = run(server.home, server.s3_port, "mc admin service restart root --wait --json; mc mb root/box")
    assert (done.returncode, "not restarted" in done.stdout) == (0, True), done


def test_mc_shows_the_sizes(start_server):
    server = start_server("--s3-buckets box", kind=RootKeyServer)
    for name in "abc":
        server.client().put_object(Bucket="box", Key=name, Body=b"four")
    assert "12 B Used, 1 Bucket, 3 Objects" in run(server.home, server.s3_port, "mc admin info root").stdout
    assert re.search(r"size: 12 B\s+Objects count: 3\n", run(server.home, server.s3_port, "mc stat root/box").stdout)


def test_the_migration_of_the_manual_keeps_every_setting_of_a_bucket(start_server, tmp_path):
    setup = """
        echo text > file; mc mb root/plain root/versioned root/suspended; mc mb --with-lock root/locked
        mc version enable root/versioned; mc version suspend root/suspended; mc anonymous set download root/plain
        mc retention set --default governance 3d root/locked; mc cp file root/locked/a; mc legalhold set root/locked/a
        mc ilm rule add --expire-days 7 root/versioned; mc quota set root/plain --size 1gi
        mc tag set root/suspended 'cost center=a%2Bb&url=http://a/b=c'
    """
    blocks = re.findall(
        r"```sh\n\s*((?:mc alias|mc mirror|for bucket).*?)```", (ROOT / "docs/from-minio.md").read_text(), re.DOTALL
    )
    server = start_server(kind=RootKeyServer)
    with minio(tmp_path) as port:
        guide = (
            "".join(blocks)
            .replace("localhost:9000", f"127.0.0.1:{port}")
            .replace("localhost:9100", f"127.0.0.1:{server.s3_port}")
        )
        done = run(
            tmp_path,
            port,
            f"{setup}\nunset MC_HOST_larder; MINIO_ROOT_USER={KEY} MINIO_ROOT_PASSWORD={SECRET}\n{guide}",
        )
        assert done.returncode == 0, done.stderr
        assert bucket_settings(tmp_path, server.s3_port) == bucket_settings(tmp_path, port)


def bucket_settings(home, port):
    """Returns the output of each command of `mc` that shows a setting, without the server's address."""
    shows = ("version info", "retention info --default", "ilm rule export", "quota info", "tag list", "anonymous get")
    commands = [f"{show} root/{bucket}" for bucket in ("plain", "versioned", "suspended", "locked") for show in shows]
    commands += ["retention info root/locked/a", "legalhold info root/locked/a"]
    return {command: run(home, port, f"mc {command}").stdout.replace(str(port), "") for command in commands}


def test_a_list_of_users_can_have_several_fragments(start_server):
    server = start_server(kind=RootKeyServer)
    with server.connect() as client:
        client.pipeline(
            [("ACL", "SETUSER", f"user{number:099}", "s3-user", "s3-policy=readonly") for number in range(300)]
        )
    assert len(run(server.home, server.s3_port, "mc admin user list root").stdout.splitlines()) == 300


@pytest.mark.elections
def test_the_user_of_the_manual_works_on_every_node_and_after_a_failover(start_cluster, tmp_path):
    cluster = start_cluster("--s3-root-user", KEY, "--s3-root-password", SECRET, "--s3-buckets", "uploads", s3=True)
    script = "".join(re.findall(r"```sh\n(.*?)```", (ROOT / "docs/s3-users.md").read_text(), re.DOTALL))
    done = run(tmp_path, cluster.follower().s3_port, script)
    assert done.returncode == 0, done.stderr

    def write(node, bucket):
        return error_of(s3_client(node.s3_port, "shop", "its-long-secret").put_object, Bucket=bucket, Key="a")

    for node in cluster.nodes:
        assert [write(node, "uploads"), write(node, "other")] == [None, "AccessDenied"]
        assert error_of(s3_client(node.s3_port, "ann", "her-long-secret").put_object, Bucket="uploads", Key="a") is None
        reader = s3_client(node.s3_port, "thumbnails", "another-secret")
        assert [error_of(call, Bucket="uploads", Key="a") for call in (reader.get_object, reader.put_object)] == [
            None,
            "AccessDenied",
        ]
    leader = cluster.leader()
    leader.kill()
    first, second = (node for node in cluster.nodes if node is not leader)
    wait_until(lambda: write(first, "uploads") is None, "the user writes again")
    wait_until(lambda: run(tmp_path, first.s3_port, "mc admin user disable root shop").returncode == 0)
    assert write(second, "uploads") == "InvalidAccessKeyId"
