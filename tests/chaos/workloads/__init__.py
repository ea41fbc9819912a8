"""The workloads of a run. All of them run at the same time."""

from tests.chaos.workloads.audit import Audit
from tests.chaos.workloads.compaction import Compaction
from tests.chaos.workloads.interface import Workload
from tests.chaos.workloads.locks import Locks
from tests.chaos.workloads.mixed import Mixed
from tests.chaos.workloads.mounted_files import MountedFiles
from tests.chaos.workloads.objects import Objects
from tests.chaos.workloads.racing import Racing
from tests.chaos.workloads.reencoding import Reencoding
from tests.chaos.workloads.revival import Revival
from tests.chaos.workloads.streams import Streams
from tests.chaos.workloads.subtrees import Subtrees
from tests.chaos.workloads.topic_table import TopicTable
from tests.chaos.workloads.volumes import Volumes

WORKLOADS: tuple[type[Workload], ...] = (
    Mixed,
    Racing,
    Revival,
    Audit,
    Objects,
    MountedFiles,
    Locks,
    Subtrees,
    Reencoding,
    Streams,
    TopicTable,
    Compaction,
    Volumes,
)
"""`Volumes` is last, because its check deletes the files of all. `Reencoding` comes before the
workloads whose data it changes, so that they check that data afterwards."""
