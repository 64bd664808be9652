"""An ext4 file system on a loop device, which a test can make lose all unsynced writes."""

import fcntl
import os
import shutil
import struct
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

_EXT4_IOC_SHUTDOWN: Final = 0x8004587D
_NOLOGFLUSH: Final = 2  # flush neither the data nor the journal
_DETACH_TIMEOUT_S: Final = 300


class LoopDisk:
    """A file system in an image file. `path` is its mount point."""

    def __init__(self, image: Path, path: Path) -> None:
        """Store the paths, without mounting the image."""
        self._image = image
        self.path = path

    def cut_power(self) -> None:
        """Shut the file system down. Unsynced writes are lost, and all further I/O fails."""
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, _EXT4_IOC_SHUTDOWN, struct.pack("I", _NOLOGFLUSH))
        finally:
            os.close(descriptor)

    def mount(self) -> None:
        """Mount the image, which replays the file system's journal."""
        _run("mount", "-t", "ext4", "-o", "loop", self._image, self.path)

    def unmount(self) -> None:
        """Unmount the image, and wait until its loop device is detached. No file may be open.

        A mount namespace that another test has created keeps a copy of the mount for a while. A new
        mount would reuse that file system, which may have been shut down.
        """
        if self.path.is_mount():
            _run("umount", self.path)
        end = time.monotonic() + _DETACH_TIMEOUT_S
        while device := _run("losetup", "--associated", self._image):
            assert time.monotonic() < end, f"the loop device is still in use: {device}"
            time.sleep(0.05)


@contextmanager
def loop_disk(path: Path, size_bytes: int) -> Iterator[LoopDisk]:
    """Mount a new file system at `path` during the block. Skip the test if that is impossible."""
    if os.geteuid() != 0 or not (shutil.which("mkfs.ext4") and shutil.which("losetup")):
        pytest.skip("mounting an ext4 image needs root, mkfs.ext4 and losetup")
    image = path.with_name(f"{path.name}.img")
    path.mkdir()
    disk = LoopDisk(image, path)
    try:
        with image.open("wb") as file:
            file.truncate(size_bytes)
        _run("mkfs.ext4", "-q", "-b", "4096", image)
        try:
            disk.mount()
        except subprocess.CalledProcessError as error:
            pytest.skip(f"an ext4 image cannot be mounted here: {error.stderr.strip()}")
        yield disk
    finally:
        disk.unmount()
        image.unlink(missing_ok=True)


def _run(*command: str | Path) -> str:
    return subprocess.run(command, check=True, capture_output=True, text=True, timeout=60).stdout
