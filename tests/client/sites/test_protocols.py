"""Other protocols at a site that is not the home, and the steps of the guide."""

import os
import re
import subprocess
import sys
from pathlib import Path

import grpc
import pyarrow as pa
import pytest

from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.tables import Warehouse
from holdfast_proto import storage_pb2, storage_pb2_grpc
from tests.support.fuse.mounts import Mount, watchdog
from tests.support.s3.clients import Bucket, boto
from tests.support.source_files import ROOT

pytestmark = pytest.mark.process
DATA = bytes(range(256)) * 5000


def test_s3_and_grpc(sites, shared, clients):
    us = sites.clusters["us"]
    bucket = Bucket(
        boto(f"http://{us.gateway_address('s3')}", clients["us"].keys.create()), shared.name
    )
    shared.home.put("from-home", DATA)
    bucket.put("from-s3", DATA[1:])
    assert (bucket.get("from-home"), shared.home.get("from-s3")) == (DATA, DATA[1:])
    with grpc.insecure_channel(
        us.gateway_address("grpc"), [("grpc.enable_http_proxy", 0)]
    ) as channel:
        storage = storage_pb2_grpc.StorageStub(channel)
        options = {"metadata": [("authorization", f"Bearer {us.key}")], "timeout": 60}
        storage.Put(
            storage_pb2.PutRequest(volume=shared.name, path="from-grpc", data=DATA[2:]), **options
        )
        reply = storage.Get(storage_pb2.GetRequest(volume=shared.name, path="from-s3"), **options)
    assert (reply.data, shared.home.get("from-grpc")) == (DATA[1:], DATA[2:])
    assert bucket.keys() == ["from-grpc", "from-home", "from-s3"]


def test_a_mount_keeps_working_while_the_home_moves(sites, shared, tmp_path):
    shared.home.put("from-home", DATA)
    with watchdog(), Mount(sites.clusters["us"], shared.name, tmp_path / "mounted") as folder:
        assert (folder / "from-home").read_bytes() == DATA
        with (folder / "written").open("wb", buffering=0) as file:
            file.write(DATA)
            os.fsync(file.fileno())
            assert shared.home.get("written") == DATA
            shared.sharing.move_home("us")
            file.write(DATA)
        assert shared.home.get("written") == DATA * 2
        shared.home.put("later", b"1")
        wait_for("the new file", (folder / "later").exists, 60)


def test_sql_reads_and_changes_a_table_of_the_home(shared, clients):
    rows, home = pa.table({"n": [1, 2]}), Warehouse(shared.home)
    home.create_namespace("db")
    home.create_table(("db", "t"), rows.schema).append(rows)
    clients["us"].sql("INSERT INTO db.t VALUES (4)", volume=shared.name)
    total = clients["us"].sql("SELECT sum(n) AS total FROM db.t", volume=shared.name)
    assert total.to_pylist() == [{"total": 7}]
    assert len(home.load_table(("db", "t")).scan().to_arrow()) == 3


@pytest.mark.full
@pytest.mark.timeout(600)
def test_the_steps_of_the_guide(tmp_path):
    page = (ROOT / "docs/guides/sites.md").read_text()
    steps = "".join(re.findall(r"```sh\n(.*?)```", page, re.DOTALL))
    variables = {
        name: value for name, value in os.environ.items() if not name.startswith("HOLDFAST_")
    }
    variables |= {"XDG_CONFIG_HOME": str(tmp_path), "COLUMNS": "200"}
    variables["PATH"] = f"{Path(sys.executable).parent}:{variables['PATH']}"
    patient = 'holdfast() { command holdfast --deadline 60 "$@"; }'
    script = f"set -eo pipefail\n{patient}\ntrap 'eu down; us down' EXIT\n{steps}"
    done = subprocess.run(
        ["bash", "-c", script],
        cwd=tmp_path,
        env=variables,
        capture_output=True,
        text=True,
        timeout=580,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "written in the US\n" in done.stdout
    assert re.search(r"us\s+home", done.stdout)
    assert re.search(r"purge complete.*us may not read.*refused\n", done.stdout, re.DOTALL)
