"""The model of the operator's rounds, on small volumes."""

from copy import deepcopy

import pytest

from tests.chaos.sites.model import RuleError, Version, VolumeModel, require_equal

FIRST = Version(b"first", {}, {"label": "old"}, {})


@pytest.mark.parametrize(("is_versioned", "kept"), [(True, {"a": (None, FIRST)}), (False, {})])
def test_a_delete_keeps_the_file_only_as_a_version(is_versioned, kept):
    model = VolumeModel("v", "eu", "us", "asia", is_versioned)
    model.store("a", FIRST)
    model.store("a", None)
    assert model.view()["live"] == {"files": {}, "versions": kept}


@pytest.mark.parametrize(
    ("change", "part"),
    [
        (lambda it: it.replace("a", 1, FIRST._replace(tags={})), "a / 1 / tags / label"),
        (lambda it: it.replace("a", 1), "versions / a / length"),
        (lambda it: it.store("b", FIRST), "files / b"),
        (lambda it: it.snapshots.update(one=it.snapshots.pop("one")), "snapshot order"),
        (lambda it: it.snapshots.update(two=it.content), "snapshots / two"),
    ],
)
def test_a_change_that_a_site_has_missed_is_named(change, part):
    model = VolumeModel("v", "eu", "us", "asia", content={"a": (None, FIRST)})
    model.snapshots = {"one": {}, "two": {}}
    seen = deepcopy(model.view())
    require_equal(seen, model.view(), "wrong_view", "v")
    change(model)
    with pytest.raises(RuleError, match=part):
        require_equal(seen, model.view(), "wrong_view", "v")
