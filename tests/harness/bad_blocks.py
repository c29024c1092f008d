"""Blocks of files that one server cannot read, as on a disk with bad sectors.

    blocks = BadBlocks(server)     # Before the server starts or restarts.
    server.start()
    blocks.add(path, offset)       # Reads of the block around this offset now fail with EIO.
    blocks.clear()

A small library, loaded with LD_PRELOAD, replaces `pread` and `pwrite`. As on Linux, a read ends before a bad block, and the next one
fails. A write of a whole bad block repairs it, and a write of a part fails. No read is served from the page cache without waiting.
"""

import ctypes
import errno
import functools
import mmap
import os
import tempfile
from collections.abc import Iterable
from pathlib import Path

from tests.harness.damage import marker
from tests.harness.files import contents
from tests.harness.programs import run_program
from tests.harness.server import Server

BLOCK_BYTES, BLOCKS_MAX = 4096, 256

_SOURCE = """
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static volatile struct block { long long device, inode, start, error, failure_count; } *blocks;

__attribute__((constructor)) static void load(void) {
    int file = open(getenv("TEST_BAD_BLOCKS_FILE"), O_RDWR);
    blocks = mmap(NULL, BLOCKS_MAX * sizeof *blocks, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (blocks == MAP_FAILED) abort();
    close(file);
    /* The server reads cached bytes with preadv2, and does not use the C library for that. */
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_preadv2, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EAGAIN),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program)) abort();
}

static volatile struct block *first_bad(int file, size_t bytes, off64_t offset) {
    volatile struct block *first = NULL;
    struct stat status;
    if (!blocks || fstat(file, &status)) return NULL;
    for (volatile struct block *block = blocks; block < blocks + BLOCKS_MAX && block->inode; block++) {
        int is_in_file = block->device == status.st_dev && block->inode == status.st_ino;
        int overlaps = block->start < offset + (off64_t)bytes && offset < block->start + BLOCK_BYTES;
        if (block->error && is_in_file && overlaps && (!first || block->start < first->start)) first = block;
    }
    return first;
}

static ssize_t fail(volatile struct block *block) {
    block->failure_count++;
    errno = block->error;
    return -1;
}

ssize_t pread64(int file, void *buffer, size_t bytes, off64_t offset) {
    volatile struct block *bad = first_bad(file, bytes, offset);
    if (bad && bad->start <= offset) return fail(bad);
    return syscall(SYS_pread64, file, buffer, bad ? bad->start - offset : bytes, offset);
}

ssize_t pwrite64(int file, const void *buffer, size_t bytes, off64_t offset) {
    for (volatile struct block *bad; (bad = first_bad(file, bytes, offset));) {
        if (bad->start < offset || offset + (off64_t)bytes < bad->start + BLOCK_BYTES) return fail(bad);
        bad->error = 0;
    }
    return syscall(SYS_pwrite64, file, buffer, bytes, offset);
}
"""


class _Block(ctypes.Structure):
    _fields_ = tuple((name, ctypes.c_int64) for name in ("device", "inode", "start", "error", "failure_count"))


@functools.cache
def _library() -> bytes:
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "bad_blocks.so"
        sizes = f"-DBLOCK_BYTES={BLOCK_BYTES}", f"-DBLOCKS_MAX={BLOCKS_MAX}"
        run_program("cc", "-shared", "-fPIC", "-O1", *sizes, "-o", path, "-x", "c", "-", input=_SOURCE)
        return path.read_bytes()


class BadBlocks:
    """The bad blocks of `server`, from its next start. They last across restarts."""

    def __init__(self, server: Server) -> None:
        library, table = server.home / "bad_blocks.so", server.home / "bad_blocks.table"
        library.write_bytes(_library())
        table.write_bytes(bytes(BLOCKS_MAX * ctypes.sizeof(_Block)))
        with open(table, "r+b") as file:
            self._blocks = (_Block * BLOCKS_MAX).from_buffer(mmap.mmap(file.fileno(), 0))
        self._directory = server.dir
        # The files stay open, so that no other file gets their inodes.
        self._files: list[mmap.mmap] = []
        server.env |= {"LD_PRELOAD": str(library), "TEST_BAD_BLOCKS_FILE": str(table)}

    def add(self, path: Path, offset: int, error: int = errno.EIO) -> None:
        """Lets reads of the block around `offset` fail with `error`."""
        with open(path, "rb") as file:
            status = os.fstat(file.fileno())
            self._blocks[len(self._files)] = _Block(status.st_dev, status.st_ino, offset - offset % BLOCK_BYTES, error)
            self._files.append(mmap.mmap(file.fileno(), 1, access=mmap.ACCESS_READ))

    def add_contents(self, names: Iterable[str], error: int = errno.EIO, skip_bytes: int = 0) -> None:
        """Adds the blocks of the journal that are `skip_bytes` after the beginning of each of these contents."""
        segments = contents(self._directory, "journal/*.seg")
        for needle in map(marker, names):
            count = len(self._files)
            for path, data in segments.items():
                offset = -1
                while (offset := data.find(needle, offset + 1)) >= 0:
                    self.add(path, offset + skip_bytes, error)
            assert count < len(self._files), f"the journal has no {needle!r}"

    def failure_count(self) -> int:
        """Returns the number of calls that have failed."""
        return sum(block.failure_count for block in self._blocks)

    def clear(self) -> None:
        """Makes all blocks readable again."""
        for block in self._blocks:
            block.error = 0
