"""Loads pyverbs, and hides the differences between its versions 44 (Debian 12) and 59 (PyPI).

The versions name their enums differently, so this module defines libibverbs' stable values. Version
44 hides a completion channel's descriptor, and both hide a protection domain's address.
"""

from __future__ import annotations

import ctypes
import importlib
import logging
import os
import struct
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from holdfast.errors import Busy, Unsupported
from holdfast_native import RdmaDomain, rdma_devices

_LOG = logging.getLogger("holdfast")
ACCESS_LOCAL_WRITE = 1
ACCESS_REMOTE_WRITE = 1 << 1
ACCESS_REMOTE_READ = 1 << 2
QP_TYPE_RC = 2
STATE_RESET, STATE_INIT, STATE_RTR, STATE_RTS, STATE_ERR = 0, 1, 2, 3, 6
MASK_STATE = 1 << 0
MASK_ACCESS = 1 << 3
MASK_PKEY_INDEX = 1 << 4
MASK_PORT = 1 << 5
MASK_AV = 1 << 7
MASK_PATH_MTU = 1 << 8
MASK_TIMEOUT = 1 << 9
MASK_RETRY = 1 << 10
MASK_RNR_RETRY = 1 << 11
MASK_RQ_PSN = 1 << 12
MASK_RD_ATOMIC = 1 << 13
MASK_RNR_TIMER = 1 << 15
MASK_SQ_PSN = 1 << 16
MASK_DEST_RD_ATOMIC = 1 << 17
MASK_DEST_QPN = 1 << 20
WR_WRITE, WR_SEND, WR_READ = 0, 2, 4
SEND_SIGNALED = 1 << 1
STATUS_FLUSHED = 5

_DESCRIPTORS = Path("/proc/self/fd")
_TRIES = 16
"""How often `open_channel` tries to identify a new channel's descriptor."""


@dataclass(frozen=True, slots=True)
class Verbs:
    """The modules of pyverbs that are used."""

    addr: Any
    cq: Any
    device: Any
    mr: Any
    pd: Any
    qp: Any
    wr: Any


def find_verbs(*, required: bool) -> Verbs | None:
    """Returns pyverbs, or None if it is missing or this machine has no RDMA device.

    With `required`, it raises Unsupported instead of returning None.
    """
    try:
        if rdma_devices():
            return load_verbs()
        raise Unsupported(
            "this machine has no RDMA device (`rdma link` lists none): use another transport, or "
            "set up soft-RoCE (docs/reference/rdma-rig.md)"
        )
    except Unsupported as error:
        if required:
            raise
        level = logging.WARNING if rdma_devices() else logging.DEBUG
        _LOG.log(level, "RDMA is disabled: %s", error)
        return None


def load_verbs() -> Verbs:
    """Imports pyverbs. Raises Unsupported, with installation advice, if that fails."""
    # Importing pyverbs calls logging.basicConfig. A temporary root handler makes that a no-op.
    shield = logging.NullHandler()
    logging.root.addHandler(shield)
    try:
        modules = {
            name: importlib.import_module(f"pyverbs.{name}") for name in Verbs.__dataclass_fields__
        }
    except ImportError as error:
        raise Unsupported(
            f"RDMA needs pyverbs, which cannot be imported ({error}): install python3-pyverbs "
            "from Debian or Ubuntu for the system's Python, or the pyverbs from PyPI that "
            "matches this machine's rdma-core (docs/operations/rdma.md)"
        ) from error
    finally:
        logging.root.removeHandler(shield)
    return Verbs(**modules)


def borrow_domain(verbs: Verbs, context: Any, domain: Any) -> RdmaDomain:
    """Wraps the protection domain for native code, which registers memory without the GIL
    (docs/decisions/0023). Raises Unsupported for an incompatible build of pyverbs."""
    theirs, ours = (
        ctypes.cast(ctypes.CDLL(name).ibv_reg_mr, ctypes.c_void_p).value
        for name in (verbs.mr.__file__, "libibverbs.so.1")
    )
    address = domain_address(context, domain)
    if address is None or theirs != ours:
        raise Unsupported(
            "this build of pyverbs does not share its protection domains with libibverbs.so.1: "
            "install a build that is listed in docs/operations/rdma.md"
        )
    return RdmaDomain(address, domain)


def domain_address(context: Any, domain: Any) -> int | None:
    """Returns the `ibv_pd` pointer behind a pyverbs protection domain, or None.

    The pointer is the first field of `PD` in pyverbs' `pd.pxd`. It is trusted only if the struct
    that it points to (`infiniband/verbs.h`) has the domain's handle and the context's descriptor.
    """
    try:
        (address,) = _peek(id(domain) + type(domain).__mro__[1].__basicsize__, "P")
        context_address, handle = _peek(address, "PI")
        *_device_and_operations, descriptor = _peek(context_address, "33Pi")
    except OSError:
        return None
    return address if (handle, descriptor) == (domain.handle, context.cmd_fd) else None


def _peek(address: int, layout: str) -> tuple[int, ...]:
    """Reads memory through a pipe, so that a bad address raises OSError instead of crashing."""
    nbytes = struct.calcsize(layout)
    reader, writer = os.pipe()
    try:
        os.write(writer, (ctypes.c_char * nbytes).from_address(address))
        return struct.unpack(layout, os.read(reader, nbytes))
    finally:
        os.close(reader)
        os.close(writer)


def open_channel(verbs: Verbs, context: Any) -> tuple[Any, int]:
    """Returns a non-blocking completion channel and its file descriptor. Raises Busy if the
    descriptor cannot be identified."""
    for _ in range(_TRIES):
        before = _event_descriptors()
        channel = verbs.cq.CompChannel(context)
        descriptor = getattr(channel, "fd", None)
        found = _event_descriptors() - before if descriptor is None else {int(descriptor)}
        if len(found) == 1:
            os.set_blocking(min(found), False)
            return channel, min(found)
        # Another library opened or closed a device meanwhile, so try again. Holdfast's own threads
        # cannot cause this, because they hold a lock.
        channel.close()
    raise Busy(
        "failed to identify the RDMA device's descriptor, because other libraries in this "
        "process keep opening RDMA devices"
    )


def _event_descriptors() -> set[int]:
    found = set()
    for entry in _DESCRIPTORS.iterdir():
        try:
            target = entry.readlink()
        except OSError:
            continue  # The descriptor was closed meanwhile.
        if "infinibandevent" in str(target):
            found.add(int(entry.name))
    return found
