"""The checks of free memory, resource limits and huge pages."""

from __future__ import annotations

import mmap
import resource
from pathlib import Path

from holdfast import Region
from holdfast.errors import HoldfastError
from holdfast_cli.checks.finding import Finding, fine, note, problem
from holdfast_cli.output.console import human_bytes
from holdfast_kvstore.runtime.files import read_value
from holdfast_kvstore.runtime.memfd import has_write_seals
from holdfast_kvstore.runtime.memory_room import (
    CONTROL_GROUPS,
    OWN_CONTROL_GROUPS,
    group_rooms,
    meminfo,
)

FREE_BYTES_MIN = 1 << 30
FILES_MIN = 4096
MEMLOCK_BYTES_MIN = 1 << 30
_CAP_IPC_LOCK = 14
_ALL_USERS = ["0", "0", "4294967295"]
_HUGE = Path("/sys/kernel/mm/transparent_hugepage")


def check_memory() -> list[Finding]:
    """Checks the free memory, the cgroup's limit, and that a sealed memfd can be created."""
    memory = meminfo()
    free = memory.get("MemAvailable", 0)
    found = [
        fine("memory", f"{human_bytes(free)} free")
        if free >= FREE_BYTES_MIN
        else problem(
            "memory",
            f"{human_bytes(free)} free",
            "a data node allocates its whole arena at startup: lower arena_mib",
        )
    ]
    free_bytes = min(group_rooms(CONTROL_GROUPS, OWN_CONTROL_GROUPS), default=None)
    if free_bytes is not None and free_bytes < memory.get("MemTotal", 0):
        found.append(
            note(
                "memory limit",
                f"cgroup limits leave {human_bytes(max(0, free_bytes))}",
                "arenas and the clients' shared memory count against it: keep their sum below it",
            )
        )
    found.append(_sealed_memory())
    return found


def _sealed_memory() -> Finding:
    try:
        Region.allocated(mmap.PAGESIZE, mmap.PAGESIZE, close_s=1.0).close()
    except (HoldfastError, AttributeError) as error:
        return problem(
            "shared memory",
            f"cannot create a sealed memfd: {error}",
            "memfd_create is needed (Linux 3.17, not blocked by a sandbox); TCP works without it",
        )
    if not has_write_seals():
        text = "this kernel lacks F_SEAL_FUTURE_WRITE, so no data node can start"
        return problem("shared memory", text, "upgrade to Linux 5.10 or newer")
    return fine("shared memory", "usable")


def check_limits() -> list[Finding]:
    """Checks the limits on open files and on locked memory, which RDMA registration needs."""
    locked = resource.getrlimit(resource.RLIMIT_MEMLOCK)[0]
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    if _may_lock_anything():
        locked = resource.RLIM_INFINITY
    text = "unlimited" if locked == resource.RLIM_INFINITY else human_bytes(locked)
    enough = locked == resource.RLIM_INFINITY or locked >= MEMLOCK_BYTES_MIN
    return [
        fine("locked memory", text)
        if enough
        else note(
            "locked memory",
            f"{text} may be locked",
            "RDMA needs it: `ulimit -l unlimited`, or LimitMEMLOCK=infinity in the unit file",
        ),
        fine("open files", str(files))
        if files >= FILES_MIN
        else note(
            "open files",
            f"{files} may be open",
            f"each connection needs one: allow {FILES_MIN} (`ulimit -n`, LimitNOFILE=)",
        ),
    ]


def _may_lock_anything() -> bool:
    """Returns whether CAP_IPC_LOCK exempts this process from the limit on locked memory. The
    capability has no effect in a user namespace."""
    users = Path("/proc/self/uid_map")
    if users.exists() and users.read_text().split() != _ALL_USERS:
        return False
    effective = Path("/proc/self/status").read_text().partition("CapEff:")[2].split()[0]
    return bool(int(effective, 16) >> _CAP_IPC_LOCK & 1)


def check_huge_pages() -> list[Finding]:
    """Checks transparent huge pages for private memory and for `Space.allocate`'s shared memory."""
    found = []
    for subject, name, wanted in (
        ("huge pages", "enabled", ("always", "madvise")),
        ("huge pages, shared", "shmem_enabled", ("always", "within_size", "advise")),
    ):
        chosen = _chosen(read_value(_HUGE / name))
        if chosen in wanted:
            found.append(fine(subject, chosen))
        else:
            found.append(
                note(
                    subject,
                    chosen or "not in this kernel",
                    f"huge pages raise throughput by a few percent: echo {wanted[-1]} > "
                    f"{_HUGE / name}",
                )
            )
    return found


def _chosen(text: str) -> str:
    """Returns the word in brackets, such as "madvise" for "always [madvise] never"."""
    return text.partition("[")[2].partition("]")[0]
