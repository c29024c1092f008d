"""The test suites of AMQP client libraries, against Debian's `rabbitmq-server` and against Larder, compared test by test.

For each suite, prints how many tests pass on each server, and names each that passes on RabbitMQ and fails on Larder. Exit
status 1 if one of them is not in KNOWN.

The suites of py-amqp, amqplib, aio-pika and lapin are in the packages that their authors published. The packages of pika and
php-amqplib have no tests, so these two need a checkout:

    git clone https://github.com/pika/pika && python -m tests.differential.compare_rabbitmq --pika pika pika

Without arguments, the first three run, which takes some minutes. lapin's has to be compiled first.

Everything runs in a network of its own, in which the server has the port that the suites expect. Logs are kept under
target/amqp-suites.

What this deliberately is not: a test of what those suites leave out (`tests/amqp`). Left out are tests that speak
to no server, and those that need TLS, `rabbitmqctl` or the internet.
"""

import argparse
import fcntl
import json
import os
import pathlib
import re
import shutil
import socket
import struct
import subprocess
import sys
import time
import xml.etree.ElementTree
from collections.abc import Callable
from typing import NamedTuple

from tests.harness import ROOT, Server, python_with
from tests.harness.modules import argument_parser
from tests.harness.network import UNSHARE_COMMANDS
from tests.harness.rabbitmq import RabbitMq
from tests.harness.server import LOG_LINES_SHOWN

HOME = ROOT / "target" / "amqp-suites"
INSIDE = "LARDER_TEST_SUITES"
# SIOCSIFFLAGS and IFF_UP of Linux.
SET_INTERFACE_FLAGS, INTERFACE_UP = 0x8914, 1
# Where the suites expect a server.
PORT = 5672
TEST_S_MAX, SUITE_S_MAX = 30, 1200
# Tests that fail on Larder only, by the end of their names; docs/test-suites.md says why.
KNOWN = (
    "test_leak_unclosed_channel[connect]",
    "test_wrong_credentials[connect]",
)

LAPIN_VERSION = "4.12.3"
PYTHON_PACKAGES = (
    "aio-pika==10.2.1",
    "amqp==5.4.2",
    "aiomisc-pytest==2.0.0",
    "gevent==26.9.0",
    "pytest==9.2.0",
    "pytest-timeout==2.4.0",
    "shortuuid==1.0.13",
    "timeout-decorator==0.5.0",
    "tornado==6.6.2",
    "twisted==26.10.0",
)
# The files of each suite that speak to a server.
AMQPLIB = ("callback_api", "channel_api", "connect")
# A test of amqplib looks for its message once, goes on, and takes it away from the second look, which then never ends. Another
# connection to Larder is open so soon that this happens on a busy machine.
LOOKS_ON = ("} else schedule(check);", "} else return new Promise((look) => schedule(look)).then(check);")
PIKA = ("async_adapter_tests", "blocking_adapter_test", "thread_safe_bounded_queue_test", "thread_safe_connection_test")
AIO_PIKA = (
    "test_amqp",
    "test_amqp_robust_proxy",
    "test_consumer_cancel_recovery",
    "test_consumer_publish_errors",
    "test_json_rpc",
    "test_master",
    "test_memory_leak",
    "test_nowait",
    "test_robust_recovery",
    "test_rpc",
    "test_types",
)
# Without those that say the same of a second client class, those that only its own proxy makes long, and `rabbitmqctl`.
AIO_PIKA_CHOSEN = "not connect_robust and not stairway and not stop_app and not kill and not broker_restart"
# aio-pika starts its server as a container. This gives it the one that runs.
CONTAINER = f"""
from tests import docker_client as docker
docker.DockerClient.run = lambda *_, **__: docker.ContainerInfo("server", {{"5672/tcp": {PORT}, "5671/tcp": 1}}, "127.0.0.1")
docker.DockerClient.kill = docker.DockerClient.remove = lambda *_: None
"""

# Loads what Composer would install; the library that php-amqplib needs is Debian's.
AUTOLOAD = """<?php
spl_autoload_register(function ($class) {
    foreach ([getcwd(), '/usr/share/php'] as $folder) {
        $file = $folder . '/' . strtr($class, ['PhpAmqpLib\\\\Tests' => 'tests', '\\\\' => '/']) . '.php';
        if (file_exists($file)) require_once $file;
    }
});
require 'tests/config.php';
require 'tests/php_compat_71.php';
"""


def unpacked(package: str) -> pathlib.Path:
    """The source of a Python package, as its author published it."""
    name = package.partition("=")[0]
    folder = HOME / package.replace("-", "_").replace("==", "-")
    if not folder.exists():
        pip = [python_with(*PYTHON_PACKAGES), "-m", "pip", "download", "--quiet", "--no-deps", "--no-binary", name]
        subprocess.run([*pip, "--dest", HOME, package], check=True)
        shutil.unpack_archive(f"{folder}.tar.gz", HOME, filter="data")
    return folder


