"""The Lance dataset of one `Mount`: opens its versions, and commits changes to it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Any

import lance
import pyarrow as pa
from lance.fragment import FragmentMetadata, write_fragments

from holdfast._vectors import text
from holdfast._vectors.bridge import storage_options, uri_of
from holdfast._vectors.cache import SESSION
from holdfast._vectors.mount import Channel, Mount
from holdfast._vectors.version import FRAGMENT_ROWS_MAX, Version, schema_of
from holdfast.errors import Corrupt

_FILE_FORMAT = "2.2"
_TEXT_BATCH_ROWS = 1024


class Dataset(Channel):
    """A `Channel` that opens and changes the Lance dataset. A `Mount`'s channels share caches."""

    def __init__(self, mount: Mount) -> None:
        super().__init__(mount)
        self._uri, self._options = uri_of(self), storage_options(self)
        self._last: lance.LanceDataset | None = None
        """The version opened last, which keeps the connections to the bridge open."""

    def open(self, number: int) -> lance.LanceDataset:
        """Opens the version `number`, which must exist, and checks its schema."""
        if self._last is None:
            found = lance.LanceDataset(
                self._uri, number, storage_options=self._options, session=SESSION
            )
        else:
            found = self._last.checkout_version(number)
        texts = [
            pa.field(it, pa.string()) for it in filter(text.COLUMN.fullmatch, found.schema.names)
        ]
        if found.schema != pa.schema([*schema_of(self.mount.info), *texts]):
            raise Corrupt(f"the columns of {self.mount.directory} are not those of a vector index")
        self._last = found
        return found

    def create(self) -> None:
        lance.write_dataset(
            schema_of(self.mount.info).empty_table(),
            self._uri,
            storage_options=self._options,
            session=SESSION,
            data_storage_version=_FILE_FORMAT,
        )

    def configure_text(self, version: Version) -> None:
        """Commits one change for text search: drops or adds columns, or adds an empty index."""
        dataset, wanted = self.open(version.number), text.columns_of(self.mount.info).values()
        if removed := [name for name in version.text_columns if name not in wanted]:
            dataset.drop_columns(removed)
        elif added := [name for name in wanted if name not in version.text_columns]:
            schema = pa.schema(dict.fromkeys(added, pa.string()))
            fill = lance.batch_udf(schema)(lambda rows: text.texts_of(rows["metadata"], added))
            dataset.add_columns(fill, ["metadata"], batch_size=_TEXT_BATCH_ROWS)
        else:
            name = next(name for name in wanted if name not in version.text_segments)
            dataset.create_scalar_index(
                name, "INVERTED", name, train=False, **text.analyzer_of(name)
            )

    def write(self, version: Version, rows: pa.Table) -> list[FragmentMetadata]:
        """Writes the rows as new data files, without committing them."""
        if columns := version.text_columns:
            texts = text.texts_of(rows["metadata"], columns)
            rows = pa.table([*rows.columns, *texts.columns], [*rows.column_names, *columns])
        fragments: list[FragmentMetadata] = write_fragments(
            rows, self.open(version.number), max_rows_per_file=FRAGMENT_ROWS_MAX, session=SESSION
        )
        return fragments

    def replace(
        self, version: Version, addresses: Iterable[int], added: list[FragmentMetadata]
    ) -> None:
        """Commits the next version, which drops the rows at `addresses` and adds `added`."""
        offsets = defaultdict(list)
        for address in addresses:
            offsets[address >> 32].append(address & 0xFFFF_FFFF)
        if not (offsets or added):
            return
        dataset = self.open(version.number)
        left = {each: dataset.get_fragment(each).delete_rows(offsets[each]) for each in offsets}
        operation = lance.LanceOperation.Update(
            removed_fragment_ids=[each for each in left if left[each] is None],
            updated_fragments=[rest for rest in left.values() if rest is not None],
            new_fragments=added,
        )
        self.publish(dataset, operation if offsets else lance.LanceOperation.Append(added))

    def publish(self, base: lance.LanceDataset, operation: Any, retries: int = 0) -> None:
        """Commits an operation on a version that this channel has opened."""
        number = base.version
        try:
            self._last = lance.LanceDataset.commit(
                base, operation, number, storage_options=self._options, max_retries=retries
            )
        except OSError:
            if self.committed <= number:  # If the commit succeeded, only a later read failed.
                raise
