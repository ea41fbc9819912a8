"""Random calls on files, to be made both in a mount and in a local directory."""

# The system calls themselves are under test.
# ruff: noqa: PTH116, PTH208

import ctypes
import os
import stat

_LIBC = ctypes.CDLL(None, use_errno=True)
_PATHS = ["a", "b", "c", "d", "d/a", "d/b", "a/a", "d/a/b"]
SLOTS = 3
_FLAGS = [0, os.O_CREAT, os.O_CREAT, os.O_CREAT | os.O_EXCL, os.O_TRUNC, os.O_CREAT | os.O_APPEND]


class Side:
    """A directory, with numbered slots for open files."""

    def __init__(self, root):
        self.root, self.files = root, {}

    def open(self, slot, path, flags):
        self.close(slot)
        self.files[slot] = os.open(self.root / path, os.O_RDWR | flags, 0o644)

    def close(self, slot):
        if slot in self.files:
            os.close(self.files.pop(slot))

    def on_file(self, call, slot, *arguments):
        return call(self.files[slot], *arguments) if slot in self.files else None

    def on_path(self, call, path, *arguments):
        return call(self.root / path, *arguments)

    def on_paths(self, call, first, second):
        return call(self.root / first, self.root / second)


def read_uncached(descriptor, length, offset):
    os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
    return os.pread(descriptor, length, offset)


def punch(descriptor, offset, length):
    return _LIBC.fallocate(descriptor, 3, ctypes.c_long(offset), ctypes.c_long(length))


def describe(file):
    found = os.stat(file)
    return found.st_mode, stat.S_ISREG(found.st_mode) and (found.st_size, found.st_nlink)


def content(path):
    if path.is_dir():
        return {name: content(path / name) for name in os.listdir(path)}
    return describe(path), path.read_bytes()


def draw(rng):
    slot, path, other = rng.randrange(SLOTS), rng.choice(_PATHS), rng.choice(_PATHS)
    offset, length = (1 + rng.randrange(rng.choice((600, 20_000, 1_300_000))) for _ in range(2))
    weights, calls = zip(
        (6, (Side.open, slot, path, rng.choice(_FLAGS))),
        (1, (Side.close, slot)),
        (8, (Side.on_file, os.pwrite, slot, rng.randbytes(length), offset - 1)),
        (6, (Side.on_file, read_uncached, slot, length, offset - 1)),
        (2, (Side.on_file, os.ftruncate, slot, offset)),
        (1, (Side.on_file, punch, slot, offset, length)),
        (1, (Side.on_file, os.posix_fallocate, slot, offset, length)),
        (1, (Side.on_file, os.fsync, slot)),
        (2, (Side.on_file, describe, slot)),
        (1, (Side.on_path, os.truncate, path, offset)),
        (1, (Side.on_path, os.chmod, path, rng.choice((0o700, 0o755)))),
        (1, (Side.on_path, os.mkdir, path)),
        (1, (Side.on_path, os.rmdir, path)),
        (2, (Side.on_path, os.unlink, path)),
        (1, (Side.on_path, content, path)),
        (3, (Side.on_paths, os.rename, path, other)),
        (1, (Side.on_paths, os.link, path, other)),
        strict=True,
    )
    return rng.choices(calls, weights)[0]


def outcome(side, call, *arguments):
    try:
        return call(side, *arguments)
    except OSError as error:
        return os.strerror(error.errno)


def bytes_in(path):
    """Uses only calls that open, because those never answer from a cache."""
    try:
        return {name: bytes_in(path / name) for name in os.listdir(path)}
    except NotADirectoryError:
        return path.read_bytes()
