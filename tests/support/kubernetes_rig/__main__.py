"""`python -m tests.support.kubernetes_rig` starts the tests' cluster, and keeps it until Ctrl-C."""

import signal
from contextlib import suppress

from tests.support.kubernetes_rig.cluster import Cluster
from tests.support.kubernetes_rig.node import new_node

with suppress(KeyboardInterrupt), new_node("kept") as node:
    print(f"To use it: {node.folder}/enter kubectl get pods --all-namespaces", flush=True)
    cluster = Cluster(node)
    cluster.install()
    cluster.install_driver()
    print(f"It is ready. To run tests on it: export HOLDFAST_NODE={node.folder}", flush=True)
    signal.pause()
