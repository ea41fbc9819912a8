"""A file system of one daemon's own, which can hang, be slow or be full. It needs root."""

import errno
import fcntl
import os
import shutil
import subprocess
import threading
from contextlib import contextmanager
from pathlib import Path

_FREEZE, _THAW = 0xC0045877, 0xC0045878
"""The ioctls FIFREEZE and FITHAW."""
_HOLD = 'mount -o loop "$1" "$2" && echo mounted && cat; fsfreeze --unfreeze "$2" 2>/dev/null'


def why_no_own_disk() -> str:
    """Returns why this process cannot make an `OwnDisk`, or ""."""
    if os.geteuid() != 0 or not os.access("/dev/loop-control", os.W_OK):
        return "a loop device needs root and /dev/loop-control"
    missing = [it for it in ("mkfs.ext4", "unshare", "fsfreeze") if not shutil.which(it)]
    return f"`{missing[0]}` is missing: install e2fsprogs and util-linux" if missing else ""


class OwnDisk:
    """An ext4 on a loop device. It is mounted in the namespace of a child that ends with this
    process, and thaws it then, so that even a killed run leaves nothing behind."""

    def __init__(self, folder, mib):
        image, mount_point = folder / "disk.img", folder / "disk"
        mount_point.mkdir()
        with image.open("wb") as file:
            file.truncate(mib << 20)
        subprocess.run(["mkfs.ext4", "-q", "-m", "0", "-b", "4096", image], check=True, timeout=60)
        self._holder = subprocess.Popen(
            ["unshare", "--mount", "sh", "-c", _HOLD, "-", image, mount_point],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        if self._holder.stdout.readline() != b"mounted\n":
            self.close()
            raise OSError(f"cannot mount {image} on a loop device")
        self.path = Path(f"/proc/{self._holder.pid}/root{mount_point.resolve()}")

    def close(self):
        self._holder.communicate(timeout=60)

    def adopt(self, *paths):
        """Moves files or folders here, and leaves symbolic links. They need not exist yet."""
        for path in paths:
            if path.exists():
                shutil.move(path, self.path / path.name)
            path.symlink_to(self.path / path.name)

    @contextmanager
    def hung(self):
        """Every write waits until the end of the body."""
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, _FREEZE)
            try:
                yield
            finally:
                fcntl.ioctl(descriptor, _THAW)
        finally:
            os.close(descriptor)

    @contextmanager
    def slow(self, delay_s=0.3):
        """A write takes up to `delay_s`."""
        ended = threading.Event()

        def hang_repeatedly():
            while not ended.wait(0.002):
                with self.hung():
                    ended.wait(delay_s)

        thread = threading.Thread(target=hang_repeatedly, name="slow disk")
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()

    @contextmanager
    def full(self):
        """No file can grow until the end of the body."""
        ballast = self.path / "ballast"
        try:
            with ballast.open("wb", buffering=0) as file:
                for piece_bytes in (1 << 20, 4096):
                    _grow(file, piece_bytes)
            yield
        finally:
            ballast.unlink()


def _grow(file, piece_bytes):
    try:
        for _ in range(1 << 16):
            os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, piece_bytes)
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
