"""A private network: one namespace per host, each linked to a router that can drop packets.

The namespaces have no names. Each is held by a child process that ends with this one, so runs
cannot collide, and even a killed run leaves nothing behind. The clients' host is this process.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

from holdfast.local_cluster.waiting import wait_for

CLIENTS = "clients"
_COMMAND_DEADLINE_S = 30
_OUTER_NAMESPACE = "HOLDFAST_CHAOS_OUTER_NAMESPACE"
_ROUTER_ADDRESS = "10.77.0.254"
_PROBE = "ip link add name one type veth peer name two && ip rule add to 10.77.0.1 blackhole"


def enter_own_namespace(arguments: Sequence[str]) -> str:
    """Executes Python with `arguments` in new network and mount namespaces, in place of this one.

    Returns "" in those namespaces, and the reason where none can be made.
    """
    current = _namespace_of(os.getpid())
    if os.environ.pop(_OUTER_NAMESPACE, current) != current:
        return ""
    if os.geteuid() != 0:
        return "network namespaces need root"
    for tool in ("ip", "unshare", "nsenter"):
        if shutil.which(tool) is None:
            return f"`{tool}` is missing: install iproute2 and util-linux"
    try:
        _run(["unshare", "--net", "--mount", "sh", "-c", _PROBE])
    except OSError as error:
        return str(error)
    command = ["unshare", "--net", "--mount", sys.executable, *arguments]
    return os.execvpe(command[0], command, {**os.environ, _OUTER_NAMESPACE: current})


class Network:
    """Make it only after `enter_own_namespace` has succeeded."""

    def __init__(self, hosts: Sequence[str]) -> None:
        self.addresses = {host: f"10.77.0.{n}" for n, host in enumerate((CLIENTS, *hosts), 1)}
        self._holders: list[subprocess.Popen[bytes]] = []
        self._rules: list[str] = []
        self._router = self._new_namespace()
        self._pids = {CLIENTS: os.getpid()} | {host: self._new_namespace() for host in hosts}
        _run([*_enter(self._router), "sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward"])
        for host, pid in self._pids.items():
            address = self.addresses[host]
            _ip(
                self._router,
                f"link add name {host} type veth peer name uplink netns {pid}",
                f"address add {_ROUTER_ADDRESS} peer {address} dev {host}",
                f"link set dev {host} up",
            )
            _ip(
                pid,
                "link set dev lo up",
                f"address add {address} peer {_ROUTER_ADDRESS} dev uplink",
                "link set dev uplink up",
                f"route add 10.77.0.0/24 via {_ROUTER_ADDRESS}",
            )

    def launcher(self, host: str) -> list[str]:
        """The words that make a command run on `host`."""
        return _enter(self._pids[host])

    def partition(self, one_side: Iterable[str], other_side: Sequence[str]) -> None:
        """Silently drops all packets between the two sides."""
        rules = [
            f"from {self.addresses[source]} to {self.addresses[target]} blackhole"
            for one in one_side
            for other in other_side
            for source, target in ((one, other), (other, one))
        ]
        _ip(self._router, *(f"rule add {rule}" for rule in rules))
        self._rules += rules

    def reconnect(self) -> None:
        """Ends every partition."""
        rules, self._rules = self._rules, []
        _ip(self._router, *(f"rule delete {rule}" for rule in rules))

    def close(self) -> None:
        for holder in self._holders:
            holder.communicate(timeout=_COMMAND_DEADLINE_S)

    def _new_namespace(self) -> int:
        holder = subprocess.Popen(
            ["unshare", "--net", "cat"], stdin=subprocess.PIPE, start_new_session=True
        )
        self._holders.append(holder)
        own = _namespace_of(os.getpid())
        wait_for("a new namespace", lambda: _namespace_of(holder.pid) != own, _COMMAND_DEADLINE_S)
        return holder.pid


def _namespace_of(pid: int) -> str:
    return str(Path(f"/proc/{pid}/ns/net").readlink())


def _enter(pid: int) -> list[str]:
    return ["nsenter", f"--net=/proc/{pid}/ns/net"]


def _ip(pid: int, *commands: str) -> None:
    _run([*_enter(pid), "ip", "-batch", "-"], "".join(f"{command}\n" for command in commands))


def _run(command: Sequence[str], text: str = "") -> None:
    ended = subprocess.run(
        command, input=text, capture_output=True, text=True, timeout=_COMMAND_DEADLINE_S
    )
    if ended.returncode:
        raise OSError(f"`{' '.join(command)}` failed: {ended.stderr.strip()}")
