"""The data node's background jobs. Each has a thread of its own, and can be paced and paused."""

from holdfast_datanode.workers.budget import Budget
from holdfast_datanode.workers.expire import ExpireWorker
from holdfast_datanode.workers.flash_watch import FlashWatch
from holdfast_datanode.workers.rebalance import RebalanceWorker
from holdfast_datanode.workers.rebuild import RebuildWorker
from holdfast_datanode.workers.release import ReleaseWorker
from holdfast_datanode.workers.repair import RepairBudgets, RepairWorker
from holdfast_datanode.workers.retention import RetentionWorker
from holdfast_datanode.workers.scrub import ScrubWorker

__all__ = [
    "Budget",
    "ExpireWorker",
    "FlashWatch",
    "RebalanceWorker",
    "RebuildWorker",
    "ReleaseWorker",
    "RepairBudgets",
    "RepairWorker",
    "RetentionWorker",
    "ScrubWorker",
]