def outcomes(report: pathlib.Path) -> dict[str, str]:
    """What a test runner wrote down in JUnit's format: `passed`, `skipped` or why it failed, by test."""
    found = {}

    def read(element: xml.etree.ElementTree.Element, within: str):
        for child in element:
            name, program = child.get("name", ""), child.get("classname", "")
            if child.tag == "testsuite":
                read(child, f"{within}{name}: ")
            elif child.tag == "testcase":
                # Node.js has no classes, and all others repeat them here.
                test = f"{within}{name}" if program == "test" else f"{program}.{name}"
                wrong = [
                    part.get("message") or part.text or "failed" for part in child if part.tag in ("failure", "error")
                ]
                found[test] = wrong[0] if wrong else "passed" if child.find("skipped") is None else "skipped"

    read(xml.etree.ElementTree.parse(report).getroot(), "")
    return found


def outcomes_of_cargo(log: str) -> dict[str, str]:
    """The same, from what `cargo test` prints."""
    found, program = {}, ""
    for running, test, outcome in re.findall(r"^ *Running (\S+)|^test (\S+) \.\.\. (\w+)$", log, re.MULTILINE):
        program = running or program
        if test:
            found[f"{program}: {test}"] = {"ok": "passed", "ignored": "skipped"}.get(outcome, outcome)
    return found


class Run(NamedTuple):
    """How a suite is run: words, where, and what its environment has besides."""

    words: list[str | pathlib.Path]
    folder: pathlib.Path
    environment: dict[str, str]


def pytest(folder: pathlib.Path, report: pathlib.Path, *more: str) -> Run:
    """A suite in Python. The library is taken from `folder`, too."""
    words = [python_with(*PYTHON_PACKAGES), "-m", "pytest", "--quiet", "--tb=short", "-p", "no:cacheprovider"]
    words += [f"--timeout={TEST_S_MAX}", f"--junit-xml={report}", *more]
    return Run(words, folder, {"PYTHONDONTWRITEBYTECODE": "1"})


def py_amqp(report: pathlib.Path, _chosen: argparse.Namespace) -> Run:
    """What Celery uses."""
    return pytest(unpacked("amqp==5.4.2"), report, "t/integration/test_rmq.py", "-k", "not tls")


def aio_pika(report: pathlib.Path, _chosen: argparse.Namespace) -> Run:
    """Its server would be a container; it gets the one that runs."""
    folder = unpacked("aio-pika==10.2.1")
    (HOME / "container.py").write_text(CONTAINER)
    files = [str(path.relative_to(folder)) for path in sorted(folder.glob("tests/test_*.py")) if path.stem in AIO_PIKA]
    run = pytest(folder, report, *files, "-p", "container", "-k", AIO_PIKA_CHOSEN)
    return run._replace(
        environment=run.environment | {"PYTHONPATH": str(HOME), "DOCKER_HOST": f"tcp://127.0.0.1:{PORT}"}
    )


def pika(report: pathlib.Path, chosen: argparse.Namespace) -> Run:
    """Every kind of connection it has."""
    return pytest(chosen.pika, report, *(f"tests/acceptance/{name}.py" for name in PIKA))


