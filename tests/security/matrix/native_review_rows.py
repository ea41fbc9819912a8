"""The metadata nodes' calls that compare and merge a clone."""

from tests.security.matrix import given
from tests.security.matrix.framework import Row
from tests.security.matrix.native_calls import read, rpc, volume_id

_CLONE = "any volume=lake-new"


def _clone(cell):
    given.changed_clone(cell)
    return {"volume": volume_id(cell, "lake-new")}


REVIEW_ROWS = {
    "Read.DIFF": Row(
        read("DIFF"),
        f"{_CLONE}; list in/ or list out/",
        "Diff",
        shows="marked-name hidden-name",
        given=_clone,
    ),
    "Read.OPEN: of the base": Row(
        read("OPEN", "in/file", of_base=True),
        f"{_CLONE}; read in/file",
        "Open in/file",
        shows="marked-bytes",
        given=_clone,
    ),
    "Namespace.MergeVolume": Row(
        rpc("Namespace.MergeVolume", name="lake-new", paths=["in/new"]),
        f"{_CLONE}; list in/new; read in/new; create in/new",
        "MergeVolume",
        "in/new",
        given=given.changed_clone,
    ),
}
