"""Serves deployments against the shared cluster, each scenario in spaces of its own."""

import uuid
from contextlib import ExitStack

import pytest

import holdfast


@pytest.fixture(scope="session")
def client(engine_cluster):
    cluster = engine_cluster
    with holdfast.connect(cluster.address, tenant=cluster.tenant, key=cluster.key) as client:
        yield client


@pytest.fixture
def engine(client, reach):
    """A function that builds an engine of the test's own model, which runs until the test ends."""
    from tests.engines.vllm.contents.engine import Engine

    settings = {**reach, "weights_id": uuid.uuid4().hex, "handover_wait_ms": 60_000}
    with ExitStack() as running:
        yield lambda model, deployment, **named: running.enter_context(
            Engine(model, deployment, settings, **named)
        )
    for name in client.spaces():
        client.delete_space(name)


@pytest.fixture(scope="session")
def serve(client, reach):
    """A function that serves deployments in turn. It returns the tokens that each one loaded."""
    from tests.engines.vllm.contents.engine import Engine

    def serve(model, *deployments, **named):
        settings, loaded = {**reach, "weights_id": uuid.uuid4().hex}, []
        try:
            for deployment in deployments:
                with Engine(model, deployment, settings, **named) as engine:
                    loaded.append(engine.serve())
            return loaded
        finally:
            for name in client.spaces():
                client.delete_space(name)

    return serve
