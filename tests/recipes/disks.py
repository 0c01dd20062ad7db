"""Disks that can fill up or become read-only. They need root, for loop devices."""

import contextlib
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path


@dataclass
class Disk:
    """An ext4 file system in an image beside its mount point."""

    at: Path

    @property
    def image(self) -> Path:
        return self.at.with_suffix(".img")

    def create(self) -> None:
        self.at.mkdir()
        subprocess.run(["mkfs.ext4", "-q", self.image, "2G"], check=True, capture_output=True)
        self.mount()

    def mount(self) -> None:
        subprocess.run(["mount", "-o", "loop", self.image, self.at], check=True)

    def unmount(self) -> None:
        if self.at.is_mount():
            subprocess.run(["umount", self.at], check=True)

    def fill(self) -> None:
        with (self.at / "filler").open("ab") as filler:
            for size in (1 << 26, 1 << 20, 1 << 12):
                with contextlib.suppress(OSError):
                    while True:
                        os.posix_fallocate(filler.fileno(), os.fstat(filler.fileno()).st_size, size)

    def free(self) -> None:
        (self.at / "filler").unlink(missing_ok=True)

    def fail(self) -> None:
        """Makes the file system read-only, as ext4 does after an I/O error. Unsynced data stays only in the cache."""
        subprocess.run(["mount", "-o", "remount,abort", self.at], check=True)

    def repair(self) -> None:
        self.unmount()
        checked = subprocess.run(["e2fsck", "-fy", self.image], check=False, capture_output=True)
        # Exit code 1 means that errors were corrected.
        if checked.returncode != 1:
            checked.check_returncode()
        self.mount()
