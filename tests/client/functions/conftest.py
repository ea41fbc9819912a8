"""A volume, a topic and workers on the gateways' shared cluster."""

import contextlib
import itertools

import pytest

from tests.support.client.command_runner import runner
from tests.support.client.workers import Workers
from tests.support.kafka.clients import running_gateway

_numbers = itertools.count()


@pytest.fixture
def name(library):
    """Names a new volume and a new topic, and whatever else a test creates."""
    text = f"events-{next(_numbers)}"
    library.volume(text, create=True, changes_kept=5)
    library.topic(text, create=True)
    yield text
    for trigger in library.triggers.list():
        library.triggers.delete(trigger.name)


@pytest.fixture
def volume(library, name):
    return library.volume(name)


@pytest.fixture
def run(served, tmp_path):
    command = runner(served, tmp_path / "context.toml")
    return lambda *words, **options: command(*words, "--deadline", "60", **options)


@pytest.fixture
def gateway(served):
    with running_gateway(served) as running:
        yield running


@pytest.fixture
def workers(run, tmp_path):
    with contextlib.closing(Workers(tmp_path)) as started:
        yield started
