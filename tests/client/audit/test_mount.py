"""What programs do in a mount appears in the audit log."""

import pytest

from tests.support.fuse.mounts import Mount, watchdog


def test_a_mount_is_audited_under_its_key(tenant, audited_cluster, tmp_path):
    tenant.cluster.volume("data", create=True, audit="all").put("given", b"content")
    key = tenant.cluster.keys.create(actions=["read", "list", "write"])
    mount = Mount(audited_cluster, "data", tmp_path / "m", "--tenant", tenant.name, key=key.token)
    with watchdog(), mount as folder:
        assert (folder / "given").read_bytes() == b"content"
        (folder / "new").write_bytes(b"1")
        with pytest.raises(OSError, match=r"Permission denied|not permitted"):
            (folder / "given").unlink()
    (denied,) = tenant.wait_for_refusals(1, category="refusal")
    assert (denied.action, denied.path) == ("Delete", "given")
    records = tenant.records(key=key.id, outcome="done")
    assert ("Open", "given") in {(it.action, it.path) for it in records}
    assert {it.path for it in records if it.category == "write"} == {"new"}
    assert {(it.protocol, it.address) for it in [*records, denied]} == {("mount", "127.0.0.1")}
