"""The parts of vLLM's load format `holdfast` that need no vLLM."""

import json
import subprocess
import sys
import tracemalloc

import numpy as np
import pytest
from safetensors.numpy import save

from holdfast import FileRef
from holdfast.engines.vllm.loader.settings import LoaderSettings
from holdfast.engines.vllm.loader.stored_model import StoredModel
from holdfast.engines.vllm.loader.tensor_reader import TensorReader
from holdfast.engines.vllm.loader.url import ModelUrl
from holdfast.errors import (
    ConditionFailed,
    ConfigInvalid,
    Corrupt,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    Unsupported,
)
from holdfast_cli.exit_codes import ExitCode

pytestmark = pytest.mark.process
MIB = 1 << 20
SHARDS = ("a.safetensors", "b.safetensors")
INDEX = "model.safetensors.index.json"


def tensors_of(shard, seed=0):
    random = np.random.default_rng([seed, SHARDS.index(shard)])
    sizes = {"empty": 0, "norm": 64, "odd": 300_001, "one": MIB // 4, "two": MIB // 4}
    return {f"{shard}.{name}": random.random(size, np.float32) for name, size in sizes.items()}


def bytes_of(*shards):
    return {name: it.tobytes() for shard in shards for name, it in tensors_of(shard).items()}


def file_of(header, data=b""):
    text = json.dumps(header).encode()
    return len(text).to_bytes(8, "little") + text + data


def field(dtype="F32", shape=(1,), offsets=(0, 4)):
    return {"dtype": dtype, "shape": shape, "data_offsets": offsets}


@pytest.fixture
def opened(client, volume):
    def open_model(path="/model", name=volume.name):
        return StoredModel(client, ModelUrl.parse(f"holdfast://{name}{path}"))

    return open_model


@pytest.fixture
def model(volume):
    """The volume, with a sharded checkpoint in the directory `model`."""
    weight_map = {name: shard for shard in SHARDS for name in tensors_of(shard)}
    volume.put(f"model/{INDEX}", json.dumps({"weight_map": weight_map}).encode())
    volume.put("model/config.json", b"{}")
    for shard in SHARDS:
        volume.put(f"model/{shard}", save(tensors_of(shard)))
    return volume


@pytest.fixture
def version(opened):
    def version_of(*arguments):
        with opened(*arguments) as stored:
            return stored.version

    return version_of


@pytest.mark.parametrize("read_ahead_bytes", [MIB, 256 * MIB])
def test_tensors_stay_valid_for_as_long_as_they_are_kept(model, opened, read_ahead_bytes):
    with opened() as stored:
        stored.check_complete()
        reader = TensorReader(stored, SHARDS, read_ahead_bytes)
        kept = {tensor.name: data for tensor, data in reader}
    assert {name: data.tobytes() for name, data in kept.items()} == bytes_of(*SHARDS)
    assert reader.nbytes == sum(map(len, kept.values()))


def test_each_chunk_is_fetched_once_beside_a_local_copy(client, model, opened, tmp_path):
    with opened() as stored:
        stored.local_copy(tmp_path)
    before = client.stats()["bytes_read"]
    with opened() as stored:
        stored.local_copy(tmp_path)
        read = {it.name: data.tobytes() for it, data in TensorReader(stored, SHARDS, MIB)}
        size = sum(stored.files[shard].info.size for shard in SHARDS)
    assert read == bytes_of(*SHARDS)
    assert size <= client.stats()["bytes_read"] - before <= 1.1 * size


def test_only_the_wanted_tensors_are_yielded(model, opened):
    with opened() as stored:
        reader = TensorReader(stored, SHARDS, is_wanted=lambda name: name.endswith("two"))
        read = {tensor.name: data.tobytes() for tensor, data in reader}
    assert read == {name: data for name, data in bytes_of(*SHARDS).items() if "two" in name}


def test_memory_is_bounded_although_small_tensors_are_kept(volume, opened):
    layer = {"norm": np.ones(64, np.uint8), "weight": np.ones(MIB, np.uint8)}
    tensors = {f"{number:02}.{name}": it for number in range(24) for name, it in layer.items()}
    volume.put("model/a.safetensors", save(tensors))
    with opened() as stored:
        tracemalloc.start()
        try:
            reader = TensorReader(stored, ["a.safetensors"], 2 * MIB)
            norms = [data for tensor, data in reader if "norm" in tensor.name]
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert len(norms) == 24
    assert peak_bytes < 18 * MIB


def test_tensors_are_aligned_even_if_the_file_is_not(volume, opened):
    values = np.arange(MIB // 4, dtype=np.float32)
    header = {"x": field(shape=[MIB // 4], offsets=[0, MIB]), "__metadata__": {"a": "bc"}}
    assert len(file_of(header)) % 4
    volume.put("model/a.safetensors", file_of(header, values.tobytes()))
    with opened() as stored:
        ((_, data),) = TensorReader(stored, ["a.safetensors"])
    assert data.view(np.float32).flags.aligned
    assert np.array_equal(data.view(np.float32), values)


CHANGES = {
    "replaced": lambda volume: volume.put("model/b.safetensors", save(tensors_of(SHARDS[1], 1))),
    "written in place": lambda volume: volume.write("model/b.safetensors", 2 * MIB, b"new"),
    "deleted": lambda volume: volume.delete("model", recursive=True),
    "configured": lambda volume: volume.put("model/config.json", b"[]"),
    "renamed": lambda volume: volume.rename("model/b.safetensors", "model/c.safetensors"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_during_a_load_fails_it_and_mixes_nothing(model, opened, change):
    read = {}

    def load(stored):
        for tensor, data in TensorReader(stored, SHARDS, MIB):
            if not read:
                CHANGES[change](model)
            read[tensor.name] = data.tobytes()

    with opened() as stored, pytest.raises(ConditionFailed, match="model/ have changed"):
        load(stored)
    assert read == bytes_of(*SHARDS)
    with pytest.raises(ConditionFailed, match="serve a snapshot"):
        opened(f"/model#{stored.version}")


def test_a_snapshot_is_not_affected_by_changes(model, opened):
    with opened("/model", model.snapshot("v1").name) as stored:
        CHANGES["replaced"](model)
        read = {tensor.name: data.tobytes() for tensor, data in TensorReader(stored, SHARDS)}
    assert read == bytes_of(*SHARDS)


def test_the_version_is_kept_by_whatever_shares_the_data(model, version, volume_name):
    first = version()
    assert version("/model/", model.snapshot("v1").name) == first
    assert version("/model", model.clone(volume_name()).name) == first
    for name in (*SHARDS, INDEX, "config.json"):
        model.copy(f"model/{name}", f"copy/{name}")
        model.symlink(f"../model/{name}", f"links/{name}")
    model.put("model/.cache/download.lock", b"")
    model.set_attributes("model/a.safetensors", mode=0o600)
    assert {version(path) for path in ("/model", "/copy", "/links", f"/model#{first}")} == {first}


@pytest.mark.parametrize("size", [100, 100_000])
def test_other_weights_with_the_same_etag_have_another_version(volume, version, size):
    versions = set()
    for byte in (b"a", b"b"):
        volume.objects.put("model/a.safetensors", byte * size, etag="chosen", mtime_ns=1)
        versions.add(version())
    assert len(versions) == 2


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"", "complete header"),
        (b"version https://git-lfs.github.com/spec/v1", "complete header"),
        (file_of([]), "not a JSON object"),
        (b"\2\0\0\0\0\0\0\0\xff{", "decode"),
        (file_of({"x": field()}, b"123"), "but its header describes"),
        (file_of({"x": field()}, b"12345"), "but its header describes"),
        (file_of({"x": field(shape=[2])}, b"1234"), "'x' has 4 bytes"),
        (file_of({"x": field(shape=[-1, -1])}, b"1234"), "'x' lacks"),
        (file_of({"x": 1}), "'x' lacks"),
        (file_of({"x": field(shape=[0, 1 << 70], offsets=[0, 0])}), "'x' has a shape"),
        (file_of({"x": field(shape=[0, 1 << 62, 1 << 62], offsets=[0, 0])}), "'x' has a shape"),
        (file_of({"x": field(shape=[2] * 100)}, b"1234"), "'x' has a shape"),
        (file_of({"x": field("F4", [2, 3], [0, 3])}, b"123"), "'x' has a shape"),
        (file_of({"x": field(), "y": field()}, b"1234"), "'y' does not begin"),
    ],
)
def test_a_damaged_file_is_named_with_its_fault(volume, opened, content, cause):
    volume.put("model/a.safetensors", content)
    with opened() as stored, pytest.raises(Corrupt, match=f"model/a.safetensors .*{cause}"):
        TensorReader(stored, ["a.safetensors"])


def test_an_unknown_dtype_is_named(volume, opened):
    volume.put("model/a.safetensors", file_of({"x": field("F7")}, b"1234"))
    with opened() as stored, pytest.raises(Unsupported, match="dtype 'F7'"):
        stored.header("a.safetensors")


def test_missing_files_are_named(model, opened):
    def check(error, cause):
        with pytest.raises(error, match=cause), opened() as stored:
            stored.check_complete()

    model.delete("model/b.safetensors")
    check(NotFound, f"model/b.safetensors is missing, although {INDEX}")
    for content in (b"[]", b"[" * 100_000):
        model.put(f"model/{INDEX}", content)
        check(Corrupt, f"{INDEX} is not an index")
    model.rename("model/a.safetensors", "model/pytorch_model.bin")
    check(NotFound, "has no .safetensors file")
    model.symlink("../../blobs/0123", "model/a.safetensors")
    check(NotFound, "model/a.safetensors.*--dereference")
    model.delete("model", recursive=True)
    check(NotFound, "model/ is not a directory")


def test_only_the_index_that_vllm_reads_must_be_complete(model, opened):
    """Mistral's repositories have two sets of weights, and vLLM prefers the consolidated one."""
    model.delete("model/b.safetensors")
    model.rename("model/a.safetensors", "model/consolidated.safetensors")
    with opened() as stored:
        stored.check_complete()
    model.copy(f"model/{INDEX}", "model/consolidated.safetensors.index.json")
    with opened() as stored, pytest.raises(NotFound, match="although consolidated"):
        stored.check_complete()


def test_an_upload_that_stopped_before_its_index_is_noticed(volume, opened):
    for number in (1, 3):
        volume.put(f"model/model-0000{number}-of-00003.safetensors", file_of({}))
    with opened() as stored, pytest.raises(NotFound, match=r"2 of the 3 files model-\*-of-00003"):
        stored.check_complete()
    volume.put("model/model-00002-of-00003.safetensors", file_of({}))
    with opened() as stored:
        stored.check_complete()


def test_the_local_copy_has_small_files_and_only_the_headers_of_weights(model, opened, tmp_path):
    dense = save({"weight": np.ones(4)})
    model.put("model/dense/model.safetensors", dense)
    model.put("model/pytorch_model.bin", b"")
    model.truncate("model/pytorch_model.bin", 1 << 30)
    for escaping in ("model/../outside", f"model/{tmp_path}/outside"):
        model.objects.put(escaping, b"x")
    with opened() as stored:
        folder = stored.local_copy(tmp_path / "cache")
        assert (
            stored.local_copy(tmp_path / "cache") == folder == tmp_path / "cache" / stored.version
        )
    copied = {
        str(path.relative_to(folder)): path.read_bytes()
        for path in tmp_path.rglob("*")
        if path.is_file()
    }
    assert set(copied) == {*SHARDS, INDEX, "config.json", "dense/model.safetensors"}
    assert (copied["config.json"], copied["dense/model.safetensors"]) == (b"{}", dense)
    whole = model.get("model/a.safetensors")
    assert copied["a.safetensors"] == whole[: 8 + int.from_bytes(whole[:8], "little")]


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("holdfast://models", ModelUrl("models", "")),
        ("holdfast://models@v1/a/b", ModelUrl("models@v1", "a/b/")),
        ("holdfast://models/a#b/", ModelUrl("models", "a#b/")),
        (f"holdfast://models/#{'0' * 64}", ModelUrl("models", "", "0" * 64)),
    ],
)
def test_urls(text, url):
    assert ModelUrl.parse(text) == ModelUrl.parse(str(url)) == url


@pytest.mark.parametrize("text", ["holdfast://", "holdfast://a b/c", "holdfast://models/../a"])
def test_invalid_urls(text):
    with pytest.raises(InvalidArgument):
        ModelUrl.parse(text)


def test_invalid_settings_are_named_without_their_values():
    with pytest.raises(ConfigInvalid, match=r"read_ahead_bytes.*key.*HOLDFAST_KEY") as raised:
        LoaderSettings.of({"read_ahead_bytes": 1, "key": "hf1.secret"})
    assert "hf1.secret" not in str(raised.value)


def test_the_plugin_only_warns_if_vllm_lacks_what_it_needs():
    script = (
        "import sys; sys.modules['vllm'] = None\n"
        "from holdfast.engines.vllm.loader import register; register()"
    )
    done = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0
    assert "the load format holdfast is not available" in done.stderr


@pytest.mark.parametrize("command", [["cp", "-rf"], ["sync"]])
def test_a_model_whose_upload_stopped_between_shards_is_refused(
    run, model, opened, tmp_path, command
):
    (source := tmp_path / "source").mkdir()
    (source / SHARDS[0]).write_bytes(first := save(tensors_of(SHARDS[0], seed=1)))
    (source / SHARDS[1]).write_bytes(save({"large": np.zeros(8 * MIB, np.uint8)}))
    upload = [*command, f"{source}/", f"holdfast://{model.name}/model"]
    model.update(quota_bytes=model.info().used_bytes + 4 * MIB)
    assert "quota" in run(*upload, expect=ExitCode.FAILED).stderr
    is_replaced = model.get(f"model/{SHARDS[0]}") == first
    assert is_replaced
    model.snapshot("mixed")
    for name in (model.name, f"{model.name}@mixed"):
        with pytest.raises(FailedPrecondition, match=f"may mix two models.*{SHARDS[1]}"):
            opened(name=name)
    model.update(quota_bytes=0)
    run(*upload)
    opened().close()


def test_an_upload_leaves_a_model_alone_that_shares_its_files(run, model, opened, tmp_path):
    (source := tmp_path / "source").mkdir()
    (source / SHARDS[0]).write_bytes(save(tensors_of(SHARDS[0], seed=1)))
    model.posix.link(FileRef(f"model/{SHARDS[0]}"), FileRef(SHARDS[0]))
    run("sync", f"{source}/", f"holdfast://{model.name}/")
    opened().close()
