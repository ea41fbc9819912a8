"""pyarrow, NIXL and PyTorch against the gateway, each in a process with a clean environment."""

import io
import json
import sys
from pathlib import Path

import pyarrow.parquet
import pytest

from ops.programs import find

HERE = Path(__file__).parent


def test_pyarrow_writes_and_filters_a_partitioned_dataset(run, volume):
    run(sys.executable, HERE / "use_pyarrow.py", volume.name)
    table = pyarrow.parquet.read_table(io.BytesIO(volume.get("kept.parquet")))
    assert table["number"].to_pylist() == list(range(1, 30_000, 3))
    assert [entry.path for entry in volume.list()] == ["kept.parquet"]


@pytest.mark.heavy
@pytest.mark.parametrize("crt_from_bytes", [1 << 40, 5 << 20], ids=["plain", "crt"])
def test_nixl_stores_finds_and_loads_blocks(run, environment, volume, files, crt_from_bytes):
    environment["PYTHONPATH"] = str(find("nixl"))
    run(sys.executable, HERE / "use_nixl.py", volume.name, "source/large.bin", crt_from_bytes)
    assert volume.get("blocks/1") == files["large.bin"]


@pytest.mark.heavy
def test_pytorch_reads_a_data_set_and_saves_a_distributed_checkpoint(
    run, environment, volume, files
):
    volume.batch.put({f"train/{name}": content for name, content in files.items()})
    volume.mkdir("train/labels")
    packages = ("s3torchconnector", "s3torchconnectorclient", "tenacity")
    environment["PYTHONPATH"] = ":".join(str(find(it)) for it in packages)
    environment["GLOO_SOCKET_IFNAME"] = "lo"
    output = run(find("python@torch"), HERE / "use_torch.py", volume.name)
    sizes = {f"train/{name}": len(content) for name, content in files.items()}
    assert json.loads(output.splitlines()[-1]) == sizes | {"train/labels/": 0}
    saved = [entry.path for entry in volume.list("step-1/")]
    assert saved == ["step-1/.metadata", "step-1/__0_0.distcp", "step-1/__1_0.distcp"]
