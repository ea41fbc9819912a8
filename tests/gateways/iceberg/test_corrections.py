"""A correction of pyiceberg that has stopped working is named, and nothing is served."""

import concurrent.futures

import pyiceberg.avro.decoder
import pyiceberg.avro.file
import pyiceberg.manifest
import pytest
from pydantic import BaseModel
from pyiceberg.io.pyarrow import ArrowProjectionVisitor
from pyiceberg.table.metadata import TableMetadataCommonFields
from pyiceberg.transforms import TruncateTransform
from pyiceberg.utils.concurrent import ExecutorFactory

from holdfast.errors import ConfigInvalid
from holdfast_gateways.tables import corrections, failed_probes, maintain_table
from tests.support.iceberg.clients import own_catalog
from tests.support.iceberg.small_files import NAME

UNDONE = {
    "manifest_cache": (pyiceberg.manifest._manifest_cache, "_cache", {}),
    "avro_lengths": (pyiceberg.avro.file, "new_decoder", pyiceberg.avro.decoder.new_decoder),
    "thread_context": (ExecutorFactory, "get_or_create", concurrent.futures.ThreadPoolExecutor),
    "shared_history": (TableMetadataCommonFields, "__deepcopy__", BaseModel.__deepcopy__),
    "snapshot_removal": (corrections, "without_snapshots", lambda metadata, _: metadata),
    "null_list": (ArrowProjectionVisitor, "list", corrections._LIST),
    "null_map": (ArrowProjectionVisitor, "map", corrections._MAP),
    "missing_struct": (ArrowProjectionVisitor, "struct", corrections._STRUCT),
    "truncated_bytes": (TruncateTransform, "pyarrow_transform", corrections._TRUNCATE),
    "partial_bounds": (corrections.Planner, "_build_metrics_evaluator", None),
    "data_files": (pyiceberg.io.pyarrow, "_dataframe_to_data_files", None),
    "delete_manifests": (corrections.DeleteManifestWriter, "_meta", None),
    "old_metadata_files": (corrections.BaseCatalog, "_delete_old_metadata", None),
}
"""What to set, or with None to delete, so that pyiceberg behaves as without the correction."""


def undo(monkeypatch, probe):
    owner, name, value = UNDONE[probe]
    if value is None:
        monkeypatch.delattr(owner, name)
    else:
        monkeypatch.setattr(owner, name, value)


@pytest.mark.parametrize("probe", corrections._PROBES)
def test_each_probe_notices_the_loss_of_its_correction(monkeypatch, probe):
    undo(monkeypatch, probe)
    assert failed_probes() == [probe]


def test_the_catalog_and_maintenance_refuse_to_start(served, warehouse, monkeypatch):
    assert failed_probes() == []
    undo(monkeypatch, "null_list")
    corrections.require_sound_pyiceberg.cache_clear()
    with pytest.raises(ConfigInvalid, match="null_list"), own_catalog(served):
        pass
    with pytest.raises(ConfigInvalid, match="null_list"):
        maintain_table(warehouse, NAME, in_background=True)
