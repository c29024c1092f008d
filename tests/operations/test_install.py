"""Installation from the archive, the Debian package, the wheel and the npm package, and with `cargo install`."""

import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import socket
import subprocess
import tempfile

import pytest

from tests.harness import LARDER, ROOT, Connection, free_port, wait_until
from tests.harness.examples import write_files
from tests.harness.nodejs import NODE, node_program
from tests.harness.outsider import Outsider, outsider
from tests.harness.programs import run_program

# These tests may have to compile.
pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
DIST = TARGET / "dist"
NOBODY = 65534
ADDRESS_UNAVAILABLE = 7
READY_S_MAX = 60
RECIPE = "docs/recipes/application-tests.md"
# Runs a script in an overlay of this system whose changes stay in memory.
SCRATCH = """
set -e
mount -t tmpfs none {home}
mkdir {home}/new {home}/work {home}/root
mount -t overlay none -o lowerdir=/,upperdir={home}/new,workdir={home}/work {home}/root
mount -t proc none {home}/root/proc
mount --bind /dev {home}/root/dev
cp {package} {home}/root/larder.deb
exec chroot {home}/root sh -ec '{script}'
"""
INSTALL = """
! command -v larder
dpkg --install /larder.deb
dpkg --status larder | grep ^Depends:.*ca-certificates
test "$(stat --format %U /var/lib/larder /etc/larder/larder.toml | sort -u)" = larder
systemd-analyze verify /usr/lib/systemd/system/larder.service
man --warnings --local-file /usr/share/man/man1/larder.1.gz > /dev/null
bash -ec ". /usr/share/bash-completion/completions/larder; complete -p larder"
cd /var/lib/larder
runuser --user larder -- larder --config /etc/larder/larder.toml --port {port} --http-port 0 --admin-port 0 &
until redis-cli -p {port} PING | grep PONG; do sleep 0.1; done
redis-cli -p {port} SET kept yes
redis-cli -p {port} SHUTDOWN
wait $!
dpkg --purge larder
! command -v larder
test -d /var/lib/larder/journal
"""
# A project's tests. Each fails if it finds anything of an earlier one.
PYTHON_TESTS = """
import os
import boto3, pika, pytest, redis

@pytest.mark.parametrize("kind", ["direct", "fanout", "topic", "headers"])
def test_it_is_empty(larder, kind):
    assert redis.Redis.from_url(os.environ["REDIS_URL"]).incr("count") == 1
    with pika.BlockingConnection(pika.URLParameters(larder.amqp_url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("events", kind)
        assert channel.queue_declare("work").method.message_count == 0
        channel.basic_publish("", "work", b"job")
    s3 = boto3.client("s3")
    assert s3.meta.endpoint_url == larder.s3_url and s3.list_objects_v2(Bucket="invoices")["KeyCount"] == 0
    s3.put_object(Bucket="invoices", Key="a", Body=bytes(100_000))
"""
HANGING_TEST = "import time\ndef test_it_hangs(larder):\n    open('started', 'w').close()\n    time.sleep(600)\n"
HANGING_SCRIPT = "require('larder-server').start().then(() => setInterval(() => fs.writeFileSync('started', ''), 10))"


@pytest.fixture(scope="module")
def dist() -> pathlib.Path:
    """The directory into which `cargo xtask dist` has packaged the program under test."""
    # The format stays the same. The default level takes ten times as long.
    env = os.environ | {"DPKG_DEB_COMPRESSOR_LEVEL": "0"}
    run_program("cargo", "xtask", "dist", LARDER.resolve(), cwd=ROOT, env=env)
    return DIST


def test_dist_writes_packages_and_checksums(dist: pathlib.Path):
    run_program("sha256sum", "--check", "SHA256SUMS", cwd=dist)
    packages = {str(path.relative_to(dist)) for path in dist.rglob("larder*")}
    assert len(packages) == 6 and packages == set((dist / "SHA256SUMS").read_text().split()[1::2])


