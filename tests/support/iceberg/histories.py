"""Tables with old snapshots, and their cleaning."""

from holdfast_gateways.tables import maintain_table
from tests.support.iceberg.small_files import NAME

AGE, GRACE = "history.expire.max-snapshot-age-ms", "holdfast.maintenance.orphan-age-ms"
AT_ONCE = {AGE: "0", GRACE: "0"}


def history(table):
    return [snapshot.snapshot_id for snapshot in table.refresh().snapshots()]


def clean(warehouse):
    """Runs the pass that finds the unreferenced files, and the one that deletes them."""
    maintain_table(warehouse, NAME)
    return maintain_table(warehouse, NAME)
