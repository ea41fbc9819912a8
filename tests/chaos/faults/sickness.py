"""A data node stays up and stops working. Writes must go on, and the status must name the cause."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_proto import meta_pb2 as pb
from tests.chaos.cluster import Daemon
from tests.chaos.history import Violation
from tests.chaos.world import REPAIR_QUIET_S, World
from tests.support.faults.stutter import stuttering

_DEADLINE_S = 60
_DELAY_S = 1.2
"""Far above the delays of a machine that the workloads saturate, and below `DOWN_AFTER_S`."""
_PUTS = 6
"""The puts of several chunks that each volume must take in a row, so that all nodes take part."""
_REDUNDANCIES = ("mirror:2", "ec:4+2")


def hung_disk(world: World, random: Random) -> None:
    _suffer(world, random, world.cluster.data_nodes[0], world.cluster.disk.hung(), "unresponsive")


def slow_disk(world: World, random: Random) -> None:
    fault = world.cluster.disk.slow(_DELAY_S)
    _suffer(world, random, world.cluster.data_nodes[0], fault, "disk", is_slow=True)


def stutter(world: World, random: Random) -> None:
    node = random.choice(world.cluster.data_nodes)
    _suffer(world, random, node, stuttering(node.pid, _DELAY_S, 0.1), "stutters", is_slow=True)


def wrong_clock(world: World, random: Random) -> None:
    node, shift_s = random.choice(world.cluster.data_nodes), random.choice((90, 86_400, -86_400))
    fault = world.cluster.clock.shifted(node.pid, shift_s)
    _suffer(world, random, node, fault, "ahead" if shift_s > 0 else "behind", stays=True)


def full_file_system(world: World, random: Random) -> None:
    node = world.cluster.data_nodes[0]
    _suffer(world, random, node, world.cluster.disk.full(), "is full", stays=True)


def _suffer(world, random, node: Daemon, fault, words, *, is_slow=False, stays=False) -> None:
    """The cluster is repaired first, so that the data can spare the node."""
    world.heal(REPAIR_QUIET_S / 2)
    stays |= is_slow and world.has_single_space
    timeouts = holdfast.Timeouts(metadata_s=30, file_s=10)
    with world.cluster.connect("tcp", timeouts) as cluster:
        volumes = [
            cluster.volume(f"sick-{number}", create=True, redundancy=redundancy)
            for number, redundancy in enumerate(_REDUNDANCIES)
        ]
        world.note(f"{node.name} gets sick")
        with fault:
            began_s = world.now()
            try:
                wait_for("a report", lambda: _is_named(world, node, words), _DEADLINE_S)
                world.note(f"{node.name} was named after {world.now() - began_s:.0f} s")
                if not stays:
                    wait_for("its exclusion", lambda: not _is_up(world, node), _DEADLINE_S)
                    world.note(f"{node.name} was down after {world.now() - began_s:.0f} s")
                wait_for("puts", lambda: _takes_puts(volumes, random), _DEADLINE_S)
            except holdfast.DeadlineExceeded as error:
                world.violations.append(Violation("writes_stopped", f"{node.name}: {error}"))
            if stays and not _is_up(world, node) and not is_slow:
                message = f"{node.name} was taken out of service, although it serves"
                world.violations.append(Violation("needless_exclusion", message))
            world.hold(random.uniform(0, 3))
        world.note(f"{node.name} is healthy again")
        for volume in volumes:
            cluster.delete_volume(volume.name, force=True)


def _is_named(world, node, words) -> bool:
    world.hold(0.5)
    subject = f"data node {world.cluster.node_info(node).id} "
    problems = world.cluster.admin.status().problems
    return any(subject in part and words in part for it in problems for part in it.found.split(";"))


def _is_up(world, node) -> bool:
    world.hold(0.25)
    return world.cluster.node_info(node).state == pb.NODE_STATE_UP


def _takes_puts(volumes, random) -> bool:
    with suppress(holdfast.Busy, holdfast.Unavailable, holdfast.DeadlineExceeded):
        for volume in volumes:
            files = {f"file-{number}": random.randbytes(200_000) for number in range(_PUTS)}
            volume.batch.put(files)
            assert volume.batch.get(files) == list(files.values())
        return True
    return False
