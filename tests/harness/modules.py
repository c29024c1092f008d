"""Support for the programs that run as `python -m tests.crash.kill_rounds`, and for the tests that run them."""

import argparse
import signal
import subprocess
import sys

from tests.harness.paths import ROOT
from tests.harness.seed import SEED


def argument_parser(description: str | None) -> argparse.ArgumentParser:
    """Returns a parser for a program's options. From now on, SIGTERM exits cleanly, so that servers are stopped."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    return argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)


def run_module(name: str, *args: object) -> str:
    """Runs a module as a program and returns its output. Fails unless the exit status is 0."""
    command = [sys.executable, "-u", "-m", name, *map(str, args)]
    lines = []
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as child:
        assert child.stdout
        try:
            # Printed as it arrives, so that the report of a timeout shows the seed and the progress.
            for line in child.stdout:
                print(line, end="")
                lines.append(line)
            status = child.wait()
        finally:
            child.terminate()
    if status != 0:
        raise AssertionError(f"{name} exited with status {status}:\n{''.join(lines[-15:])}")
    return "".join(lines)


def run_seeded(name: str, *args: object) -> str:
    """As `run_module`, with the seed of this run."""
    return run_module(name, *args, "--seed", SEED)
