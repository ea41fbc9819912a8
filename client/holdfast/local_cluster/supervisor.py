"""Restarts the daemons that exit. One that keeps failing does not stop the others."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence

from holdfast.errors import Unavailable
from holdfast.local_cluster.daemon_process import DaemonProcess

RESTARTS_MAX = 5
"""The most restarts of one daemon within `RESTART_WINDOW_S`. After that, it stays stopped."""
RESTART_WINDOW_S = 60.0
EXIT_REMOVED = 3
"""The exit code of a data node that an operator has removed (docs/operations/data-nodes.md)."""


class Supervisor:
    """Restarts the daemons of one cluster, and describes each action to `report`."""

    def __init__(
        self,
        members: Sequence[DaemonProcess],
        data_nodes: Sequence[DaemonProcess],
        report: Callable[[str], None],
        monotonic_s: Callable[[], float] = time.monotonic,
        gateways: Iterable[DaemonProcess] = (),
    ) -> None:
        self._members = members
        self._data_nodes = data_nodes
        self._gateways = list(gateways)
        self._report = report
        self._monotonic_s = monotonic_s
        self._restarts: dict[str, list[float]] = {}
        self._left: set[str] = set()

    def look(self) -> None:
        """Restarts the daemons that have exited. Raises Unavailable if no metadata node can run."""
        for daemon in (*self._members, *self._data_nodes, *self._gateways):
            if daemon.running:
                self._left.discard(daemon.name)
            elif daemon.name not in self._left:
                self._see_to(daemon)
        if self._left.issuperset(member.name for member in self._members):
            last = self._members[-1]
            raise Unavailable(
                f"no metadata node is running; {last.log_path} says:\n{last.log_tail()}"
            )

    def _see_to(self, daemon: DaemonProcess) -> None:
        now_s = self._monotonic_s()
        before = self._restarts.get(daemon.name, [])
        times = [then for then in before if now_s - then < RESTART_WINDOW_S]
        if daemon in self._data_nodes and daemon.exit_code == EXIT_REMOVED:
            self._left.add(daemon.name)
            self._report(
                f"{daemon.name} was removed from the cluster and has exited; at the next start it "
                "joins as a new node"
            )
        elif len(times) >= RESTARTS_MAX:
            self._left.add(daemon.name)
            self._report(
                f"{daemon.name} exited {RESTARTS_MAX + 1} times within {RESTART_WINDOW_S:g} s and "
                f"will not be restarted; its log {daemon.log_path} says:\n"
                f"{daemon.log_tail()}"
            )
        else:
            self._restarts[daemon.name] = [*times, now_s]
            self._report(f"{daemon.name} exited with status {daemon.exit_code}: restarting it")
            try:
                daemon.start()
            except Unavailable as error:  # The next call of `look` tries again.
                self._report(error.message)
