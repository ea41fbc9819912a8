"""Assigns Raft ids to the metadata hosts, and keeps them from one run to the next."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from holdfast.errors import ConfigInvalid
from holdfast_cli.deploy.cluster_file import Service, Settings


def membership_settings(nodes: Sequence[Service], state: dict[str, Any]) -> dict[str, Settings]:
    """Returns, by host, the settings with which a metadata node bootstraps or joins the cluster.

    The hosts of the first run bootstrap it, and later ones join. `state` is updated.
    """
    if "members" not in state and len(nodes) not in (1, 3, 5):
        raise ConfigInvalid(f"[metanode] has {len(nodes)} hosts, a new cluster needs 1, 3 or 5")
    known: dict[str, dict[str, Any]] = state.setdefault("members", {})
    is_first_run = not known
    ids = _assign_ids(nodes, known)
    for member in known.values():
        member["listed"] = False
    for node in nodes:
        member = known.setdefault(str(ids[node.host]), {"initial": is_first_run})
        member.update(host=node.host, address=node.address, listed=True)
    initial = [
        {"id": number, "address": known[str(number)]["address"]}
        for number in sorted(map(int, known))
        if known[str(number)]["initial"]
    ]
    added = [node.address for node in nodes if not known[str(ids[node.host])]["initial"]]
    # Give the initial members the addresses of the later ones too. An initial member that has lost
    # its disk must also ask the later members whether the cluster already exists.
    later = {"join": added} if added else {}
    settings = {}
    for node in nodes:
        others = [other.address for other in nodes if other is not node] or [node.address]
        is_initial = known[str(ids[node.host])]["initial"]
        cluster = {"initial_members": initial, **later} if is_initial else {"join": others}
        settings[node.host] = {"member": {"id": ids[node.host]}, "cluster": cluster}
    return settings


def _assign_ids(nodes: Sequence[Service], known: dict[str, dict[str, Any]]) -> dict[str, int]:
    # If a host has had several ids, use the one from the last run, or else the highest.
    by_age = sorted(known.items(), key=lambda item: (item[1]["listed"], int(item[0])))
    former = {member["host"]: int(number) for number, member in by_age}
    ids: dict[str, int] = {}
    for node in nodes:
        number = _stated_id(node) or former.get(node.host)
        if number is None:
            continue
        for host, taken in ids.items():
            if taken == number:
                raise ConfigInvalid(f"[metanode] hosts {host} and {node.host} both have id {taken}")
        ids[node.host] = number
    hosts = {node.host for node in nodes}
    gone = {
        number: member["host"]
        for number, member in known.items()
        if member["listed"] and member["host"] not in hosts and int(number) not in ids.values()
    }
    for node in nodes:
        if node.host in ids:
            continue
        unused = max([0, *map(int, known), *ids.values()]) + 1
        for old_id, old_host in gone.items():
            raise ConfigInvalid(
                f"{node} is new, and {old_host} is no longer listed. If it is the same node at "
                f'another address, or was never started, write {{address = "{node.host}", '
                f"member.id = {old_id}}}. If it replaces that node, use member.id = {unused}"
            )
        ids[node.host] = unused
    return ids


def _stated_id(node: Service) -> int | None:
    section = node.settings.get("member")
    number = section.get("id") if isinstance(section, dict) else None
    if number is not None and (type(number) is not int or number < 1):
        raise ConfigInvalid(f"{node}: member.id is {number!r}, it must be a whole number from 1")
    return number
