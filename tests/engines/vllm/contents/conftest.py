"""Serves deployments against the shared cluster, each scenario in spaces of its own."""

import uuid

import pytest

import holdfast


@pytest.fixture(scope="session")
def serve(engine_cluster, reach):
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

    cluster = engine_cluster
    with holdfast.connect(cluster.address, tenant=cluster.tenant, key=cluster.key) as client:
        yield serve