def test_every_package_has_the_licences_of_the_libraries(dist: pathlib.Path, tmp_path):
    for package in dist.rglob("larder*"):
        folder = tmp_path / package.name
        folder.mkdir()
        if package.suffix == ".deb":
            run_program("dpkg-deb", "--extract", package, folder)
        elif package.suffix == ".whl":
            shutil.unpack_archive(package, folder, "zip")
        else:
            run_program("tar", "-xzf", package, "-C", folder)
        (notices,) = folder.rglob("THIRD-PARTY-NOTICES")
        text = notices.read_text()
        assert all(holder in text for holder in ("Lua.org", "Tokio Contributors", "Zstandard")), package.name
        shutil.rmtree(folder)


def test_archive_runs_as_an_ordinary_user(dist: pathlib.Path):
    """It works in any directory with the bundled configuration, and supports `sd_notify`."""
    with (
        tempfile.TemporaryDirectory(prefix="larder test ") as home,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor,
    ):
        (archive,) = dist.glob("*.tar.gz")
        run_program("tar", "-xzf", archive, "-C", home)
        (folder,) = pathlib.Path(home).iterdir()
        supervisor.bind(f"{home}/notify")
        supervisor.settimeout(READY_S_MAX)
        if os.getuid() == 0:
            run_program("chown", "-R", NOBODY, home)
        port = free_port()
        command = ["bin/larder", "--config", "larder.toml", "--port", port, "--http-port", 0, "--admin-port", 0]
        process = subprocess.Popen(
            [str(arg) for arg in command],
            cwd=folder,
            env={"NOTIFY_SOCKET": f"{home}/notify"},
            user=NOBODY if os.getuid() == 0 else None,
            stderr=subprocess.DEVNULL,
        )
        try:
            assert supervisor.recv(64) == b"READY=1"
            assert Connection(port).call("SET", "key", "value") == b"OK"
            process.terminate()
            assert supervisor.recv(64) == b"STOPPING=1"
            assert process.wait(READY_S_MAX) == 0
        finally:
            process.kill()
            process.wait()
        assert (folder / "larder-data/journal").is_dir(), "the data directory is next to the configuration file"


@pytest.mark.skipif(os.getuid() != 0, reason="installing the Debian package needs root")
def test_debian_package_installs_and_purge_keeps_the_data(dist: pathlib.Path):
    (package,) = dist.glob("*.deb")
    with tempfile.TemporaryDirectory(prefix="larder-test-") as home:
        script = INSTALL.format(port=free_port())
        whole = SCRATCH.format(home=home, package=shlex.quote(str(package)), script=script)
        run_program("unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-c", whole, timeout=600)


def leftovers(user: Outsider) -> list[object]:
    return [*user.processes(), *user.temporary.glob("larder*")]


def assert_a_kill_leaves_nothing(user: Outsider, *command: object) -> None:
    """The command must create the file `started` when its server runs."""
    with user.spawn(*command) as runner:
        try:
            wait_until((user.home / "started").exists, "the server has started")
            assert len(leftovers(user)) == 3, "two processes and a directory"
        finally:
            os.killpg(runner.pid, signal.SIGKILL)
    wait_until(lambda: not leftovers(user), "the server has cleaned up")


def test_the_wheel_gives_each_worker_of_pytest_a_server(dist: pathlib.Path):
    with outsider() as user:
        wheel = shutil.copy(*dist.glob("*.whl"), user.home)
        # redis needs async-timeout with the Python of Debian 12, which may be older than that of the tests.
        libraries = user.copy_distributions("pip", "pytest-xdist", "redis", "async-timeout", "pika", "boto3")
        user.options["env"]["PYTHONPATH"] = str(libraries)
        user.run(user.python(), "-m", "venv", "--without-pip", "venv")
        user.run("venv/bin/python", "-m", "pip", "install", "--no-index", "--disable-pip-version-check", wheel)
        assert user.run("venv/bin/larder", "version").startswith("larder ")
        write_files(RECIPE, user.home)
        (user.home / "test_isolation.py").write_text(PYTHON_TESTS)
        (user.home / "hanging.py").write_text(HANGING_TEST)
        tests = ("test_shop.py", "test_isolation.py")
        assert "6 passed" in user.run("venv/bin/python", "-m", "pytest", "--numprocesses", 2, *tests)
        assert leftovers(user) == []
        assert_a_kill_leaves_nothing(user, "venv/bin/python", "-m", "pytest", "hanging.py")


