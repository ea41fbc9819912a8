"""Which workers count as the same function."""

from dataclasses import replace

import pytest

import holdfast
from holdfast._functions.declaration import SPEC_ATTRIBUTE
from holdfast.worker.registration import register
from holdfast_kvstore.functions import MODULE_PROPERTY
from tests.support.client.workers import function_state


def declared(function, module="one", **source):
    def handler(event, context): ...

    handler.__name__, handler.__module__ = function, module
    return getattr(holdfast.function(**source)(handler), SPEC_ATTRIBUTE)


def test_another_function_of_the_same_name_is_refused_unless_it_replaces(library, name):
    first = declared(name, volume=name, prefix="a/")
    register(library, first)
    register(library, replace(first, timeout_s=5, concurrency=2, kinds=("write", "put")))
    others = [
        declared(name, volume=name, prefix="b/"),
        declared(name, volume=name, prefix="a/", suffix=".txt"),
        declared(name, volume=name, prefix="a/", kinds=["delete"]),
        declared(name, "two", volume=name, prefix="a/"),
        declared(name, schedule="1h"),
        declared(name, topic=name),
    ]
    for other in others:
        with pytest.raises(holdfast.AlreadyExists, match="--replace"):
            register(library, other)
        assert function_state(library, name).source == f"holdfast://{name}/a/*"
    register(library, declared("f", "two", volume=name, prefix="a/", name=name))

    moved = declared(name, "two", topic=name)
    register(library, moved, replace=True)
    register(library, moved)
    assert function_state(library, name).source == f"topic {name}"
    with pytest.raises(holdfast.AlreadyExists, match="--replace"):
        register(library, first)


def test_a_function_of_an_earlier_release_belongs_to_its_next_worker(library, name):
    register(library, declared(name, topic=name))
    library.topic(f"fn.{name}").configure(properties={MODULE_PROPERTY: ""})
    register(library, declared(name, "two", topic=name))
    with pytest.raises(holdfast.AlreadyExists, match="module 'two', not 'one'"):
        register(library, declared(name, topic=name))
