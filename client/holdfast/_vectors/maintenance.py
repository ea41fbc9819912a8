"""Indexing, compaction and the removal of old versions. Any number of processes may run them."""

from __future__ import annotations

import dataclasses
import math
import secrets
import time
from itertools import pairwise
from typing import Any

import lance
import numpy as np
import pyarrow as pa

from holdfast._vectors.dataset import Dataset
from holdfast._vectors.manifests import manifest_path, newest_first
from holdfast._vectors.mount import STAGED
from holdfast._vectors.scratch import private_scratch
from holdfast._vectors.text import columns_of
from holdfast._vectors.version import FRAGMENT_ROWS_MAX, INDEX_NAME, METRICS, Version

RETENTION_S = 120.0
"""How long a superseded version is kept for the calls that still use it."""
_UNINDEXED_ROWS_MAX = 1024
_SEGMENTS_MAX = 4
_NEGLECTED_AFTER_S = 10.0
_SMALL_FRAGMENTS_MAX = 16
_DELETED_SHARE_MAX = 0.2
_TRAINING_ROWS_PER_PARTITION = 64
_TRAINING_ROUNDS = 20
_SCAN_BYTES = 8 << 20
_COMMIT_RETRIES = 20
_QUANTIZED_BITS = 5
_QUANTIZED_DIMENSION_MIN = 32
"""Shorter vectors are not quantized: the correction factors would undo most of the saving."""


def _index_type(version: Version, *, fully: bool) -> str:
    """Returns the index type to build. An existing index keeps its type unless `fully` is set."""
    if version.indexes and not fully:
        return "IVF_RQ" if version.indexes[0].index_type == "IVF_RQ" else "IVF_FLAT"
    dimension = version.mount.info.dimension
    # Lance's RaBitQ quantization needs a dimension that is a multiple of 8.
    return "IVF_FLAT" if dimension < _QUANTIZED_DIMENSION_MIN or dimension % 8 else "IVF_RQ"


def is_neglected(version: Version) -> bool:
    """Returns whether a version's maintenance is overdue, for example because its writer exited."""
    rows = version.unindexed.values()
    most = max([sum(rows), *version.unindexed_texts.values()])
    if len(rows) <= _SEGMENTS_MAX and most < _UNINDEXED_ROWS_MAX and not version.is_text_pending:
        return False
    return time.time() - version.mount.committed_s > _NEGLECTED_AFTER_S


def compact(dataset: Dataset, version: Version, *, fully: bool) -> None:
    """Merges the unindexed fragments. Merges all fragments instead if `fully` is set, or if there
    are too many small fragments or deleted rows. Raises Conflict."""
    fragments, recent = version.fragments, version.unindexed
    stored_rows = sum(fragment.size for fragment in fragments.values())
    small_fragments = len(fragments) - len(recent) - 2 * stored_rows // FRAGMENT_ROWS_MAX
    is_whole = (
        fully
        or small_fragments > _SMALL_FRAGMENTS_MAX
        or version.count < (1 - _DELETED_SHARE_MAX) * stored_rows
    )
    if fragments and (is_whole or len(recent) > 1):
        merge(dataset, version, list(fragments if is_whole else recent))


def merge(dataset: Dataset, version: Version, fragments: list[int]) -> None:
    """Compacts these fragments. Raises Conflict."""
    with private_scratch(dataset.mount), dataset.change(version.number, may_rebase=True):
        dataset.open(version.number).optimize.compact_files(
            target_rows_per_fragment=FRAGMENT_ROWS_MAX,
            excluded_fragment_ids=list(version.fragments.keys() - fragments),
            num_threads=1,
        )


def index(dataset: Dataset, version: Version, *, fully: bool) -> None:
    """Indexes the recent vectors if they are many, or `fully` is set. Raises Conflict."""
    rows, segments = sum(version.unindexed.values()), len(version.segments)
    is_due = rows >= _UNINDEXED_ROWS_MAX or (fully and segments and (rows or segments > 1))
    has_grown = is_due and math.isqrt(version.count) > 1.5 * version.partitions
    kind = _index_type(version, fully=fully)
    if has_grown or (version.count and any(it.index_type != kind for it in version.indexes)):
        _rebuild(dataset, version, kind)
    elif is_due:
        _extend(dataset, version, [INDEX_NAME], segments, fully=fully)


def configure_text(dataset: Dataset, version: Version) -> None:
    """Adds and drops text columns until they match the settings. Raises Conflict."""
    while version.is_text_pending:
        # A commit that adds a column must not be rebased onto a newer version, because the column
        # would have no values for the rows that other writers have added.
        is_filled = set(columns_of(version.mount.info).values()) <= set(version.text_columns)
        with dataset.change(version.number, may_rebase=is_filled):
            dataset.configure_text(version)
            version = Version(version.mount, dataset.open(dataset.committed))


