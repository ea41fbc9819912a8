"""The faults of a run.

A fault is a function that injects it, holds it for a while and undoes it. It takes every choice
from the `Random` that it is given. The next fault may begin before the cluster has healed.
"""

from collections.abc import Callable
from random import Random

from tests.chaos.faults import (
    absences,
    capacity,
    disk,
    gateways,
    leader,
    membership,
    partition,
    sickness,
)
from tests.chaos.world import World

Fault = Callable[[World, Random], None]

FAULTS: dict[str, Fault] = {
    "kill": absences.kill,
    "restart": absences.restart,
    "pause": absences.pause,
    "two_away": absences.two_away,
    "overlap": absences.overlap,
    "out": absences.out,
    "disk": disk.replace_disk,
    "leader": leader.kill_leader,
    "join": membership.join,
    "drain": membership.drain,
    "full": capacity.run_full,
    "partition": partition.partition_data_nodes,
    "leader_partition": partition.partition_leader,
    "s3_gateway": gateways.kill_s3_gateway,
    "kafka_gateway": gateways.kill_kafka_gateway,
    "sql_gateway": gateways.kill_sql_gateway,
    "mount": gateways.kill_mounts,
    "mount_pause": gateways.pause_mounts,
    "hung_disk": sickness.hung_disk,
    "slow_disk": sickness.slow_disk,
    "stutter": sickness.stutter,
    "wrong_clock": sickness.wrong_clock,
    "full_file_system": sickness.full_file_system,
}
NEED_DISK = ("hung_disk", "slow_disk", "full_file_system")
NEED_MOUNTS = ("mount", "mount_pause")
NEED_NETWORK = ("partition", "leader_partition")
