"""pyarrow and NIXL against the gateway. Each runs in a process with a clean environment."""

import io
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
