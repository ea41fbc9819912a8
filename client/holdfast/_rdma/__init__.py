"""The client's side of RDMA, over pyverbs (docs/operations/rdma.md).

Each cluster object has one `RdmaDriver` thread. It creates queue pairs, registers memory and sends
messages for the native client, and forwards the messages that arrive. Data nodes move the payload
with one-sided reads and writes.
"""

from holdfast._rdma.driver import RdmaDriver
from holdfast._rdma.verbs import Verbs, find_verbs

__all__ = ["RdmaDriver", "Verbs", "find_verbs"]
