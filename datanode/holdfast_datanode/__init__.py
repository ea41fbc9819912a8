"""The data node's daemon: joins the cluster, follows its map, and runs the native node.

This package only controls the native node. Block data never passes through it.
"""

from holdfast_datanode.config import DataNodeConfig, load_config
from holdfast_datanode.daemon import DataNode

__all__ = ["DataNode", "DataNodeConfig", "load_config"]