def copy_node_packages(target: pathlib.Path, *names: str) -> None:
    """Copies packages of tests/node with their dependencies."""
    for name in names:
        source = NODE / "node_modules" / name
        if source.exists() and not (target / name).exists():
            shutil.copytree(source, target / name, ignore=shutil.ignore_patterns("*.map", "*.d.ts"))
            copy_node_packages(target, *json.loads((source / "package.json").read_text()).get("dependencies", ()))


def test_the_npm_package_gives_each_test_file_a_server(dist: pathlib.Path):
    node, tests = node_program("packaged.test.js")
    with outsider() as user:
        package = shutil.copy(*dist.glob("*.tgz"), user.home)
        user.run("npm", "install", "--prefix", ".", "--offline", "--no-audit", "--no-fund", package)
        assert user.run("node_modules/.bin/larder", "version").startswith("larder ")
        copy_node_packages(user.home / "node_modules", "redis", "amqplib", "aws4fetch")
        shutil.copy(tests, user.home / "packaged.test.mjs")
        write_files(RECIPE, user.home)
        assert "# pass 4" in user.run(node, "--test", "--test-reporter=tap", "--test-concurrency=2")
        assert leftovers(user) == []
        # A server that nobody stops does not keep its process alive.
        user.run(node, "--eval", "require('larder-server').start()")
        wait_until(lambda: not leftovers(user), "the server has cleaned up")
        assert_a_kill_leaves_nothing(user, node, "--eval", HANGING_SCRIPT)


def test_the_npm_module_for_a_registry_finds_the_package_of_its_binary(dist: pathlib.Path):
    node, _ = node_program("packaged.test.js")
    with outsider() as user:
        module, binary = sorted(shutil.copy(path, user.home) for path in dist.glob("npm/*.tgz"))
        install = ("npm", "install", "--prefix", ".", "--offline", "--no-audit", "--no-fund")
        user.run(*install, module)
        script = "try { require('larder-server') } catch (error) { console.log(error.message) }"
        assert re.search(r"larder-server-linux-\w+ is missing", user.run(node, "--eval", script))
        user.run(*install, binary)
        assert user.run("node_modules/.bin/larder", "version").startswith("larder ")
        user.run(node, "--eval", "require('larder-server').start().then((server) => server.stop())")
        assert leftovers(user) == []


@pytest.mark.skipif(not shutil.which("actionlint"), reason="actionlint is not installed")
@pytest.mark.parametrize("name", sorted(path.name for path in ROOT.glob(".github/workflows/*.yml")))
def test_the_workflow_is_valid(name):
    run_program("actionlint", ROOT / ".github/workflows" / name)


def test_the_service_is_started_until_its_address_is_available():
    unit = dict(re.findall(r"(?m)^(\w+)=(.*)", (ROOT / "packaging/larder.service").read_text()))
    assert unit.get("Wants") == unit["After"] == "network-online.target"
    assert (unit["Restart"], unit.get("StartLimitIntervalSec")) == ("on-failure", "0")
    assert "RestartSec" in unit, "the default is a tenth of a second"
    assert str(ADDRESS_UNAVAILABLE) not in unit["RestartPreventExitStatus"].split()


def test_cargo_install():
    """Uses `--path`, because with `--git` cargo could reuse stale build results."""
    with tempfile.TemporaryDirectory(prefix="larder-test-") as home:
        command = ["cargo", "install", "--debug", "--locked", "--root", home, "--path", ROOT / "crates/larder"]
        command += ["--features", "regex-syntax/default"]  # As in the tests' build, so that it is reused.
        run_program(*command, env=os.environ | {"CARGO_TARGET_DIR": str(TARGET)})
        assert run_program(f"{home}/bin/larder", "version").stdout.startswith("larder ")


def test_containerfile_is_valid():
    """Uses the validator of Docker's language server. Building the image would need a registry."""
    run_program(*node_program("containerfile.js"), ROOT / "packaging/Containerfile")


def test_the_image_has_ca_certificates():
    """They verify S3 services. Debian's slim image has none."""
    image = (ROOT / "packaging/Containerfile").read_text().rpartition("\nFROM ")[2]
    assert any("apt-get install" in line and "ca-certificates" in line.split() for line in image.splitlines())
