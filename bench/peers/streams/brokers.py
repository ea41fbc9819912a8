"""One node of Holdfast, and one of Apache Kafka."""

from __future__ import annotations

import subprocess
from typing import Any

import holdfast
from bench.peers.gateways.store import TIMEOUT_S, Node
from ops.programs import find
from tests.support.servers import free_port, is_listening

Settings = dict[str, Any]


class Holdfast(Node):
    """One metadata node, one data node and one gateway, which always sync."""

    def start(self) -> Settings:
        """Returns the settings of a client."""
        layout = holdfast.LocalLayout(arena_mib=1024, durable_flash=True, serve=("kafka",))
        self._local = self.stack.enter_context(holdfast.LocalCluster(layout, self.folder / "data"))
        return {
            "bootstrap.servers": self._local.gateway_address("kafka"),
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": self._local.tenant,
            "sasl.password": self._local.key,
        }

    def pids(self) -> dict[str, int]:
        daemons = (*self._local.members, *self._local.data_nodes, *self._local.gateways.values())
        return {daemon.name: daemon.pid for daemon in daemons}


class Kafka(Node):
    """One process as broker and controller, with the JVM options of Kafka's start script."""

    def start(self) -> Settings:
        """Returns the settings of a client."""
        port, controller = free_port(), free_port()
        settings = {
            "process.roles": "broker,controller",
            "node.id": 1,
            "controller.quorum.voters": f"1@127.0.0.1:{controller}",
            "listeners": f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}",
            "controller.listener.names": "CONTROLLER",
            "log.dirs": self.folder / "data",
            "offsets.topic.replication.factor": 1,
            "offsets.topic.num.partitions": 1,
            "group.initial.rebalance.delay.ms": 0,
        }
        path = self.folder / "server.properties"
        path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        java = ("java", "-cp", f"{find('kafka-peer')}/*")
        storage = ("kafka.tools.StorageTool", "format", "-t", "holdfastBenchmark0000w", "-c", path)
        subprocess.run((*java, *storage), check=True, capture_output=True, timeout=TIMEOUT_S)
        options = ("-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20")
        self.spawn("kafka", (*java, *options, "kafka.Kafka", path), lambda: is_listening(port))
        return {"bootstrap.servers": f"127.0.0.1:{port}"}
