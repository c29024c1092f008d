"""The program runs with the glibc of RHEL 9 and Amazon Linux 2023."""

import re

from tests.harness import LARDER
from tests.harness.programs import run_program

NEEDED_MAX = 34
# On a system with this version or a later one, the linker selects new variants of functions such as `strtol`.
UNAVOIDABLE_MIN = 38


def test_the_program_calls_no_function_of_a_later_glibc():
    symbols = run_program("objdump", "--dynamic-syms", LARDER).stdout
    versions = {name: int(minor) for minor, name in re.findall(r"GLIBC_2\.(\d+)\S*\s+(\w+)", symbols)}
    assert "__libc_start_main" in versions
    assert [name for name, minor in versions.items() if NEEDED_MAX < minor < UNAVOIDABLE_MIN] == []
