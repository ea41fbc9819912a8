"""The refusal of programs that are older than the release from which a rolling upgrade starts."""

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_kvstore.version import VERSION

LEVEL_MIN = 10
"""The feature level of 0.4.0. A cluster below it is migrated before it serves."""
LEVEL_OF_CLONE_CALLS = 11
"""A metadata node of 0.4.0 ignores the fields that clients send from this level on."""
UPGRADE_STEPS = (
    "stop all nodes and clients, upgrade them, and start them (see docs/operations/upgrading.md)"
)


def older_release(who: str) -> FailedPrecondition:
    """Returns the error for such a peer. Every release knows this class, and shows its message."""
    return FailedPrecondition(
        f"{who} is older than 0.4.0, and cannot work with Holdfast {VERSION}: {UPGRADE_STEPS}"
    )


def check_cluster_level(level: int) -> None:
    """Raises FailedPrecondition for the map of metadata nodes that this release cannot use."""
    if level < LEVEL_MIN:
        raise FailedPrecondition(
            f"the cluster is at feature level {level}, and Holdfast {VERSION} needs {LEVEL_MIN}: "
            f"with 0.4.0, run `holdfast member raise-level`; otherwise {UPGRADE_STEPS}"
        )


def has_clone_calls(level: int) -> bool:
    """Returns whether every metadata node knows pulls, exclusions, expiries and their like."""
    return level >= LEVEL_OF_CLONE_CALLS