def index_text(dataset: Dataset, version: Version, *, fully: bool) -> None:
    """Indexes the recent texts if they are many, or `fully` is set. Raises Conflict."""
    rows = max(version.unindexed_texts.values(), default=0)
    segments = max(map(len, version.text_segments.values()), default=0)
    if rows >= _UNINDEXED_ROWS_MAX or (fully and version.count and (rows or segments > 1)):
        _extend(dataset, version, list(version.text_segments), segments, fully=fully)


def _extend(
    dataset: Dataset, version: Version, names: list[str], segments: int, *, fully: bool
) -> None:
    merged = segments if fully or segments >= _SEGMENTS_MAX else 0
    with private_scratch(dataset.mount), dataset.change(version.number, may_rebase=True):
        optimizer = dataset.open(version.number).optimize
        optimizer.optimize_indices(index_names=names, num_indices_to_merge=merged)


def _rebuild(dataset: Dataset, version: Version, kind: str) -> None:
    """Trains a new index, and commits it on whichever version is the newest by then.

    That is safe because rows never change in place, so the index stays correct for the fragments
    that still exist.
    """
    mount = dataset.mount
    options: dict[str, Any] = {"num_bits": _QUANTIZED_BITS} if kind == "IVF_RQ" else {}
    with private_scratch(dataset.mount), dataset.change(version.number, may_rebase=True):
        source = dataset.open(version.number)
        centroids = _train(source, version)
        built = source.create_index_uncommitted(
            "vector",
            kind,
            name=INDEX_NAME,
            metric=METRICS[mount.info.metric],
            replace=True,
            fragment_ids=list(version.fragments),
            num_partitions=len(centroids),
            ivf_centroids=centroids,
            **options,
        )
        dataset.pause_writes(True)
        newest = dataset.open(mount.newest())
        dataset.rebase(newest.version)
        segments = Version(mount, newest).segments
        replaced = [dataclasses.replace(built, uuid=segment.uuid) for segment in segments]
        operation = lance.LanceOperation.CreateIndex([built], replaced)
        dataset.publish(newest, operation, _COMMIT_RETRIES)


def _train(source: lance.LanceDataset, version: Version) -> pa.FixedSizeListArray:
    """Trains centroids on a random sample, which is drawn in one scan.

    Lance's own sampling fetches each row with a separate request, which starves all other calls.
    """
    info, partitions = version.mount.info, math.isqrt(version.count)
    size = min(_TRAINING_ROWS_PER_PARTITION * partitions, version.count)
    chosen = np.random.default_rng(version.number).choice(version.count, size, replace=False)
    batches = source.to_batches(
        ["vector"], batch_size=_SCAN_BYTES // (4 * info.dimension), io_buffer_size=4 * _SCAN_BYTES
    )
    parts = []
    for batch in batches:
        parts.append(batch.take(chosen[(chosen >= 0) & (chosen < len(batch))]))
        chosen -= len(batch)
    sample = lance.write_dataset(pa.Table.from_batches(parts), f"memory://{secrets.token_hex(8)}")
    sample.create_index(
        "vector",
        "IVF_FLAT",
        INDEX_NAME,
        METRICS[info.metric],
        num_partitions=partitions,
        sample_rate=_TRAINING_ROWS_PER_PARTITION,
        max_iters=_TRAINING_ROUNDS,
    )
    return sample.centroids(index_name=INDEX_NAME)


def remove_old_versions(dataset: Dataset) -> bool:
    """Deletes the files that only expired versions use. Returns whether more will expire later."""
    volume, directory = dataset.mount.volume, dataset.mount.directory
    versions = list(newest_first(volume, directory, 1000))
    cutoff_ns = time.time_ns() - RETENTION_S * 1e9
    expired = [old for (_, new), (old, _) in pairwise(versions) if new.ctime_ns < cutoff_ns]
    if expired:
        # Delete old staged manifests first. Otherwise a stalled writer could commit one under the
        # number of a version that this cleanup removes.
        freed_ns = dict(versions)[expired[0]].ctime_ns
        for entry in volume.list(directory + STAGED):
            if entry.ctime_ns <= freed_ns:
                volume.delete(entry.path, recursive=True, missing_ok=True)
        dataset.trash = trash = volume.mkdir(f"{directory}{STAGED}{secrets.token_hex(16)}")
        try:
            dataset.mount.note(versions[0][1])
            dataset.mount.check_files([manifest_path(versions[0][0])])
            with dataset.use():
                dataset.open(versions[0][0]).cleanup_old_versions(versions=expired)
        finally:
            dataset.trash = None
            volume.delete(trash.path, recursive=True, missing_ok=True)
        indexes = volume.list(f"{directory}_indices/", recursive=True)
        volume.batch.delete([it.path for it in indexes if it.is_dir], return_exceptions=True)
    return len(versions) - len(expired) > 1
