"""The code that clients, metadata nodes and data nodes share.

Values and errors are exported here. The modules `placement`, `secret` and `tickets` are
exported whole, because their functions' short names need the module's name in front.
"""

from typing import TYPE_CHECKING

from holdfast_kvstore.errors import *
from holdfast_kvstore.runtime.lazy_exports import lazy_exports as _lazy_exports

_EXPORTS = {
    ".cluster.cluster_map": "HOLE Capacity ClusterMap Node NodeState",
    ".cluster.map_codec": "decode_map encode_map",
    ".cluster.redundancy": "Redundancy",
    ".cluster.spaces": "SpaceSpec check_name",
    ".policies": "LIMITS TIMES Limits Times",
    ".security": "secret tickets",
    ".security.secret": "ReplayCache Secret load_secret",
    ".security.tickets": "Ticket TicketKind",
    ".segments": "HasBytes Plane Segments contiguous",
}
"""The names to import lazily, by module. The imports below repeat them for type checkers."""

if TYPE_CHECKING:
    from holdfast_kvstore import errors, placement
    from holdfast_kvstore.cluster.cluster_map import HOLE, Capacity, ClusterMap, Node, NodeState
    from holdfast_kvstore.cluster.map_codec import decode_map, encode_map
    from holdfast_kvstore.cluster.redundancy import Redundancy
    from holdfast_kvstore.cluster.spaces import SpaceSpec, check_name
    from holdfast_kvstore.policies import LIMITS, TIMES, Limits, Times
    from holdfast_kvstore.security import secret, tickets
    from holdfast_kvstore.security.secret import ReplayCache, Secret, load_secret
    from holdfast_kvstore.security.tickets import Ticket, TicketKind
    from holdfast_kvstore.segments import HasBytes, Plane, Segments, contiguous
else:
    __getattr__, __dir__ = _lazy_exports(__name__, _EXPORTS)

__all__ = [
    "HOLE",
    "LIMITS",
    "TIMES",
    "AlreadyExists",
    "Busy",
    "Capacity",
    "Closed",
    "ClusterMap",
    "ConditionFailed",
    "ConfigInvalid",
    "Corrupt",
    "DeadlineExceeded",
    "Expired",
    "FailedPrecondition",
    "ForkedError",
    "HasBytes",
    "HoldfastError",
    "Internal",
    "InvalidArgument",
    "IsADirectory",
    "Limits",
    "MergeConflict",
    "Node",
    "NodeState",
    "NotADirectory",
    "NotEmpty",
    "NotFound",
    "NotLeader",
    "OutcomeUnknown",
    "PermissionDenied",
    "Plane",
    "QuotaExceeded",
    "Redundancy",
    "ReplayCache",
    "Secret",
    "Segments",
    "SpaceMismatch",
    "SpaceSpec",
    "StaleEpoch",
    "StorageFull",
    "Ticket",
    "TicketKind",
    "Times",
    "Unauthenticated",
    "Unavailable",
    "Unsupported",
    "VersionSkew",
    "WrongCluster",
    "WrongNode",
    "check_name",
    "contiguous",
    "decode_map",
    "encode_map",
    "errors",
    "load_secret",
    "placement",
    "secret",
    "tickets",
]
