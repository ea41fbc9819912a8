"""Describes, verifies and converts LMDB files that are not open for writing."""

from __future__ import annotations

import hashlib
import json
import os
import select
import signal
import subprocess
import sys
import threading
from dataclasses import dataclass
from pathlib import Path

import lmdb

from holdfast_kvstore.errors import Closed
from holdfast_metanode.store import rows
from holdfast_metanode.store.interface import EXPORTED, Checkpoint
from holdfast_metanode.store.rows import DamageError
from holdfast_proto import command_pb2 as records

_CRASHES = (signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT, signal.SIGFPE, signal.SIGILL)
_POLL_S = 0.2
_SILENT_POLLS_MAX = 3_000
"""The child reports every 10,000 rows, and is killed after ten minutes without a report."""


class ConfinedDamageError(DamageError):
    """A row has failed its checksum. Other rows stay usable, as each read of this one fails."""


@dataclass(frozen=True, slots=True)
class Form:
    """How the rows of a file are stored."""

    secret: bytes
    """The data key; empty without encryption."""
    has_checksums: bool = True


class Copies:
    """Runs `store.rows` in child processes, until `closed` is set. Any thread may use it."""

    def __init__(self, bytes_max: int, closed: threading.Event) -> None:
        self._bytes_max = bytes_max
        self._closed = closed

    def verify(self, folder: Path) -> None:
        """Verifies every row of a file with checksums, and that none is missing.

        Raises DamageError, Closed, or OSError if it could not find out.
        """
        self._run(_argument(folder, Form(b"")), None)

    def rewrite(self, source: Path, source_form: Form, target: Path, target_form: Form) -> None:
        """Copies a file into an empty folder, unsynced, and verifies it as `verify` does."""
        self._run(_argument(source, source_form), _argument(target, target_form))

    def convert(self, folder: Path, form: Form, new_form: Form) -> None:
        """Rewrites the file in `folder` into `new_form`, in place."""
        beside = folder / "converted"
        beside.mkdir()
        self.rewrite(folder, form, beside, new_form)
        (beside / EXPORTED).replace(folder / EXPORTED)
        beside.rmdir()

    def _run(self, source: dict[str, object], target: dict[str, object] | None) -> None:
        task = json.dumps({"source": source, "target": target, "bytes_max": self._bytes_max})
        command = (sys.executable, "-P", rows.__file__)
        pipe, output, silent_polls = subprocess.PIPE, b"", 0
        with subprocess.Popen(command, bufsize=0, stdin=pipe, stdout=pipe) as child:
            assert child.stdin is not None
            assert child.stdout is not None
            try:
                child.stdin.write(task.encode())
                child.stdin.close()
                poller = select.poll()
                poller.register(child.stdout, select.POLLIN)
                while silent_polls < _SILENT_POLLS_MAX:
                    if self._closed.is_set():
                        raise Closed("the metadata store is closed")
                    if not poller.poll(_POLL_S * 1000):
                        silent_polls += 1
                    elif piece := child.stdout.read(4096):
                        output, silent_polls = (output + piece).lstrip(b"."), 0
                    else:
                        child.wait(_SILENT_POLLS_MAX * _POLL_S)
                        break
            finally:
                child.kill()
        _raise_for(child.returncode, output.decode(errors="replace"))


def _argument(folder: Path, form: Form) -> dict[str, object]:
    return {"folder": str(folder), "secret": form.secret.hex(), "has_checksums": form.has_checksums}


def _raise_for(status: int, output: str) -> None:
    if status == rows.EXIT_ROW_DAMAGED:
        raise ConfinedDamageError(output)
    if status == rows.EXIT_FILE_DAMAGED or -status in _CRASHES:
        raise DamageError(output or "its pages cannot be read")
    if status:
        raise OSError(f"the verification of the metadata store ended with status {status} {output}")


def sha256_of(folder: Path, secret: bytes) -> bytes:
    """Returns what `Checkpoint.sha256` is for this file."""
    with (folder / EXPORTED).open("rb") as file:
        return hashlib.file_digest(file, lambda: hashlib.sha256(secret)).digest()


def describe(folder: Path, secret: bytes, sha256: bytes) -> tuple[Checkpoint, Form]:
    """Reads the position and the form of a file. Raises DamageError."""
    try:
        with (
            lmdb.open(os.fsencode(folder), readonly=True, lock=False) as environment,
            environment.begin() as reading,
        ):
            form = Form(secret, reading.get(rows.TOTALS) is not None)
            row = reading.get(rows.APPLIED) or b""
    except rows.LMDB_DAMAGE as error:
        raise DamageError(str(error)) from error
    if row and form.has_checksums:
        row = rows.checked(rows.APPLIED, row)
    applied = records.AppliedRecord.FromString(row)
    length_bytes = (folder / EXPORTED).stat().st_size
    return Checkpoint(applied.index, applied.term, length_bytes, sha256, secret), form
