"""A data node's calls to the metadata cluster."""

from contextlib import closing
from threading import Event

import pytest

from holdfast_datanode.cluster.membership_client import MembershipClient
from holdfast_proto.meta_pb2 import JoinRequest
from tests.support.datanode.membership_service import SECRET, MembershipService


class SlowService(MembershipService):
    def Join(self, request):
        Event().wait(2)
        return super().Join(request)


@pytest.mark.slow
def test_a_join_that_outlasts_the_first_attempts_succeeds_within_its_deadline():
    with SlowService() as service, closing(MembershipClient([service.address], SECRET)) as client:
        assert client.join(JoinRequest(), 30_000, Event()).id == service.new_id
