"""Replaces the log and the state in a member's data folder, and keeps its record of its peers.

A running member only prepares a replacement. `finish_changes` carries it out before the next start,
and repeats it after a crash.
"""

from __future__ import annotations

import json
import shutil
import time
from pathlib import Path

import structlog

from holdfast_kvstore.runtime.files import replace_file, sync
from holdfast_metanode.identity import IDENTITY_FILE
from holdfast_metanode.raft.guard import PeerRecord

_LOG = structlog.get_logger("repair")
_PARTS = ("state", "raft")
_RECORD = "peers.json"
_OUTDATED = "OUTDATED"
_FETCHED = "rejoined"
FETCHING = "rejoining"
"""The folder in which a member without a log builds its new log and state."""


def load_record(data: Path) -> PeerRecord:
    """Returns the stored record of peers, or an empty one if it is missing or damaged."""
    try:
        found = json.loads((data / _RECORD).read_bytes())
        marks = {int(name): (int(term), int(at)) for name, (term, at) in found["marks"].items()}
        return PeerRecord(
            bytes.fromhex(found["cluster_id"]), [*map(str, found["addresses"])], marks
        )
    except FileNotFoundError:
        return PeerRecord()
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        _LOG.warning("ignoring a damaged file", path=str(data / _RECORD), error=repr(error))
        return PeerRecord()


def encode_record(record: PeerRecord) -> str:
    """Serializes a record of peers for `store_record`."""
    cluster_id = record.cluster_id.hex()
    return json.dumps(
        {"cluster_id": cluster_id, "addresses": record.addresses, "marks": record.marks}
    )


def store_record(data: Path, text: str) -> None:
    """Replaces the stored record. Raises OSError."""
    replace_file(data / _RECORD, data / f"{_RECORD}.partial", text.encode())


def note_outdated(data: Path) -> None:
    """Makes the next start move the log and the state into a side folder."""
    (data / _OUTDATED).touch()


def note_fetched(data: Path) -> None:
    """Makes the next start replace the log and the state with those in the folder `FETCHING`."""
    (data / FETCHING).rename(data / _FETCHED)
    sync(data)


def forget(data: Path) -> None:
    """Removes the record, and all that was prepared for the next start."""
    for name in (_RECORD, _OUTDATED):
        (data / name).unlink(missing_ok=True)
    for name in (FETCHING, _FETCHED):
        shutil.rmtree(data / name, ignore_errors=True)


def has_changes(data: Path) -> bool:
    """Returns whether `finish_changes` has anything to do."""
    return (data / _OUTDATED).exists() or (data / _FETCHED).exists()


def finish_changes(data: Path) -> None:
    """Does what `note_outdated` and `note_fetched` ask for. The log must be closed."""
    if (data / _OUTDATED).exists():
        _LOG.warning("set the log and the state aside", folder=str(set_aside(data)))
        (data / _OUTDATED).unlink()
    if (fetched := data / _FETCHED).exists():
        for part in reversed(_PARTS):
            if (fetched / part).exists():
                # The log or state that is being replaced is empty, so it need not be kept.
                shutil.rmtree(data / part, ignore_errors=True)
                (fetched / part).rename(data / part)
        shutil.rmtree(fetched)
    sync(data)


def set_aside(data: Path) -> Path | None:
    """Moves the log and the state into a new folder, and returns it. None if there are none."""
    replaced = data / f"replaced-{time.time_ns() // 1_000_000}"
    for part in _PARTS:
        if (data / part).exists():
            replaced.mkdir(exist_ok=True)
            (data / part).rename(replaced / part)
    if not replaced.exists():
        return None
    shutil.copy(data / IDENTITY_FILE, replaced)
    return replaced


def replace_parts(data: Path, scratch: Path) -> Path | None:
    """Replaces the log and the state by those in `scratch`. Returns the folder of the old ones."""
    replaced = set_aside(data)
    forget(data)
    for part in reversed(_PARTS):
        (scratch / part).rename(data / part)
    scratch.rmdir()
    sync(data)
    return replaced
