"""A topic's table of 0.4.0 goes on, and gets the values that this release had left out."""

import json
import tarfile

import pytest

import holdfast
from holdfast.local_cluster.directory import ClusterDirectory
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.tables import Warehouse
from holdfast_metanode.upgrade.rules import LEVEL_MAX
from tests.support.patience import PATIENT
from tests.support.streams.events import values_of
from tests.upgrade.topic_table_folder import ARCHIVE, PASSES, SIZES

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_it_goes_on_and_its_error_rows_are_parsed_again(tmp_path):
    layout = holdfast.LocalLayout(**SIZES, serve="sql")
    ClusterDirectory(tmp_path / "cluster").create(layout)
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path, filter="data")
    with (
        holdfast.LocalCluster(layout, tmp_path / "cluster") as local,
        local.connect(timeouts=PATIENT) as cluster,
    ):
        topic, later = cluster.topic("events"), {"price": 19.25, "user": {"id": "ada"}}
        topic.produce(json.dumps(later))
        wait_for("the table", lambda: not topic.describe().table_progress.lag_records, 120)
        total = "SELECT sum(price) FROM lake.db.events"
        with pytest.warns(holdfast.IncompleteResultWarning, match="2 error rows"):
            assert cluster.sql(total)[0].to_pylist() == [31.25]
        local.admin.raise_level(LEVEL_MAX)
        assert not topic.reparse_table().error_rows
        assert cluster.sql(total)[0].to_pylist() == [36.75]
        table = Warehouse(cluster.volume("lake")).load_table("db.events")
        rows = table.scan().to_arrow().sort_by("_record_offset").to_pylist()
        assert values_of(table, rows) == [*PASSES[0], *PASSES[1], later]
