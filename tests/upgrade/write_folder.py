"""Writes the archived data folder with whichever build of Holdfast this Python has installed.

    OLD_CHECKOUT/.venv/bin/python -m tests.upgrade.write_folder

The archive stands for the release 4c698ed, so run this only with a build of that commit. The
secret and the API keys in it belong to this throwaway cluster alone.
"""

from __future__ import annotations

import secrets
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import holdfast
from holdfast._admin import AdminClient
from holdfast.local_cluster.directory import write_private
from holdfast.local_cluster.layout import free_ports
from holdfast.local_cluster.toml_text import toml_text
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore import load_secret
from holdfast_proto import meta_pb2 as pb
from tests.support.patience import PATIENT
from tests.upgrade import folder_contents as contents
from tests.upgrade.folder_contents import COMPLETED, DELETED, KEPT, REPLACED, StoredSpace

_DEADLINE_S = 120
_HOST = "127.76.69.1"
"""The metadata keeps the old addresses. No other test listens on this one."""

Spaces = dict[StoredSpace, holdfast.Space]


def configure(folder: Path, member: str, ports: list[int]) -> list[holdfast.DaemonProcess]:
    """The folders of `LocalCluster`, without Unix sockets: the metadata would keep their paths."""
    secret = f"file:{folder / 'cluster.secret'}"
    members: list[dict[str, str | int]] = [{"id": 1, "address": member}]
    configs = {
        "meta-1": toml_text(
            {
                "member": {"id": 1, "data": folder / "meta-1" / "state", "listen": member},
                "cluster": {"secret": secret, "initial_members": members, "groups": 64},
                "nodes": {"down_after_ms": 60_000},
            }
        )
    }
    for number, port in enumerate(ports, 1):
        configs[f"data-{number}"] = toml_text(
            {
                "data_directory": "state",
                "members": [member],
                "secret": secret,
                "listen": f"{_HOST}:{port}",
                "host": f"data-{number}",
                "arena_mib": contents.ARENA_MIB,
                "flash": {"path": "flash", "size_mib": contents.FLASH_MIB},
                "rdma": {"enabled": False},
            }
        )
    daemons = []
    for name, config in configs.items():
        path = folder / name / "config.toml"
        path.parent.mkdir()
        path.write_text(config)
        module = "holdfast_metanode" if name == "meta-1" else "holdfast_datanode"
        daemons.append(holdfast.DaemonProcess(name, module, path, folder / f"{name}.log"))
    return daemons


def wait_until_up(admin: AdminClient) -> None:
    def is_settled() -> bool:
        listed = admin.list_nodes()
        up = [node for node in listed.nodes if node.state == pb.NODE_STATE_UP]
        return len(up) == contents.DATA_NODES and all(
            node.groups and not node.groups_to_move and node.load.epoch == listed.epoch
            for node in up
        )

    wait_for("the settling of all data nodes", is_settled, _DEADLINE_S)


def write_blocks(spaces: Spaces) -> None:
    for stored, space in spaces.items():
        first = dict.fromkeys(KEPT + DELETED + REPLACED, 0)
        assert contents.put(space, stored, first) == {"STORED"}
        assert contents.status_names(space.delete(contents.encoded(DELETED + REPLACED))) == {"HIT"}
        assert contents.put(space, stored, dict.fromkeys(REPLACED, 1)) == {"STORED"}


def write_in_two_puts(
    spaces: Spaces, admin: AdminClient, absent: list[holdfast.DaemonProcess]
) -> None:
    """Three chunks of ec:4+2 are too few to rebuild from, so only a second put adds the rest."""
    versions = dict.fromkeys(COMPLETED, 0)
    striped = {stored: space for stored, space in spaces.items() if stored.has_completed_blocks}
    for daemon in absent:
        daemon.pause()  # Clients send nothing if they know that too few owners are up.
    with ThreadPoolExecutor(len(striped)) as pool:  # At once, before a client backs off.
        first_puts = [
            pool.submit(contents.put, space, stored, versions, deadline_s=3)
            for stored, space in striped.items()
        ]
    assert all("UNKNOWN" in put.result() for put in first_puts)
    for daemon in absent:
        daemon.kill()
        daemon.start()

    def is_completed(stored: StoredSpace) -> bool:
        return contents.put(striped[stored], stored, versions) <= {"STORED", "PRESENT"}

    for stored in striped:
        wait_for("the second put", partial(is_completed, stored), _DEADLINE_S)
    wait_until_up(admin)


def write_folder(folder: Path) -> None:
    write_private(folder / "cluster.secret", secrets.token_hex(32))
    member_port, *ports = free_ports(1 + contents.DATA_NODES)
    member = f"{_HOST}:{member_port}"
    daemons = configure(folder, member, ports)
    with ExitStack() as stack:
        for daemon in daemons:
            stack.callback(daemon.stop)
            daemon.start()
        secret = load_secret(f"file:{folder / 'cluster.secret'}")
        admin = stack.enter_context(AdminClient([member], secret, _DEADLINE_S))
        wait_until_up(admin)
        clusters = {}
        for tenant, file in contents.TENANT_KEY_FILES.items():
            key = admin.create_tenant(tenant).api_key
            write_private(folder / file, key)
            cluster = holdfast.connect(member, tenant=tenant, key=key, timeouts=PATIENT)
            clusters[tenant] = stack.enter_context(cluster)
        spaces = {
            stored: clusters[stored.tenant].space(
                stored.name,
                block_bytes=contents.BLOCK_BYTES,
                redundancy=stored.redundancy,
                storage_class=stored.storage_class,
                create=True,
                force=stored.redundancy == "single",
            )
            for stored in contents.SPACES
        }
        wait_until_up(admin)
        write_in_two_puts(spaces, admin, daemons[-3:])
        write_blocks(spaces)


def archive(folder: Path) -> None:
    """Leaves out the configurations and logs, which name paths, and the id of this boot."""
    for boot in folder.glob("meta-1/state/**/BOOT"):
        boot.write_text("another boot")
    for flash in folder.glob("data-*/flash"):
        subprocess.run(["fallocate", "--dig-holes", flash], check=True, timeout=_DEADLINE_S)
    options = ["--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]
    excluded = ["--exclude=config.toml", *(f"--exclude={log.name}" for log in folder.glob("*.log"))]
    command = ["tar", "--create", "--xz", "--file", str(contents.ARCHIVE), *options, *excluded, "."]
    subprocess.run(command, cwd=folder, check=True, timeout=_DEADLINE_S)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        write_folder(Path(temporary))
        archive(Path(temporary))
