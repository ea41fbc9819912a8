"""A setting that differs from that of an existing thing is an error."""

import pytest

from holdfast import FailedPrecondition, SpaceMismatch

TOPIC = {
    "partitions": (2, 3),
    "retention_ms": (60_000, -1),
    "retention_bytes": (1 << 20, -1),
    "max_batch_bytes": (4096, 8192),
    "cleanup_policy": ("compact,delete", "delete"),
    "function_hold_ms": (0, 1000),
    "table_mode": ("upsert", "append"),
    "audit": ("writes", "off"),
    "properties": ({"a": "1"}, {"a": "2"}),
}
VOLUME = {
    "quota_bytes": (1 << 20, 0),
    "quota_files": (5, 6),
    "changes_kept": (10, 100_000),
    "audit": ("off", "all"),
}
SPACE = {"ttl": (3600, 0), "priority": (0, 7)}


@pytest.mark.parametrize(
    ("kind", "settings", "required", "error"),
    [
        ("topic", TOPIC, {}, FailedPrecondition),
        ("volume", VOLUME, {}, FailedPrecondition),
        ("space", SPACE, {"block_bytes": 4096}, SpaceMismatch),
    ],
)
def test_only_the_given_settings_are_compared(library, kind, settings, required, error):
    def opened(**given):
        return getattr(library, kind)(f"existing-{kind}", **required, **given)

    own = {name: value for name, (value, _) in settings.items()}
    opened(create=True, **own)
    for create in (True, False):
        opened(create=create), opened(create=create, **own)
        for name, (_, other) in settings.items():
            with pytest.raises(error, match=name.replace("properties", "property 'a'")):
                opened(create=create, **{name: other})
        with pytest.raises(error, match="redundancy"):
            opened(create=create, redundancy="ec:9+3")
