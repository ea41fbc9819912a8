"""Makes the RDMA device as limited as other vendors' NICs, for processes that a scenario starts."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

from ops.soft_roce.fault import run

SOURCE = Path(__file__).with_suffix(".c")
COMPILE_LIMIT_S = 120.0


@dataclass(frozen=True, slots=True)
class Nic:
    """The limits of a NIC, as its provider in rdma-core has them."""

    provider: str
    inline_bytes_max: int
    scatter_entries_max: int
    has_shared_receive_queues: bool
    region_bytes_max: int = 1 << 39


BROADCOM = Nic("bnxt_re", 96, 6, has_shared_receive_queues=True)
INTEL_E810 = Nic("irdma", 101, 13, has_shared_receive_queues=False)
SMALL_REGIONS = Nic("small", 96, 6, has_shared_receive_queues=True, region_bytes_max=4 << 20)
"""No real NIC, but one whose `max_mr_size` a guest's memory can exceed."""
NICS = (BROADCOM, INTEL_E810, SMALL_REGIONS)


def compile_library(nic: Nic, folder: Path) -> Path:
    """Builds the library that imposes the limits of `nic` into `folder`; returns its path."""
    library = folder / f"{nic.provider}.so"
    limits = (
        f"-DINLINE_BYTES_MAX={nic.inline_bytes_max}",
        f"-DSGE_MAX={nic.scatter_entries_max}",
        f"-DREGION_BYTES_MAX={nic.region_bytes_max}ull",
        f"-DHAS_SRQ={int(nic.has_shared_receive_queues)}",
    )
    options = ("-std=gnu23", "-O1", "-shared", "-fPIC", "-nostdlib", "-fno-stack-protector")
    run(("cc", *options, *limits, "-o", str(library), str(SOURCE)), COMPILE_LIMIT_S)
    return library


@contextlib.contextmanager
def limited_like(nic: Nic) -> Iterator[None]:
    """Imposes the limits of `nic` on every process that is started meanwhile."""
    with tempfile.TemporaryDirectory() as folder:
        # A guest has no compiler, so its image brings the libraries.
        library = SOURCE.with_name(f"{nic.provider}.so")
        if not library.exists():
            library = compile_library(nic, Path(folder))
        with mock.patch.dict(os.environ, LD_AUDIT=str(library)):
            yield
