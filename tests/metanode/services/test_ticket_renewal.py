"""OpenSpace renews a ticket by the number of a space, and by its name for older clients."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from holdfast_kvstore.errors import InvalidArgument, NotFound
from tests.support.metanode.member_processes import Members
from tests.support.metanode.metadata_client import MetadataClient


def become_new_tenant(client: MetadataClient) -> None:
    name = f"tenant-{os.urandom(4).hex()}"
    client.tenant = (name, client.create_tenant(name).api_key)


@pytest.fixture
def client(one: Members) -> Iterator[MetadataClient]:
    with MetadataClient([one.members[0].address], one.secret) as client:
        become_new_tenant(client)
        yield client


def test_the_number_selects_the_space_whatever_the_name(client: MetadataClient) -> None:
    first, second = client.open_space("first").space, client.open_space("second").space
    renewed = client.open_space("second", create=False, number=first.number)
    assert renewed.space == first
    assert renewed.ticket.bytes
    assert client.open_space("second", create=False).space == second


def test_a_recreated_space_does_not_renew_the_deleted_one(client: MetadataClient) -> None:
    number = client.open_space("space").space.number
    client.delete_space("space")
    client.open_space("space")
    with pytest.raises(NotFound, match=f"no space with the number {number}"):
        client.open_space("space", create=False, number=number)


def test_the_space_of_another_tenant_is_not_found(client: MetadataClient) -> None:
    number = client.open_space("space").space.number
    become_new_tenant(client)
    with pytest.raises(NotFound, match=f"no space with the number {number}"):
        client.open_space("space", create=False, number=number)


def test_a_number_excludes_create(client: MetadataClient) -> None:
    with pytest.raises(InvalidArgument, match="either create or the number"):
        client.open_space("space", create=True, number=1)
    assert client.list_spaces() == []
