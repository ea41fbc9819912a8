"""What the tests of TLS and encryption share."""

import tomllib
from contextlib import ExitStack

import tomli_w

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.faults.tcp_proxy import TcpProxy


def configure(daemon, **settings):
    """Replaces top-level settings or tables of a daemon's file. None removes one."""
    values = tomllib.loads(daemon.config_path.read_text()) | settings
    daemon.config_path.write_text(tomli_w.dumps({k: v for k, v in values.items() if v is not None}))


def layout_of(data_nodes, secure):
    return holdfast.LocalLayout(
        data_nodes=data_nodes,
        arena_mib=64,
        flash_mib=128,
        gc_grace_s=4,
        down_after_ms=15_000,
        tls=secure,
        encryption=secure,
    )


def failure_of(daemon):
    """Starts a daemon that must refuse to run, and returns its last words."""
    daemon.start()
    wait_for(f"the exit of {daemon.name}", lambda: not daemon.running, 120)
    assert daemon.exit_code > 0
    return daemon.log_path.read_text().splitlines()[-1]


def durable_bytes(local):
    return [node.load.durable_used_bytes for node in local.admin.list_nodes().nodes]


def record_traffic(local, stack: ExitStack):
    """Puts a recording proxy before each data node, and returns the proxies."""
    proxies = []
    for daemon in local.data_nodes:
        listen = tomllib.loads(daemon.config_path.read_text())["listen"]
        proxies.append(stack.enter_context(TcpProxy(listen, record=True)))
        configure(daemon, advertise=proxies[-1].address)
        daemon.restart()
    local.wait_for_nodes(len(proxies))
    return proxies
