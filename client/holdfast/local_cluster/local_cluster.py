"""Starts, controls and stops a cluster of child processes."""

from __future__ import annotations

import contextlib
import os
import weakref
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path

from holdfast._cluster import Cluster
from holdfast._connect import connect
from holdfast._limits import Limits, Timeouts
from holdfast._meta.admin import AdminClient
from holdfast._session import Transport
from holdfast.errors import (
    AlreadyExists,
    ConfigInvalid,
    DeadlineExceeded,
    FailedPrecondition,
    HoldfastError,
    NotFound,
)
from holdfast.local_cluster.daemon_configs import (
    data_node_config,
    gateway_process,
    is_serving,
    loopback,
    member_config,
    reset_if_removed,
)
from holdfast.local_cluster.daemon_process import DaemonProcess
from holdfast.local_cluster.directory import ClusterDirectory, Ports, write_private
from holdfast.local_cluster.layout import LocalLayout
from holdfast.local_cluster.readiness import (
    described,
    has_joined,
    is_ready,
    is_responsive,
    is_settled,
    wait_for_start,
)
from holdfast.local_cluster.security import create_credentials
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.security.secret import load_api_key, load_secret
from holdfast_kvstore.settings.config_file import expand_home
from holdfast_metanode.upgrade.rules import is_own_level
from holdfast_proto import meta_pb2 as pb

_running: weakref.WeakSet[LocalCluster] = weakref.WeakSet()
ADMIN_DEADLINE_S = 20.0
"""The deadline of an admin call. It is generous because starting all daemons loads the machine."""
START_DEADLINE_S = 60.0
"""The default deadline of `wait_for_members`."""


def local(
    data_nodes: int = 1,
    metadata_nodes: int = 1,
    arena_mib: int = 256,
    directory: Path | str | None = None,
    *,
    flash_mib: int | None = None,
    tenant: str = "local",
    spin_us: int | None = None,
    serve: Sequence[str] = (),
    tls: bool = False,
    encryption: bool = False,
    schema_registries: Sequence[str] = (),
) -> LocalCluster:
    """Returns a cluster on this machine for notebooks and tests, with daemons as child processes.

        with holdfast.local(data_nodes=2) as local, local.connect() as cluster:
            space = cluster.space("demo", block_bytes=4096, create=True)

    Entering the `with` block starts the daemons and waits until they serve, and leaving it stops
    them. They also exit if this process dies.

    Args:
        data_nodes: The number of data nodes, up to 64.
        metadata_nodes: The number of metadata nodes: 1, 3 or 5.
        arena_mib: Each data node's memory for blocks in MiB, a multiple of 16.
        directory: The folder that keeps the state across restarts. The default is a temporary one.
        flash_mib: The size of each data node's flash file in MiB; 0 means memory only. By default,
            a sparse file of up to 8 GiB holds volumes and durable spaces, and no cache.
        tenant: The name of the tenant that is created with the cluster.
        spin_us: Microseconds that data nodes poll for work before they sleep. By default they poll
            briefly, and only while small requests follow each other closely.
        serve: The gateways to run, such as `["grpc"]`. See `LocalCluster.gateway_address`.
        tls: Whether data nodes require TLS over TCP.
        encryption: Whether flash and metadata are encrypted at rest.
        schema_registries: The URLs of the schema registries that topics' tables may use.

    Raises:
        InvalidArgument: An argument is out of range.
        Unavailable: On entering, a daemon exited. The message has the end of its log.
        DeadlineExceeded: On entering, the start made no progress for a minute.
    """
    layout = LocalLayout(
        data_nodes=data_nodes,
        metadata_nodes=metadata_nodes,
        arena_mib=arena_mib,
        flash_mib=flash_mib or 0,
        durable_flash=flash_mib is None,
        tenant=tenant,
        spin_us=spin_us,
        serve=serve,
        tls=tls,
        encryption=encryption,
        schema_registries=schema_registries,
    )
    return LocalCluster(layout, directory)


