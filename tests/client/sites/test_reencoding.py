"""A change of the redundancy of a shared volume."""

import random

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.sites import wait_for_replica
from tests.support.patience import PATIENT
from tests.support.sites.group import SiteGroup

pytestmark = [pytest.mark.process, pytest.mark.slow]
MIB = 1 << 20
DATA = random.Random(3).randbytes(9 * MIB)


@pytest.mark.full
def test_other_sites_read_write_and_replicate_across_the_change():
    sizes = {"arena_mib": 128, "flash_mib": 256, "gc_grace_s": 4, "down_after_ms": 60_000}
    layouts = {
        "eu": holdfast.LocalLayout(data_nodes=2, **sizes),
        "us": holdfast.LocalLayout(**sizes),
    }
    with (
        SiteGroup(layouts, delay_s=0.001) as group,
        group.clusters["eu"].connect(timeouts=PATIENT) as eu,
        group.clusters["us"].connect(timeouts=PATIENT) as us,
    ):
        home, sharing = eu.volume("v", create=True, redundancy="single"), eu.sharing("v")
        files = {name: DATA[at:][:MIB] for at, name in enumerate(("opened", "unread", "later"))}
        home.batch.put({name: files[name] for name in ("opened", "unread")})
        sharing.share("us")
        away = us.volume("v")
        with away.open("opened") as reader, away.open("streamed", "wb") as writer:
            writer.write(DATA)
            home.update(redundancy="mirror:2")
            wait_for("the change", lambda: home.info().reencoding is None, 90)
            writer.write(DATA[: 7 * MIB])
            writer.close()
            away.put("later", files["later"])
            files["streamed"] = DATA + DATA[: 7 * MIB]

            def stored_bytes():
                return group.clusters["eu"].admin.list_tenants()[0].account.stored_bytes

            wait_for("the end of the old copies", lambda: stored_bytes() == 2 * 19 * MIB, 90)
            assert reader.read() == files["opened"]
        assert away.batch.get(list(files)) == list(files.values())
        sharing.share("us", replica=True)
        wait_for_replica(sharing, "us")
        sharing.move_home("us")
        assert away.info().redundancy == "single"
        away.put("moved", DATA[:MIB])
        files["moved"] = DATA[:MIB]
        us.sharing("v").share("eu", replica=True)
        us.sharing("v").move_home("eu")
        assert home.info().redundancy == "mirror:2"
        group.clusters["eu"].data_nodes[0].kill()
        assert home.batch.get(list(files)) == list(files.values())
