"""The limit on series of usage."""

from holdfast_metanode import usage_metrics
from tests.support.volumes.in_process import InProcess


def test_volumes_near_their_quota_and_the_largest_are_reported(monkeypatch):
    monkeypatch.setattr(usage_metrics, "SERIES_MAX", 2)
    cluster = InProcess()
    for name, size, quota in (("a", 10, 0), ("b", 900, 0), ("c", 9, 10), ("d", 500, 0)):
        cluster.volume(name, create=True, quota_bytes=quota).put("file", bytes(size))
    with cluster.rig.machine.view() as view:
        values = usage_metrics.usage_values(view, [])
    assert {name: size for (_, name), size in values["volume_bytes"].items()} == {"b": 900, "c": 9}
    omitted = {kind: count for (kind,), count in values["usage_omitted"].items()}
    assert omitted == {"tenant": 0, "space": 0, "volume": 2, "topic": 0, "function": 0}
    assert list(values["tenant_volume_bytes"].values()) == [1419]
    assert values["tenant_metadata_bytes"][("t",)] > 1419
    assert values["tenant_stored_bytes"] == values["tenant_suspended"] == {("t",): 0}
