"""Yes-or-no flags, such as `--cluster-enabled`, with their value as a separate argument."""

import re

import pytest

from tests.harness.server import run_larder


@pytest.mark.long
@pytest.mark.parametrize("value", ["yes", "no"])
def test_a_separate_value_means_the_same_as_an_attached_one(value):
    flags = re.findall(r"(--[\w-]+)\[=<yes\|no>\]", run_larder("--help-all").stdout)
    assert "--cluster-enabled" in flags
    for flag in flags:
        separate = run_larder("config", "--cluster-port", 7000, flag, value)
        attached = run_larder("config", "--cluster-port", 7000, f"{flag}={value}")
        assert (separate.returncode, separate.stdout) == (attached.returncode, attached.stdout), flag


def test_a_subcommand_may_follow_the_flag():
    for words in (["--cluster-enabled"], ["--cluster-enabled", "yes"]):
        assert run_larder(*words, "config").stdout == run_larder("config", "--cluster-enabled").stdout != ""