class LocalCluster:
    """The daemons of a local cluster, and its addresses and credentials. See `holdfast.local`."""

    def __init__(self, layout: LocalLayout, directory: Path | str | None = None) -> None:
        self.layout = layout
        self.members: list[DaemonProcess] = []
        """The metadata nodes. The one with id n is `members[n - 1]`."""
        self.data_nodes: list[DaemonProcess] = []
        """The data nodes, in the order in which they were started."""
        self.gateways: dict[str, DaemonProcess] = {}
        """The gateways that the layout serves, by name."""
        self._where = None if directory is None else expand_home(directory)
        self._directory: ClusterDirectory | None = None
        self._ports = Ports((), ())
        self._key = ""
        self._admin: AdminClient | None = None
        self._interruptible: Callable[[], AbstractContextManager[None]] = contextlib.nullcontext

    # ------------------------------------------------------------------------ addresses and keys

    @property
    def address(self) -> str:
        """The addresses of the metadata nodes, separated by commas."""
        return ",".join(loopback(port) for port in self._ports.metadata)

    def gateway_address(self, name: str) -> str:
        """Returns the `host:port` of a gateway, such as "grpc". Raises NotFound if none runs."""
        if name not in self.gateways:
            raise NotFound(f"no {name} gateway was started: pass serve=[{name!r}], and start it")
        return loopback(self._ports.gateways[name])

    @property
    def tenant(self) -> str:
        """The name of the tenant that was created with the cluster."""
        return self.layout.tenant

    @property
    def key(self) -> str:
        """The tenant's API key."""
        return self._key

    @property
    def directory(self) -> Path:
        """The folder with configurations, logs and state. Raises ConfigInvalid before `start`."""
        return self._files.path

    @property
    def secret_path(self) -> Path:
        """The file with the cluster secret. Raises ConfigInvalid before `start`."""
        return self._files.secret_path

    @property
    def admin(self) -> AdminClient:
        """A client for the calls of operators. Raises ConfigInvalid before `start`."""
        if self._admin is None:
            raise ConfigInvalid("this local cluster was not started: use it in a with statement")
        return self._admin

    @property
    def _files(self) -> ClusterDirectory:
        if self._directory is None:
            raise ConfigInvalid("this local cluster was not started: use it in a with statement")
        return self._directory

    def connect(
        self,
        *,
        transport: Transport = "auto",
        connections_per_node: int | None = None,
        spin_us: int | None = None,
        timeouts: Timeouts | None = None,
        limits: Limits | None = None,
    ) -> Cluster:
        """Connects as the cluster's tenant. The arguments are those of `holdfast.connect`."""
        return connect(
            self.address,
            tenant=self.tenant,
            key=self.key,
            transport=transport,
            connections_per_node=connections_per_node,
            spin_us=spin_us,
            timeouts=timeouts,
            limits=limits,
            rdma_device=self.layout.rdma_device,
        )

    # ------------------------------------------------------------------------ start and stop

    def start(
        self,
        report: Callable[[str], None] | None = None,
        interruptible: Callable[[], AbstractContextManager[None]] = contextlib.nullcontext,
    ) -> None:
        """Starts every daemon and waits until all of them serve. On failure it stops them again.

        Args:
            report: Receives a description of each step, once the folder is locked and validated.
            interruptible: A context manager that is entered around every wait, and may abort the
                wait with an exception. Folders and processes are created only outside it.

        Raises:
            FailedPrecondition: The cluster is already running.
            Unavailable: A daemon exited.
            DeadlineExceeded: The start made no progress for a minute.
        """
        if self in _running:
            raise FailedPrecondition("this local cluster is already running: stop it first")
        say = report or (lambda step: None)
        self._interruptible = interruptible
        try:
            new = self._start_members(say)
            self._make_tenant(say)
            self._start_data_nodes(say, new)
            if not new:
                self._raise_level()
            self._start_gateways(say)
        except BaseException:
            self.stop()
            raise

    def _start_members(self, say: Callable[[str], None]) -> bool:
        """Starts the metadata nodes. Returns True if the cluster is new."""
        self.members.clear()  # Forget the daemons of an earlier start.
        self.data_nodes.clear()
        self._directory = directory = ClusterDirectory(self._where)
        _running.add(self)
        directory.lock()
        create_credentials(directory, self.layout)
        new = directory.is_new()
        ports = directory.create(self.layout) if new else directory.reopen(self.layout)
        self._ports = ports
        self._admin = AdminClient(
            [loopback(port) for port in ports.metadata],
            load_secret(f"file:{directory.secret_path}"),
            ADMIN_DEADLINE_S,
        )
        for member in range(1, self.layout.metadata_nodes + 1):
            config = member_config(directory, self.layout, ports, member)
            self.members.append(self._daemon(f"meta-{member}", "holdfast_metanode", config))
        for node in range(1, self.layout.data_nodes + 1):
            config = data_node_config(directory, self.layout, ports, node)
            self.data_nodes.append(self._daemon(f"data-{node}", "holdfast_datanode", config))
        self.gateways = {
            name: gateway_process(directory, self.layout, ports, name) for name in self.layout.serve
        }
        say(f"starting {len(self.members)} metadata node(s)")
        for daemon in self.members:
            daemon.start()
        for daemon in (*self.data_nodes, *self.gateways.values()):
            daemon.load()
        with self._interruptible():
            wait_for_start("election of a metadata leader", self._has_leader, lambda: self.members)
        return new

    def _daemon(self, name: str, module: str, config: Path) -> DaemonProcess:
        return DaemonProcess(name, module, config, self._files.path / f"{name}.log")

    def _has_leader(self) -> bool:
        for daemon in self.members:
            daemon.check_running()
        found = self._status()
        return found is not None and found.leader_id != 0 and found.epoch > 0

    def _make_tenant(self, say: Callable[[str], None]) -> None:
        path = self._files.key_path
        if path.exists():
            self._key = load_api_key(f"file:{path}")
            return
        say(f"creating tenant {self.layout.tenant}")
        with self._interruptible():
            try:
                self._key = self.admin.create_tenant(self.layout.tenant).api_key
            except AlreadyExists:
                # The tenant exists but its key file is lost, so issue another key.
                self._key = self.admin.rotate_key(self.layout.tenant).api_key
        write_private(path, self._key)

    def _start_data_nodes(self, say: Callable[[str], None], new: bool) -> None:
        say(f"starting {len(self.data_nodes)} data node(s)")
        self._reset_removed_nodes()
        for daemon in self.data_nodes:
            daemon.start()
            if new and daemon is not self.data_nodes[-1]:
                # Start the nodes one by one, so that data-2 joins second and gets the id 2.
                self._wait_for(daemon, has_joined)
        with self._interruptible():
            self.wait_for_nodes(len(self.data_nodes))

    def _reset_removed_nodes(self) -> None:
        if self.layout.durable_flash and not self.layout.flash_mib:
            node_ids = {node.id for node in self.admin.list_nodes().nodes}
            for daemon in self.data_nodes:
                reset_if_removed(daemon.config_path.parent, node_ids)

    def _raise_level(self) -> None:
        """Gives a folder of an earlier release the feature level of this one."""

        def are_registered() -> bool:
            return (found := self._status()) is not None and is_own_level(found.level_max)

        with self._interruptible():
            wait_for_start("registration of the members", are_registered, lambda: self.members)
            found = self.admin.status()
            if found.level < found.level_max:
                self.admin.raise_level(found.level_max)

    def _start_gateways(self, say: Callable[[str], None]) -> None:
        for name, daemon in self.gateways.items():
            say(f"starting the {name} gateway at {self.gateway_address(name)}")
            daemon.start()
        for daemon in self.gateways.values():
            self._wait_for(daemon, is_serving)

    def _wait_for(self, daemon: DaemonProcess, condition: Callable[[DaemonProcess], bool]) -> None:
        with self._interruptible():
            wait_for_start(f"start of {daemon.name}", partial(condition, daemon), lambda: [daemon])

    def wait_for_nodes(self, count: int, deadline_s: float | None = None) -> None:
        """Waits until data nodes serve the newest map and rebalancing has finished.

        Args:
            count: The number of data nodes to wait for.
            deadline_s: Seconds to wait. By default, the wait ends after a minute without progress.

        Raises:
            DeadlineExceeded: The deadline passed. The message has the state of every node.
            Unavailable: A daemon exited.
        """
        seen: list[pb.NodeInfo] = []

        def are_serving() -> bool:
            for daemon in self.data_nodes:
                if daemon.exit_code is not None and count == len(self.data_nodes):
                    daemon.check_running()
            try:
                listed = self.admin.list_nodes()
            except HoldfastError as error:
                if not error.retryable:
                    raise
                return False
            seen[:] = listed.nodes
            settled = all(is_settled(node, listed.epoch) for node in seen)
            # Check the ready files too, as the leader lists a killed node as up until it times out.
            ready = sum(map(is_ready, self.data_nodes))
            return min(ready, sum(map(is_responsive, seen))) >= count and settled

        def starting() -> list[DaemonProcess]:
            return [daemon for daemon in self.data_nodes if not is_ready(daemon)]

        def states() -> str:
            return "; ".join(map(described, seen)) or "no data node has joined"

        what = f"start of {count} data nodes"
        if deadline_s is None:
            wait_for_start(what, are_serving, starting, states)
            return
        try:
            wait_for(what, are_serving, deadline_s)
        except DeadlineExceeded as error:
            raise DeadlineExceeded(f"{error.message}: {states()}") from None

    def wait_for_members(self, deadline_s: float = START_DEADLINE_S) -> None:
        """Waits until there is a leader that reaches every member. Raises DeadlineExceeded."""

        def are_reachable() -> bool:
            found = self._status()
            return (
                found is not None
                and found.leader_id != 0
                and all(member.reachable for member in found.members)
            )

        wait_for("contact with all metadata nodes", are_reachable, deadline_s)

    def _status(self) -> pb.StatusReply | None:
        try:
            return self.admin.status()
        except HoldfastError as error:
            if not error.retryable:
                raise
            return None

    def leader(self) -> DaemonProcess:
        """Returns the current Raft leader. Raises Unavailable if there is none."""
        return self.members[self.admin.status().leader_id - 1]

    def restart(self) -> None:
        """Restarts every daemon and waits until all of them serve. Raises the errors of `start`.

        Blocks that were only in memory are lost.
        """
        self._stop_daemons()
        for daemon in self.members:
            daemon.start()
        wait_for_start("election of a metadata leader", self._has_leader, lambda: self.members)
        self._reset_removed_nodes()
        for daemon in self.data_nodes:
            daemon.start()
        self.wait_for_nodes(len(self.data_nodes))
        self._start_gateways(lambda step: None)

    def _stop_daemons(self) -> None:
        """Stops each daemon before those that it calls, so that it can finish its work."""
        for daemons in (list(self.gateways.values()), self.data_nodes, self.members):
            for daemon in daemons:
                daemon.ask_to_stop()
            for daemon in daemons:
                with contextlib.suppress(OSError):
                    daemon.stop()

    def stop(self) -> None:
        """Stops every daemon. It has no effect in a forked child."""
        if self not in _running:
            return
        _running.discard(self)
        self._stop_daemons()
        if self._admin is not None:
            self._admin.close()
            self._admin = None
        if self._directory is not None:
            self._directory.remove()

    def let_go(self) -> None:
        """In a forked child, releases the daemons and the folder's lock to the parent process."""
        _running.discard(self)
        for daemon in (*self.gateways.values(), *self.data_nodes, *self.members):
            daemon.let_go()
        if self._directory is not None:
            self._directory.let_go()

    def __enter__(self) -> LocalCluster:
        self.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.stop()

    def __repr__(self) -> str:
        parts = ", ".join(repr(daemon) for daemon in (*self.members, *self.data_nodes))
        return f"<LocalCluster at {self.address}: {parts}>"


def _let_go_in_child() -> None:
    for cluster in list(_running):
        cluster.let_go()


os.register_at_fork(after_in_child=_let_go_in_child)
