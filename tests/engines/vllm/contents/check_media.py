"""A caller's `uuid` never stands for the contents of an image."""

from unittest import mock

import pytest
from vllm.multimodal.hasher import MultiModalHasher
from vllm.renderers.base import BaseRenderer

from holdfast.engines.vllm.media import names_contents
from tests.engines.vllm.contents import engine
from tests.engines.vllm.contents.configs import Partial, engine_config
from tests.engines.vllm.contents.scenario import Deployment, Model, Prompt


def name_of(config, uuid, data):
    """Returns what vLLM's renderer passes on as the `uuid` of an image."""
    renderer = Partial(config=config, model_config=config.model_config)
    renderer._validate_mm_uuids = lambda *_: None
    items = {"image": Partial(get_item_for_hash=lambda _: data)}
    return BaseRenderer._process_mm_uuids(renderer, {}, items, {"image": [uuid]}, "")["image"][0]


@pytest.fixture
def config():
    # The real serializer asks for the classes of libraries that are absent here.
    with mock.patch.object(MultiModalHasher, "serialize_item", lambda data: [data]):
        yield engine_config(Model(), Deployment(), {})


def test_a_reused_uuid_names_each_image_by_its_contents(config):
    cat, dog = name_of(config, "photo", b"cat"), name_of(config, "photo", b"dog")
    assert cat != dog and names_contents(cat) and names_contents(f"uuid:{dog}")
    assert name_of(config, "another", b"cat") == cat
    assert name_of(config, "another", None) == cat, "a request may leave out what it sent before"
    assert not names_contents(name_of(config, "photo", None)), "it could mean either"
    assert not names_contents(name_of(config, cat, None))
    assert name_of(config, None, b"cat") is None


def test_an_engine_without_holdfast_keeps_its_uuids(config):
    config.kv_transfer_config = None
    assert name_of(config, "photo", b"cat") == "photo"


@pytest.mark.parametrize("identifier", ["photo", "uuid:photo", f"uuid:{'a' * 64}"])
def test_a_uuid_from_another_front_end_ends_the_hit(serve, monkeypatch, identifier):
    feature = engine.MultiModalFeatureSpec
    monkeypatch.setattr(
        engine, "MultiModalFeatureSpec", lambda **it: feature(**{**it, "identifier": identifier})
    )
    deployments = [Deployment((Prompt(90, image=(40, it)),)) for it in (1, 2)]
    assert serve(Model(), *deployments) == [[0], [32]]


def test_an_engine_with_separate_encoders_loads_nothing_behind_an_image(serve):
    def with_encoders(config, cache):
        config.ec_transfer_config = Partial()

    deployment = Deployment((Prompt(90, image=(40, 1)),))
    with mock.patch("vllm.v1.core.sched.scheduler.ECConnectorFactory") as factory:
        factory.create_connector.return_value = None
        assert serve(Model(), deployment, deployment, edit=with_encoders) == [[0], [32]]
