"""The gateway processes of a local cluster."""

from __future__ import annotations

from holdfast.local_cluster.daemon_configs import gateway_config
from holdfast.local_cluster.daemon_process import DaemonProcess
from holdfast.local_cluster.directory import ClusterDirectory, Ports


def gateway_process(directory: ClusterDirectory, ports: Ports, gateway: str) -> DaemonProcess:
    """Writes a gateway's configuration, and returns its process, which is not started yet."""
    name = f"gateway-{gateway}"
    config = gateway_config(directory, ports, gateway)
    config.with_name("ready").unlink(missing_ok=True)
    log = directory.path / f"{name}.log"
    return DaemonProcess(name, f"holdfast_gateways.{gateway}", config, log)


def is_serving(gateway: DaemonProcess) -> bool:
    """Returns whether the process has written its ready file. Raises Unavailable if it exited."""
    gateway.check_running()
    ready = gateway.config_path.with_name("ready")
    return ready.exists() and ready.read_text() == f"{gateway.pid}\n"
