"""A local cluster whose first data node can be made sick. It needs root."""

import json
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

import holdfast
from tests.support.faults.clock import ShiftedClock
from tests.support.faults.own_disk import OwnDisk
from tests.support.faults.stutter import stuttering
from tests.support.processes import ExecutedDaemon

CLOCK_AHEAD_S = 2 * 3600


class SickCluster:
    """`faults` has, by name, the functions that return a context manager for each fault."""

    def __init__(self, stack, layout):
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="sick-")))
        self.disk = OwnDisk(folder, layout.flash_mib + 96)
        stack.callback(self.disk.close)
        self.local = stack.enter_context(holdfast.LocalCluster(layout))
        first, clock = self.local.data_nodes[0], ShiftedClock(folder)
        self.node_id = node_id_of(first)
        first.stop()
        self.disk.adopt(*map(first.config_path.with_name, ("flash", "state")))
        self.node = ExecutedDaemon(
            first.name, "holdfast_datanode", first.config_path, first.log_path
        )
        self.node.launcher = clock.launcher
        stack.callback(self.node.kill)
        self.node.start()
        self.local.data_nodes[0] = self.node
        self.local.wait_for_nodes(layout.data_nodes)
        self.faults = {
            "hung_disk": self.disk.hung,
            "slow_disk": self.disk.slow,
            "stutter": lambda: stuttering(self.node.pid),
            "long_pauses": lambda: stuttering(self.node.pid, 2, 1),
            "wrong_clock": lambda: clock.shifted(self.node.pid, CLOCK_AHEAD_S),
            "full_file_system": self.disk.full,
        }

    def state(self):
        return next(it.state for it in self.local.admin.list_nodes().nodes if it.id == self.node_id)


def node_id_of(daemon):
    return json.loads((daemon.config_path.with_name("state") / "ready.json").read_bytes())["node"]


@contextmanager
def sick_cluster(**layout):
    with ExitStack() as stack:
        yield SickCluster(
            stack, holdfast.LocalLayout(**{"arena_mib": 64, "flash_mib": 128} | layout)
        )
