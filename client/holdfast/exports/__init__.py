"""Copies of volumes in other object stores. It needs the extra `buckets`.

    from holdfast import exports

    exports.export_volume(cluster, "datasets", "s3://backups/datasets", keep=14)
    exports.import_volume(another_cluster, "s3://backups/datasets", "datasets")

The format is described in docs/reference/formats.md.
"""

from holdfast.exports._export import (
    KEEP_DEFAULT,
    KEEP_MAX,
    ExportReport,
    export_volume,
    forget_export,
)
from holdfast.exports._format import State
from holdfast.exports._import import import_volume, list_states, verify_state
from holdfast.exports._policy import check_may_leave
from holdfast.exports._repository import check_url

__all__ = [
    "KEEP_DEFAULT",
    "KEEP_MAX",
    "ExportReport",
    "State",
    "check_may_leave",
    "check_url",
    "export_volume",
    "forget_export",
    "import_volume",
    "list_states",
    "verify_state",
]
