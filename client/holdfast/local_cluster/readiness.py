"""Checks whether the daemons of a local cluster are serving, and waits until they are."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence

from holdfast.errors import DeadlineExceeded
from holdfast.local_cluster.daemon_process import DaemonProcess
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.runtime.progress import START_S_MAX, StartProgress
from holdfast_proto import meta_pb2 as pb


def wait_for_start(
    what: str,
    condition: Callable[[], bool],
    starting: Callable[[], Sequence[DaemonProcess]],
    state: Callable[[], str] = str,
) -> None:
    """Waits for a condition as long as the daemons make progress. Raises DeadlineExceeded.

    Args:
        what: Names the step in the error.
        condition: Returns whether the step is done.
        starting: Returns the daemons that the step still waits for.
        state: Describes how far the step has come. A change counts as progress.
    """
    progress = StartProgress()

    def is_done() -> bool:
        if condition():
            return True
        daemons = [it for it in starting() if it.running]
        if reason := progress.failure([it.pid for it in daemons], state()):
            logs = (f"{it.name} last logged {it.log_tail().splitlines()[-1]}" for it in daemons[:1])
            found = "; ".join(filter(None, [state(), *logs]))
            raise DeadlineExceeded(
                f"the {what} {reason} ({found}): check that the machine has free memory and disk "
                "space, and try again"
            )
        return False

    wait_for(what, is_done, START_S_MAX)


def has_joined(daemon: DaemonProcess) -> bool:
    """Returns whether a data node has been given its id. Raises Unavailable if it has exited."""
    daemon.check_running()
    return (daemon.config_path.parent / "state" / "identity.json").exists()


def is_ready(daemon: DaemonProcess) -> bool:
    """Returns whether the running process has written its ready file."""
    try:
        ready = json.loads((daemon.config_path.parent / "state" / "ready.json").read_bytes())
    except FileNotFoundError:
        return False
    return daemon.running and ready["process"] == daemon.pid


def is_responsive(node: pb.NodeInfo) -> bool:
    """Returns whether a data node is up, or is draining and sends heartbeats to the leader."""
    return node.state == pb.NODE_STATE_UP or (
        node.state == pb.NODE_STATE_DRAINING and node.HasField("load")
    )


def is_settled(node: pb.NodeInfo, epoch: int) -> bool:
    """Returns whether a node has its groups and serves the newest map.

    Before that, it would refuse keys or store blocks that have to move again. A node without
    weight gets no groups.
    """
    if node.state != pb.NODE_STATE_UP:
        return True
    if node.load.epoch < epoch:
        return False
    return not node.groups_to_move and (node.groups > 0 or node.weight == 0)


def described(node: pb.NodeInfo) -> str:
    """Returns a data node's state for a message."""
    state = pb.NodeState.Name(node.state).removeprefix("NODE_STATE_").lower()
    return (
        f"node {node.id} at {node.tcp_address} is {state} with {node.groups} groups, "
        f"{node.groups_to_move} to rebalance, at map epoch {node.load.epoch}"
    )
