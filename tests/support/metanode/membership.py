"""Fills a Raft log, and waits for new members."""

from __future__ import annotations

from holdfast_proto import meta_pb2 as meta
from tests.support.metanode.member_processes import Member, Members, wait_until

SHORT_LOG = "compact_entries = 50\nkeep_entries = 10"


def members_of(members: Members) -> dict[int, meta.MemberStatus]:
    status = members.status_of(members.leader())
    return {found.id: found for found in status.members}


def fill(members: Members, spaces: int) -> list[str]:
    client = members.client()
    reply = client.create_tenant("t")
    client.tenant = ("t", reply.api_key)
    for number in range(spaces):
        client.open_space(f"s-{number:04}")
    return client.list_spaces()


def spaces_at(members: Members, member: Member) -> list[str]:
    client = members.client()
    key = client.call(
        "Admin",
        "RotateKey",
        meta.TenantRequest(client_id=client.client_id, sequence=client.next_sequence(), name="t"),
    ).api_key
    client.tenant = ("t", key)
    reply = client.call_at(member.address, "Tenancy", "ListSpaces", meta.ListSpacesRequest())
    return [space.name for space in reply.spaces]


def wait_voter(members: Members, member_id: int) -> None:
    def votes() -> bool:
        found = members_of(members).get(member_id)
        return found is not None and not found.learner and found.reachable

    wait_until(f"member {member_id} to vote", votes)
