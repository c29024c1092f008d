"""A certificate authority (CA) for tests, built on the `openssl` command."""

import pathlib
import shutil
import subprocess
from collections.abc import Iterable

# A configuration with which `openssl ca` signs every request.
RULES = """
[ca]
default_ca = here
[here]
dir = {home}
database = $dir/index
serial = $dir/serial
new_certs_dir = $dir
certificate = $dir/{name}.crt
private_key = $dir/{name}.key
default_md = sha256
policy = anything
unique_subject = no
copy_extensions = copy
[anything]
commonName = supplied
"""
VALID = ("20200101000000Z", "20991231000000Z")
EXPIRED = ("20200101000000Z", "20200102000000Z")


def openssl(*args: object) -> None:
    """Runs `openssl`. Its output is shown only if it fails."""
    done = subprocess.run(["openssl", *map(str, args)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"openssl {args[0]}: {done.stderr}"


class Authority:
    """A certificate authority in a directory of its own."""

    def __init__(self, home: pathlib.Path, name: str) -> None:
        self.home, self.name = home, name
        home.mkdir()
        (home / "index").touch()
        (home / "serial").write_text("1000\n")
        (home / "rules").write_text(RULES.format(home=home, name=name))
        self.certificate = home / f"{name}.crt"
        openssl(
            *("req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-days", "30"),
            *("-subj", f"/CN={name}", "-keyout", home / f"{name}.key", "-out", self.certificate),
            *("-addext", "keyUsage=critical,keyCertSign,cRLSign"),
        )

    def sign(
        self, name: str, valid: tuple[str, str] = VALID, addresses: Iterable[str] = (), hosts: Iterable[str] = ()
    ) -> tuple[pathlib.Path, pathlib.Path]:
        """Issues a client and server certificate for localhost, `addresses` and `hosts`. Returns its path and its key's."""
        names = "IP:127.0.0.1,DNS:localhost" + "".join(f",IP:{address}" for address in addresses)
        names += "".join(f",DNS:{host}" for host in hosts)
        key, request, certificate = (self.home / f"{name}.{ending}" for ending in ("key", "csr", "crt"))
        openssl(
            *("req", "-new", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-subj", f"/CN={name}"),
            *("-addext", f"subjectAltName={names}", "-keyout", key, "-out", request),
        )
        openssl(
            *("ca", "-batch", "-notext", "-config", self.home / "rules", "-in", request, "-out", certificate),
            *("-startdate", valid[0], "-enddate", valid[1]),
        )
        return certificate, key


def replace(source: pathlib.Path, target: pathlib.Path) -> None:
    """Atomically replaces `target` with a copy of `source`."""
    beside = target.with_suffix(".new")
    shutil.copyfile(source, beside)
    beside.rename(target)