def amqplib(report: pathlib.Path, _chosen: argparse.Namespace) -> Run:
    """For Node.js."""
    folder = HOME / "node_modules" / "amqplib"
    if not folder.exists():
        npm = ["npm", "install", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix", HOME, "amqplib@2.0.0"]
        subprocess.run(npm, check=True)
    test = folder / "test" / "channel_api.test.js"
    test.write_text(test.read_text().replace(*LOOKS_ON))
    words = ["node", "--test", "--test-reporter=junit", f"--test-reporter-destination={report}"]
    words.append(f"--test-timeout={TEST_S_MAX * 1000}")
    return Run([*words, *(f"test/{name}.test.js" for name in AMQPLIB)], folder, {})


def lapin(report: pathlib.Path, _chosen: argparse.Namespace) -> Run:
    """For Rust. Compiled without TLS, which takes some minutes."""
    folder = HOME / f"lapin-{LAPIN_VERSION}"
    build = ["cargo", "test", "--tests", "--no-default-features", "--features", "default-runtime,smol"]
    quick = {"CARGO_PROFILE_DEV_DEBUG": "0", "CARGO_PROFILE_TEST_DEBUG": "0"}
    if not folder.exists():
        # Cargo unpacks the sources of what a package depends on.
        asking = HOME / "lapin"
        (asking / "src").mkdir(parents=True, exist_ok=True)
        (asking / "src" / "lib.rs").touch()
        manifest = f'[package]\nname = "asking"\n[dependencies]\nlapin = "={LAPIN_VERSION}"\n[workspace]\n'
        (asking / "Cargo.toml").write_text(manifest)
        metadata = subprocess.run(
            ["cargo", "metadata", "--format-version", "1"], cwd=asking, check=True, capture_output=True
        )
        sources = {package["name"]: package["manifest_path"] for package in json.loads(metadata.stdout)["packages"]}
        shutil.copytree(pathlib.Path(sources["lapin"]).parent, folder)
        (folder / "Cargo.lock").unlink()
        with open(folder / "Cargo.toml", "a") as file:
            file.write("\n[workspace]\n")
    if INSIDE not in os.environ:
        subprocess.run([*build, "--no-run"], cwd=folder, env=os.environ | quick, check=True)
    return Run([*build, "--offline", "--no-fail-fast"], folder, quick)


def php_amqplib(report: pathlib.Path, chosen: argparse.Namespace) -> Run:
    """For PHP. Needs Debian's phpunit, php-mbstring and php-phpseclib3."""
    autoload = HOME / "autoload.php"
    autoload.write_text(AUTOLOAD)
    words = ["phpunit", "--no-configuration", "--bootstrap", autoload, "--log-junit", report]
    words += ["--exclude-group", "management,proxy", "--filter", "^(?!.*SSLConnection)", "tests/Functional"]
    return Run(words, chosen.php_amqplib, {})


SUITES: dict[str, Callable[[pathlib.Path, argparse.Namespace], Run]] = {
    "py-amqp": py_amqp,
    "amqplib": amqplib,
    "aio-pika": aio_pika,
    "lapin": lapin,
    "pika": pika,
    "php-amqplib": php_amqplib,
}


def results(server: str, suite: str, chosen: argparse.Namespace) -> dict[str, str]:
    """Runs a suite against the server that listens, and reads its report."""
    report = HOME / f"{suite}-{server}.xml"
    report.unlink(missing_ok=True)
    run, log = SUITES[suite](report, chosen), report.with_suffix(".log")
    begun = time.monotonic()
    with open(log, "wb") as output:
        quiet = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
        ended = subprocess.run(
            run.words, cwd=run.folder, env=os.environ | run.environment, timeout=SUITE_S_MAX, check=False, **quiet
        )
    text = log.read_text(errors="replace")
    found = outcomes(report) if report.exists() else outcomes_of_cargo(text)
    if not found:
        last = "\n".join(text.splitlines()[-LOG_LINES_SHOWN:])
        raise SystemExit(f"{suite} on {server} ended with status {ended.returncode} and left no report:\n{last}")
    passed = list(found.values()).count("passed")
    print(f"{suite} on {server}: {passed} of {len(found)} pass ({time.monotonic() - begun:.0f} s)", flush=True)
    return found


def enter_network():
    """Runs this program anew in a network of its own, that has nothing but the server and the suites."""
    if INSIDE in os.environ:
        with socket.socket() as device:
            fcntl.ioctl(device, SET_INTERFACE_FLAGS, struct.pack("16sH22x", b"lo", INTERFACE_UP))
        return
    for enter in UNSHARE_COMMANDS:
        if subprocess.run([*enter, "true"], capture_output=True, check=False).returncode == 0:
            os.execvpe(enter[0], [*enter, sys.executable, *sys.orig_argv[1:]], os.environ | {INSIDE: "1"})
    raise SystemExit("no network of its own can be made: run this as root")


def main() -> int:
    """Runs the suites, first on RabbitMQ."""
    options = argument_parser(__doc__)
    options.add_argument("--pika", type=pathlib.Path, help="a checkout of pika")
    options.add_argument("--php-amqplib", type=pathlib.Path, help="a checkout of php-amqplib")
    options.add_argument("suites", nargs="*", help=f"of {', '.join(SUITES)}")
    chosen = options.parse_args()
    suites = chosen.suites or ["py-amqp", "amqplib", "aio-pika"]
    for suite in suites:
        if suite not in SUITES:
            options.error(f"there is no suite {suite}")
        if vars(chosen).get(suite.replace("-", "_"), "") is None:
            options.error(f"{suite} needs a checkout: --{suite} FOLDER")
    if INSIDE not in os.environ:
        HOME.mkdir(parents=True, exist_ok=True)
        for suite in suites:
            SUITES[suite](HOME / "none", chosen)
    enter_network()
    rabbitmq = RabbitMq(PORT)
    try:
        theirs = {suite: results("RabbitMQ", suite, chosen) for suite in suites}
    finally:
        rabbitmq.stop()
    with Server("--amqp-port", PORT) as larder:
        larder.start()
        ours = {suite: results("Larder", suite, chosen) for suite in suites}
    different = False
    for suite in suites:
        for test, outcome in theirs[suite].items():
            found = ours[suite].get(test, "not run")
            if outcome == "passed" != found:
                is_known = test.endswith(KNOWN)
                different |= not is_known
                print(f"{'known' if is_known else 'NEW'}: {suite}: {test}\n    {found}")
    return int(different)


if __name__ == "__main__":
    sys.exit(main())
