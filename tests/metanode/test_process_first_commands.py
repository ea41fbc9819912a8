"""Commands that arrive while a new cluster forms."""

import time

import pytest

from holdfast import HoldfastError
from holdfast_proto import meta_pb2 as meta
from tests.support.metanode.member_processes import WAIT_S, Members

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_a_command_that_reaches_the_first_leader_early_succeeds_when_it_is_repeated(tmp_path):
    """The cluster would keep a logged refusal as the result of every repetition."""
    with Members(tmp_path, 3, "tick_ms = 30") as members:
        client = members.client()
        request = meta.CreateTenantRequest(name="first", client_id=client.client_id, sequence=1)
        refused_when_formed, end_s = 0, time.monotonic() + WAIT_S
        # No pause: the first leader forms the cluster within a tenth of a second.
        while time.monotonic() < end_s and refused_when_formed < 3:
            for member in members.members:
                is_formed = False
                try:
                    is_formed = bool(members.status_of(member).cluster_id)
                    reply = client.call_at(member.address, "Admin", "CreateTenant", request)
                except HoldfastError as error:
                    refused_when_formed += is_formed and "running cluster" in error.message
                else:
                    assert reply.tenant.name == "first"
                    return
        pytest.fail("the command was still refused after the cluster had formed")
