"""Builds and loads the simulation, which takes the place of CUDA's driver and runtime."""

from __future__ import annotations

import ctypes
import hashlib
import struct
import subprocess
import weakref
from collections.abc import Callable
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from tests.support import host_kernel

HERE = Path(__file__).parent
SOURCES = (*sorted(HERE.glob("*.h")), HERE / "cuda.cpp", host_kernel.SOURCE, host_kernel.HARNESS)
BUILT = HERE.parents[2] / "build" / "simulated-cuda"
NAME = "libcuda.so.1"
_COMPILE_S = 280
_JUMP = b"\xff\x25\0\0\0\0"
"""x86-64: jump to the address that follows."""
_READ_WRITE_EXECUTE = 7

Hook = ctypes.CFUNCTYPE(None)
CopyHook = ctypes.CFUNCTYPE(None, ctypes.POINTER(ctypes.c_int), ctypes.c_int)
NUMBERS = (
    "contexts", "forbidden_calls", "flushes", "held_copies", "holds_copies", "is_broken",
    "refuses_to_pin", "ignores_copies", "needs_flush", "flush_status",
)  # fmt: skip


class Controls(ctypes.Structure):
    """As in state.h."""

    _fields_ = (
        *((name, ctypes.c_int) for name in NUMBERS),
        ("before_checksums", Hook),
        ("copied", CopyHook),
    )


@cache
def load() -> ctypes.CDLL:
    """From now on, whatever opens CUDA's driver in this process gets the simulation."""
    library = ctypes.CDLL(str(_built()), ctypes.RTLD_GLOBAL)
    library.simControls.restype = ctypes.POINTER(Controls)
    library.simAdopt.restype = library.simHold.restype = ctypes.c_void_p
    return library


def adopt_memory(owner: object, host: np.ndarray) -> Callable[[], object]:
    """Makes `host` count as memory of the current GPU, until the end of `owner` or until the
    returned function is called."""
    adopted = load().simAdopt(ctypes.c_void_p(host.ctypes.data), ctypes.c_size_t(host.nbytes))
    # The last argument keeps the memory allocated until then.
    return weakref.finalize(owner, lambda _: load().simForget(ctypes.c_void_p(adopted)), host)


def compile_library(folder: Path) -> Path:
    """Builds the simulation into `folder` and returns the library's path."""
    subprocess.run(
        [
            *host_kernel.compiler(),
            *("-std=c++23", "-O2", "-shared", "-fPIC", "-pthread", "-fvisibility=hidden"),
            *("-fno-strict-aliasing", "-Wall", "-Werror", "-Wno-unknown-pragmas"),
            # The rig's guests have no C++ library, and PyTorch must not bind to this copy.
            *("-static-libstdc++", f"-Wl,--version-script={HERE / 'exports.map'}"),
            *(f'-DKERNEL="{host_kernel.SOURCE}"', f'-DHARNESS="{host_kernel.HARNESS}"'),
            *(f"-Wl,-soname,{NAME}", "-o", str(folder / NAME), str(HERE / "cuda.cpp")),
        ],
        check=True,
        timeout=_COMPILE_S,
    )
    return folder / NAME


@cache
def load_under_cupy() -> None:
    """Loads the simulation, and leads the real CuPy's calls to it. Call it before `import cupy`.

    CuPy's wheels up to 14.2 have CUDA's runtime linked in, so each of its functions gets a jump.
    """
    library = load()
    _load_under_bindings(library)
    from cupy_backends.cuda.api import runtime

    symbols = subprocess.check_output(["nm", runtime.__file__], text=True, timeout=60)
    rows = (line.split() for line in symbols.splitlines())
    offsets = {row[2]: int(row[0], 16) for row in rows if len(row) == 3 and row[1] in "tT"}
    base = _address(ctypes.CDLL(runtime.__file__).PyInit_runtime) - offsets["PyInit_runtime"]
    for name, offset in offsets.items():
        if name.startswith("cuda") and hasattr(library, name):
            page = ctypes.c_void_p((base + offset) & ~4095)
            assert ctypes.CDLL(None).mprotect(page, 8192, _READ_WRITE_EXECUTE) == 0
            jump = _JUMP + struct.pack("Q", _address(getattr(library, name)))
            ctypes.memmove(base + offset, jump, len(jump))


def _load_under_bindings(library: ctypes.CDLL) -> None:
    """From 14.3 on, CuPy takes the runtime's functions from a table of NVIDIA's bindings."""
    try:
        from cuda.bindings.cyruntime import __pyx_capi__ as functions
    except ImportError:
        return
    set_pointer = ctypes.pythonapi.PyCapsule_SetPointer
    for name, capsule in functions.items():
        if hasattr(library, name):
            set_pointer(ctypes.py_object(capsule), getattr(library, name))


def _built() -> Path:
    if (HERE / NAME).exists():  # The rig's guests have no compiler.
        return HERE / NAME
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in SOURCES)).hexdigest()
    path = BUILT / digest[:16] / NAME
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        with TemporaryDirectory(dir=path.parent) as folder:
            compile_library(Path(folder)).rename(path)
    return path


def _address(function) -> int:
    return ctypes.cast(function, ctypes.c_void_p).value
