"""Sequential writes and cold reads with fio, and unpacking small files with tar, in a mount."""

from __future__ import annotations

import io
import json
import os
import subprocess
import tarfile
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random

from bench.figure import Bound, Figure
from bench.pairs import PAIRS
from bench.peers.gateways.store import (
    HOLDFAST,
    TIMEOUT_S,
    UNSYNCED,
    Measurement,
    MountableStore,
    Results,
    compare,
    in_turns,
)
from bench.peers.gateways.stores import MOUNTABLE, Holdfast
from ops.programs import find

FILE_MIB, QUICK_FILE_MIB = 512, 256
FILES, QUICK_FILES = 5000, 500
FILES_PER_DIRECTORY = 50
WARM_UP_MIB = 32
ROUNDS_MAX = 5
BOUNDS = {"write": Bound(1.0, 2), "read": Bound(1.0, 2), "untar": Bound(0.9, 2)}
WRITE_BACK, WRITE_BACK_BOUND = "untar_write_back", Bound(3, 8)
GROUPS = ("fio", "untar")


@dataclass
class Bed:
    """A store with a file system. Every sample has a new mount and new files."""

    store: MountableStore
    turn: int = 0

    def fio(self, size_mib: int) -> dict[str, Measurement]:
        """Writes a file, drops every cache, and reads the file."""
        self.turn += 1
        with self.store.mounted() as directory:
            file = directory / f"file-{self.turn}"
            write = self.store.sample(partial(_fio, "write", file, size_mib, self.turn))
        self.store.drop_caches()
        with self.store.mounted() as directory:
            file = directory / file.name
            read = self.store.sample(partial(_fio, "read", file, size_mib, self.turn))
        return {"write": write, "read": read}

    def untar(self, archive: Path, files: Mapping[str, bytes]) -> dict[str, Measurement]:
        """Unpacks the archive, in Holdfast also with `--write-back`."""
        measured = {"untar": self._untar(archive, files)}
        if isinstance(self.store, Holdfast):
            return measured | {WRITE_BACK: self._untar(archive, files, "--write-back")}
        return measured | {WRITE_BACK: measured["untar"]}

    def _untar(self, archive: Path, files: Mapping[str, bytes], *options: str) -> Measurement:
        """The time includes the last commit. All files are then compared through another mount."""
        self.turn += 1
        name = f"tree-{self.turn}"

        def unpack(target: Path) -> tuple[float, float]:
            flags = ("--no-same-owner", "--no-same-permissions", f"--directory={target}")
            began_s = time.perf_counter()
            subprocess.run(("tar", "-xf", archive, *flags), check=True, timeout=TIMEOUT_S)
            if options:
                os.fsync(descriptor := os.open(target, os.O_RDONLY))
                os.close(descriptor)
            return len(files), time.perf_counter() - began_s

        with self.store.mounted(*options) as directory:
            (directory / name).mkdir()
            unpacked = self.store.sample(partial(unpack, directory / name))
        with self.store.mounted() as directory:
            for path, content in files.items():
                if (directory / name / path).read_bytes() != content:
                    raise RuntimeError(f"the unpacked file {path} has wrong bytes")
        return unpacked


def _fio(direction: str, file: Path, size_mib: int, seed: int) -> tuple[float, float]:
    """Each block carries its offset and checksum, which the read verifies. A write ends synced."""
    options = ("--do_verify=0", "--end_fsync=1") if direction == "write" else ("--readonly",)
    command = (
        *(find("fio"), "--name=bench", f"--filename={file}", f"--rw={direction}", "--bs=1M"),
        *(f"--size={size_mib}M", "--ioengine=psync", "--fallocate=none", f"--randseed={seed}"),
        *("--verify=crc32c", "--verify_state_save=0", "--output-format=json", *options),
    )
    output = subprocess.check_output(command, text=True, timeout=TIMEOUT_S)
    done = json.loads(output[output.index("{") :])["jobs"][0][direction]
    if done["io_bytes"] != size_mib << 20:
        raise RuntimeError(f"fio moved {done['io_bytes']} bytes instead of {size_mib} MiB")
    return done["io_bytes"], done["runtime"] / 1000


def _pack(archive: Path, count: int) -> dict[str, bytes]:
    """Writes an archive of files from 256 bytes to 16 KiB, with as many in each doubling."""
    random, files = Random(1), {}
    with tarfile.open(archive, "w") as tar:
        for number in range(count):
            member = tarfile.TarInfo(f"d{number // FILES_PER_DIRECTORY}/f{number}")
            member.size, member.mtime = int(2 ** random.uniform(8, 14)), 1_700_000_000
            files[member.name] = random.randbytes(member.size)
            tar.addfile(member, io.BytesIO(files[member.name]))
    return files


def sample(names: Sequence[str], rounds: int, groups: Sequence[str] = GROUPS) -> Results:
    """Returns the samples of the named stores. They are smaller in a run with few rounds."""
    size_mib, count = (FILE_MIB, FILES) if rounds >= PAIRS else (QUICK_FILE_MIB, QUICK_FILES)
    rounds = min(rounds, ROUNDS_MAX)
    results: Results = {}
    with ExitStack() as stack:
        beds = {name: Bed(stack.enter_context(MOUNTABLE[name]())) for name in names}
        for bed in beds.values():
            bed.store.serve_files()
        for bed in beds.values():
            bed.store.wait_until_usable()
            with bed.store.mounted() as directory:  # SeaweedFS creates its volumes on first use.
                _fio("write", directory / "warm-up", WARM_UP_MIB, 0)
        if "fio" in groups:
            results = in_turns(beds, rounds, lambda bed: bed.fio(size_mib))
        if "untar" in groups:
            archive = Path(stack.enter_context(tempfile.TemporaryDirectory()), "files.tar")
            files = _pack(archive, count)
            results = {**results, **in_turns(beds, rounds, lambda bed: bed.untar(archive, files))}
    return results


def measure(rounds: int) -> list[Figure]:
    """Returns the figures with bounds, and those of writes beside a peer without syncs."""
    figures = []
    for load, samples in sample(list(MOUNTABLE), rounds).items():
        if load == WRITE_BACK:
            name = f"mount_{load}_vs_unsynced"
            figures.append(compare(name, samples, [UNSYNCED], WRITE_BACK_BOUND, False))
            continue
        is_write, is_bytes = load != "read", load != "untar"
        peers = [it for it in MOUNTABLE if it != HOLDFAST and not (is_write and it == UNSYNCED)]
        figures.append(compare(f"mount_{load}_vs_peer", samples, peers, BOUNDS[load], is_bytes))
        if is_write:
            name = f"mount_{load}_vs_unsynced"
            figures.append(compare(name, samples, [UNSYNCED], None, is_bytes))
    return figures
