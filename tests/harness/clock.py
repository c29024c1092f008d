"""A system clock that a test can set for one server, without changing the machine's clock.

    clock = Clock(server)    # Before the server starts or restarts.
    server.start()
    clock.shift(DAY)         # The wall clock of the process is now a day ahead.
    clock.shift(0)           # It is correct again.

A small library, loaded with LD_PRELOAD, adds offsets to the results of `clock_gettime`. It reads them from a mapped
file, so a change takes effect at once and lasts across restarts.
"""

import ctypes
import functools
import mmap
import tempfile
from pathlib import Path

from tests.harness.programs import run_program
from tests.harness.server import Server

DAY = 86_400

_SOURCE = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

static int (*real_clock_gettime)(clockid_t, struct timespec *);
/* Nanoseconds: the shift of the wall clock, and the time spent in suspend. */
static volatile long long *offsets;

__attribute__((constructor)) static void load(void) {
    if (offsets) return;
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    int file = open(getenv("TEST_CLOCK_FILE"), O_RDONLY);
    offsets = mmap(NULL, 16, PROT_READ, MAP_SHARED, file, 0);
    if (offsets == MAP_FAILED) abort();
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    load();
    int status = real_clock_gettime(clock, time);
    int is_wall = clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE;
    if (status == 0 && (is_wall || clock == CLOCK_BOOTTIME)) {
        long long ns = time->tv_sec * 1000000000LL + time->tv_nsec + offsets[1] + (is_wall ? offsets[0] : 0);
        time->tv_sec = ns / 1000000000;
        time->tv_nsec = ns % 1000000000;
    }
    return status;
}
"""


@functools.cache
def _library() -> bytes:
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "clock.so"
        run_program("cc", "-shared", "-fPIC", "-O1", "-o", path, "-x", "c", "-", "-ldl", input=_SOURCE)
        return path.read_bytes()


class Clock:
    """The system clock of `server`, from its next start. Adds `env` to the server's environment.

    The files are in the server's `home`, outside its data directory. Create at most one clock for a server.
    """

    def __init__(self, server: Server) -> None:
        library, offsets = server.home / "clock.so", server.home / "clock.offsets"
        with open(library, "xb") as file:
            file.write(_library())
        offsets.write_bytes(bytes(16))
        with open(offsets, "r+b") as file:
            self._offsets_ns = (ctypes.c_int64 * 2).from_buffer(mmap.mmap(file.fileno(), 16))
        self.env = {"LD_PRELOAD": str(library), "TEST_CLOCK_FILE": str(offsets)}
        server.env |= self.env

    def shift(self, seconds: float) -> None:
        """Sets the wall clock `seconds` ahead of the correct time, or behind it if negative. Shifts do not add up."""
        self._offsets_ns[0] = round(seconds * 1e9)

    def suspend(self, seconds: float) -> None:
        """Advances the clocks as if the machine had been suspended for `seconds`. The correct time advances, too."""
        self._offsets_ns[1] += round(seconds * 1e9)
