"""A complete cluster on this machine, whose daemons are child processes on loopback."""

from typing import TYPE_CHECKING

from holdfast_kvstore.runtime.lazy_exports import lazy_exports as _lazy_exports

_EXPORTS = {
    ".daemon_process": "DaemonProcess",
    ".layout": "LocalLayout",
    ".local_cluster": "LocalCluster local",
}
"""The names that are imported at first use, by module. Type checkers read the imports below."""

if TYPE_CHECKING:
    from holdfast.local_cluster.daemon_process import DaemonProcess
    from holdfast.local_cluster.layout import LocalLayout
    from holdfast.local_cluster.local_cluster import LocalCluster, local
else:
    __getattr__, __dir__ = _lazy_exports(__name__, _EXPORTS)

__all__ = ["DaemonProcess", "LocalCluster", "LocalLayout", "local"]
