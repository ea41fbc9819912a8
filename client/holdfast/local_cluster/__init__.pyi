from .daemon_process import DaemonProcess as DaemonProcess
from .layout import LocalLayout as LocalLayout
from .local_cluster import LocalCluster as LocalCluster
from .local_cluster import local as local
