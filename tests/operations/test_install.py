"""What people install, installed: the archive, the Debian package, and `cargo install`.

    dist         `cargo xtask dist` writes the files, here of the program that is tested
    archive      unpacked anywhere, it serves an ordinary user, and tells a supervisor when it is ready
    package      installed in a copy of this system that is thrown away; data outlives a purge
    cargo        `cargo install` of the package `larder`
    container    the Containerfile is sound; building it would need a registry of images

Checks that need root are left out for other users, and it says so. `--only NAME` tries some of them.

Prints a line per check; exit status 1 if one fails.
"""

import os
import pathlib
import shlex
import socket
import subprocess
import sys
import tempfile
from collections.abc import Sequence

from clients_tools import node_program
from resp import Connection
from support import LARDER, ROOT, attempt, demand, expect, free_port, parser, verdict

TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
DIST = TARGET / "dist"
NOBODY = 65534
READY_S_MAX = 60
# A root of its own: this system, with what is written to it kept in memory.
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


def run(*words: object, **options: object) -> subprocess.CompletedProcess:
    """Runs a program; its output is shown if it fails."""
    ran = subprocess.run([str(word) for word in words], capture_output=True, text=True, check=False, **options)
    demand(ran.returncode == 0, f"{words}: status {ran.returncode}\n{ran.stdout}{ran.stderr}")
    return ran


def the_files_are_written():
    """`cargo xtask dist`."""
    run("cargo", "xtask", "dist", LARDER.resolve(), cwd=ROOT)
    run("sha256sum", "--check", "SHA256SUMS", cwd=DIST)
    expect(len(list(DIST.iterdir())), 3)


def the_archive_serves_an_ordinary_user():
    """From any folder, with the settings that come along; and it speaks `sd_notify`."""
    with (
        tempfile.TemporaryDirectory(prefix="larder test ") as home,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor,
    ):
        (archive,) = DIST.glob("*.tar.gz")
        run("tar", "-xzf", archive, "-C", home)
        (folder,) = pathlib.Path(home).iterdir()
        supervisor.bind(f"{home}/notify")
        supervisor.settimeout(READY_S_MAX)
        if os.getuid() == 0:
            run("chown", "-R", NOBODY, home)
        port = free_port()
        words = ["bin/larder", "--config", "larder.toml", "--port", port, "--http-port", 0, "--admin-port", 0]
        process = subprocess.Popen(
            [str(word) for word in words],
            cwd=folder,
            env={"NOTIFY_SOCKET": f"{home}/notify"},
            user=NOBODY if os.getuid() == 0 else None,
            stderr=subprocess.DEVNULL,
        )
        try:
            expect(supervisor.recv(64), b"READY=1")
            expect(Connection(port).call("SET", "key", "value"), b"OK")
            process.terminate()
            expect(supervisor.recv(64), b"STOPPING=1")
            expect(process.wait(READY_S_MAX), 0)
        finally:
            process.kill()
            process.wait()
        demand((folder / "larder-data/journal").is_dir(), "data lies beside the settings")


def the_package_is_installed_and_purged():
    """With the service's user, in a root that is thrown away."""
    (package,) = DIST.glob("*.deb")
    with tempfile.TemporaryDirectory(prefix="larder-test-") as home:
        script = INSTALL.format(port=free_port())
        whole = SCRATCH.format(home=home, package=shlex.quote(str(package)), script=script)
        run("unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-c", whole, timeout=600)


def cargo_installs_it():
    """From this folder. With `--git`, cargo could take what it built here earlier for what that commit needs."""
    with tempfile.TemporaryDirectory(prefix="larder-test-") as home:
        words = ["cargo", "install", "--debug", "--locked", "--root", home, "--path", ROOT / "crates/larder"]
        run(*words, env=os.environ | {"CARGO_TARGET_DIR": str(TARGET)})
        demand(run(f"{home}/bin/larder", "version").stdout.startswith("larder "))


def the_containerfile_is_sound():
    """As the validator of Docker's language server reads it."""
    run(*node_program("containerfile.js"), ROOT / "packaging/Containerfile")


def main(arguments: Sequence[str] | None = None) -> int:
    """Tries every check."""
    options = parser(__doc__, only=True).parse_args(arguments)
    checks = [the_files_are_written, the_archive_serves_an_ordinary_user, the_containerfile_is_sound, cargo_installs_it]
    if os.getuid() == 0:
        checks.append(the_package_is_installed_and_purged)
    else:
        print("SKIPPED: installing the Debian package needs root")
    return verdict([attempt(check) for check in checks if options.only in check.__name__])


if __name__ == "__main__":
    sys.exit(main())
