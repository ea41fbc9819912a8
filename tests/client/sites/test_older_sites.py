"""A site gateway refuses a site that is older than 0.4.0 or below level 10, until its upgrade."""

import pytest

from holdfast.local_cluster.waiting import wait_for
from holdfast.site_link import SiteLink
from holdfast_kvstore.security.secret import load_secret
from tests.support.client.sites import content, is_linked, replicated, two_sites

pytestmark = pytest.mark.process


class OlderLink(SiteLink):
    """Responds to polls without the flags that are named in `lacks`."""

    lacks = ""

    def _call(self, call):
        reply = super()._call(call)
        if call.HasField("poll") and self.lacks == "serves_ranges":
            reply.poll.serves_ranges = False
        if reply.poll.HasField("directory") and self.lacks == "confirms_purges":
            reply.poll.directory.confirms_purges = False
        return reply


@pytest.mark.parametrize("lacks", ["serves_ranges", "confirms_purges"])
def test_an_older_site_is_refused_in_both_directions_until_it_is_upgraded(lacks):
    with two_sites() as (group, eu, us):
        old, new = group.clusters["eu"], group.clusters["us"]
        address = old.gateway_address("site")
        old.gateways["site"].kill()
        new.gateways["site"].kill()
        link = OlderLink(old.address, load_secret(f"file:{old.secret_path}"), address)
        link.lacks = lacks
        link.start()
        try:
            new.gateways["site"].start()

            def is_refused(cluster):
                status = cluster.admin.sites.list().peers[0].link
                return not status.is_up and "'eu' runs a release before 0.4.0" in status.problem

            wait_for("the refusal", lambda: is_refused(new) and is_refused(old), 60)
            link.lacks = ""
            wait_for("the links", lambda: is_linked(new) and is_linked(old), 60)
            home = replicated(eu, "v", {"file": b"data"})
            assert content(us.volume("v")) == content(home)
        finally:
            link.stop()
