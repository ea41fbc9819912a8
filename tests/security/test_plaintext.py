"""What an encrypted cluster's clients write outside the cluster."""

import os
import subprocess
import sys

import pytest

import holdfast
from holdfast import exports
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process

BUILD = """
import os, sys, holdfast, numpy
with holdfast.connect(sys.argv[1], tenant="local", key=os.environ["KEY"]) as cluster:
    index = cluster.vector_index(
        "library", "books", create=True, dimension=32, text_search={"title": "en"}
    )
    keys = [str(number) for number in range(1500)]
    vectors = numpy.random.default_rng(1).random((1500, 32))
    os.utime(os.environ["TMPDIR"], (1, 1))
    index.put(keys, vectors, [{"title": f"book {key}"} for key in keys])
    index.optimize()
    assert index.query(vectors[7], top_k=1)[0].key == "7"
"""


@pytest.fixture(scope="module")
def encrypted():
    with holdfast.local(arena_mib=32, tls=True, encryption=True) as local:
        yield local


def test_an_export_begins_only_when_it_is_told_to_be_plaintext(encrypted, tmp_path):
    url = f"file://{tmp_path}/export"
    with encrypted.connect(timeouts=PATIENT) as cluster:
        cluster.volume("staff", create=True).put("pay", b"private")
        with pytest.raises(holdfast.FailedPrecondition, match="--plaintext"):
            exports.export_volume(cluster, "staff", url)
        assert not (tmp_path / "export").exists()
        exports.export_volume(cluster, "staff", url, plaintext=True)
        assert exports.export_volume(cluster, "staff", url).state.number == 2


@pytest.mark.full
def test_building_a_vector_index_writes_nothing_to_the_temporary_directory(encrypted, tmp_path):
    variables = os.environ | {"KEY": encrypted.key, "TMPDIR": str(tmp_path)}
    command = [sys.executable, "-c", BUILD, encrypted.address]
    subprocess.run(command, env=variables, check=True, timeout=300)
    assert tmp_path.stat().st_mtime == 1
