"""A file system for one node that can lose power, fill up, hang or be slow.

It is ext4 or btrfs in a file, mounted through a loop device in the private mount namespace of the test, which requires root.

A power failure discards what was not synced. ext4 offers `EXT4_IOC_SHUTDOWN` for its own tests: no further write
reaches the device, and the next mount recovers as after a real power failure. Synced data survives, and sectors are
not torn.
"""

import contextlib
import fcntl
import itertools
import os
import pathlib
import shutil
import struct
import subprocess
import threading
import time
from collections.abc import Sequence

DISK_BYTES, INODE_COUNT = 192 << 20, 8192
EXT4 = ("mkfs.ext4", "-q", "-m", 0, "-N", INODE_COUNT)
BTRFS = ("mkfs.btrfs", "-q")
FILLER, INODES = ".filler", ".inodes"
EXT4_SHUTDOWN, WITHOUT_LOG = 0x8004587D, struct.pack("I", 2)
FREEZE, THAW = 0xC0045877, 0xC0045878
# A slow disk works for a moment, and then hangs for longer than this machine's disk ever takes.
WORKS_S, HANGS_S = 0.02, 0.25


def run(*args: object) -> str:
    """Runs a program that must succeed. Returns what it printed."""
    return subprocess.run([*map(str, args)], check=True, capture_output=True, text=True).stdout


def reserve_bytes(pid: int) -> int:
    """Returns the size of the unnamed files with which a server holds space back for its checkpoints."""
    held_bytes = 0
    for descriptor in pathlib.Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            if descriptor.readlink().name.startswith("#"):
                held_bytes += descriptor.stat().st_blocks * 512
    return held_bytes


class Disk:
    """A mounted file system."""

    def __init__(
        self, mount_point: pathlib.Path, image: pathlib.Path, size: int, mkfs: Sequence[object] = EXT4
    ) -> None:
        """Creates the file system in the file `image` and mounts it. Only ext4 can lose power."""
        self.mount_point, self.image, self.is_frozen = mount_point, image, False
        self.slowness: threading.Thread | None = None
        self.locked: list[str] = []
        self.whole_reserve_bytes = 0
        self.is_repaired = threading.Event()
        with open(image, "wb") as file:
            file.truncate(size)
        run(*mkfs, image)
        self._mount()

    def _mount(self) -> None:
        run("mount", "-o", "loop", self.image, self.mount_point)

    def _unmount(self) -> None:
        run("umount", self.mount_point)
        # Mounting the image while the old mount still exists would corrupt the file system.
        while run("losetup", "-j", self.image):
            time.sleep(0.01)

    def _control(self, request: int, argument: bytes = bytes(4)) -> None:
        descriptor = os.open(self.mount_point, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, request, argument)
        finally:
            os.close(descriptor)

    def cut_power(self) -> None:
        """Discards all further writes."""
        self.speed_up()
        self._control(EXT4_SHUTDOWN, WITHOUT_LOG)
        self.thaw()

    def restore_power(self) -> None:
        """Mounts the file system again. No process may be using it."""
        self._unmount()
        self._mount()

    def fill(self) -> None:
        """Leaves no block free, unless the disk hangs."""
        if self.is_frozen:
            return
        with open(self.mount_point / FILLER, "ab") as filler:
            size, step = filler.tell(), 1 << 30
            while 4096 <= step:
                try:
                    os.posix_fallocate(filler.fileno(), size, step)
                    size += step
                except OSError:
                    step //= 2

    def fill_beside_reserve(self, pid: int) -> None:
        """As `fill`, but takes nothing while the server `pid` has freed its reserve. At the first call, the disk must have room.

        A server that has lost its reserve cannot write the checkpoint that frees the space of deleted keys.
        """
        self.whole_reserve_bytes = self.whole_reserve_bytes or reserve_bytes(pid)
        if reserve_bytes(pid) < self.whole_reserve_bytes:
            return
        filler = self.mount_point / FILLER
        size = filler.stat().st_size if filler.exists() else 0
        self.fill()
        if reserve_bytes(pid) < self.whole_reserve_bytes:
            os.truncate(filler, size)

    def use_all_inodes(self) -> None:
        """Leaves no inode free."""
        with contextlib.suppress(OSError):
            (self.mount_point / INODES).mkdir()
            for number in itertools.count():
                os.mknod(f"{self.mount_point}/{INODES}/{number}")

    def lock_directories(self) -> None:
        """Lets nobody, not even root, create, rename or remove a file."""
        self.locked = [path for path, _, _ in os.walk(self.mount_point)]
        run("chattr", "+i", *self.locked)

    def freeze(self) -> None:
        """Blocks all writes and syncs. A blocked process cannot even be killed."""
        self.speed_up()
        if not self.is_frozen:
            self._control(FREEZE)
            self.is_frozen = True

    def thaw(self) -> None:
        """Undoes `freeze` and `slow_down`."""
        self.speed_up()
        if self.is_frozen:
            self._control(THAW)
            self.is_frozen = False

    def slow_down(self) -> None:
        """Blocks writes and syncs most of the time."""
        if self.slowness is None and not self.is_frozen:
            self.is_repaired.clear()
            self.slowness = threading.Thread(target=self._hang_repeatedly)
            self.slowness.start()

    def _hang_repeatedly(self) -> None:
        while not self.is_repaired.wait(WORKS_S):
            self._control(FREEZE)
            self.is_repaired.wait(HANGS_S)
            self._control(THAW)

    def speed_up(self) -> None:
        """Undoes `slow_down`."""
        if self.slowness is not None:
            self.is_repaired.set()
            self.slowness.join()
            self.slowness = None

    def repair(self) -> None:
        """Undoes every fault except `cut_power`."""
        self.thaw()
        if self.locked:
            subprocess.run(["chattr", "-i", *self.locked], check=False)
            self.locked = []
        shutil.rmtree(self.mount_point / INODES, ignore_errors=True)
        (self.mount_point / FILLER).unlink(missing_ok=True)

    def close(self) -> None:
        """Unmounts it. The image stays."""
        with contextlib.suppress(OSError):
            self.repair()
        run("umount", "--lazy", self.mount_point)
