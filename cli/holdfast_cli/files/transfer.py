"""Copies or moves many files in parallel, in bounded memory."""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, CancelledError, Future, ThreadPoolExecutor, wait
from dataclasses import replace
from functools import partial
from itertools import groupby
from threading import Lock
from typing import NamedTuple

import typer

from holdfast.errors import (
    AlreadyExists,
    HoldfastError,
    InvalidArgument,
    NotEmpty,
    OutcomeUnknown,
    Unauthenticated,
)
from holdfast_cli.exit_codes import ExitCode, exit_code_of
from holdfast_cli.files.bucket_store import BucketStore
from holdfast_cli.files.store import CHUNK_BYTES, FILE_ERRORS, FileError, Item, Store
from holdfast_cli.files.volume_store import VolumeStore
from holdfast_cli.output.console import counted, human_bytes, print_error, progress_bars
from holdfast_kvstore.objects.weights import MODEL_FILES_MAX, SAFETENSORS
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.text import printable

_TIMEOUTS_MAX = 256
"""The number of consecutive files that can time out before the command aborts."""
_SMALL_FILE_BYTES = 1 << 20
_BATCH_FILES = 128


class Failures:
    """Prints each file's error as it occurs, and remembers the exit status. Thread-safe."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._codes: set[ExitCode] = set()
        self._timeouts = 0
        self.count = 0
        self.is_fatal = False
        """Whether the remaining files would fail as well."""

    def add(self, name: str, error: FileError) -> None:
        if isinstance(error, HoldfastError):
            reason, code = error.message, exit_code_of(error)
            is_timeout = error.retryable or isinstance(error, OutcomeUnknown)
            is_fatal = isinstance(error, Unauthenticated) or error.reason is Reason.VOLUME_GONE
        else:
            reason = error.strerror or str(error)
            code = ExitCode.NOT_FOUND if isinstance(error, FileNotFoundError) else ExitCode.FAILED
            is_timeout = is_fatal = False
        if isinstance(error, AlreadyExists):
            reason += ": pass --force to overwrite it"
        with self._lock:
            if self.is_fatal:
                return
            self.count += 1
            self._codes.add(code)
            self._timeouts += is_timeout
            print_error(printable(f"{name}: {reason}"))
            if is_fatal or self._timeouts >= _TIMEOUTS_MAX:
                self.is_fatal = True
                print_error("giving up on the remaining files")

    def note_success(self) -> None:
        self._timeouts = 0

    @contextlib.contextmanager
    def catching(self, name: str) -> Iterator[None]:
        """Catches a file error in the block, and reports it under `name`."""
        try:
            yield
        except BrokenPipeError:
            raise
        except FILE_ERRORS as error:
            self.add(name, error)

    def exit_if_any(self) -> None:
        """Ends the command with the status that all failures share, or else with 1."""
        if self._codes:
            raise typer.Exit(min(self._codes) if len(self._codes) == 1 else ExitCode.FAILED)


class Copy(NamedTuple):
    """One entry to copy, and its path at the destination."""

    source: Store
    item: Item
    destination: Store
    path: str
    is_in_moved_tree: bool = False
    """Whether the entry is in a directory that `mv` moves. Such a copy never overwrites, because
    `mv` does not replace a non-empty directory."""

    @property
    def result(self) -> Item:
        return replace(self.item, path=self.path)

    @property
    def name(self) -> str:
        return f"{self.source.name(self.item.path)} -> {self.destination.name(self.path)}"


class Transfer:
    """Runs copies in parallel. One thread adds them in a `with` block, whose end waits for them.

    With `move`, each source is deleted once its copy was acknowledged.
    """

    def __init__(self, failures: Failures, jobs: int, *, overwrite: bool, move: bool = False):
        self.failures = failures
        self.overwrite = overwrite
        self.move = move
        self._jobs = jobs
        self._workers = ThreadPoolExecutor(jobs, "holdfast-copy")
        self._removers = ThreadPoolExecutor(jobs, "holdfast-remove")
        self._running: set[Future[None]] = set()
        self._batch: list[Copy] = []
        self._batch_bytes = 0
        self._directories: list[Copy] = []
        self._weights: list[Copy] = []
        self._is_cancelled = False
        self._lock = Lock()
        self._bars = progress_bars()
        self._bar = self._bars.add_task("copying", total=None)
        self._total_bytes = 0
        self.files = self.copied_bytes = self.changed_modes = 0

    def add(self, copy: Copy) -> None:
        """Queues a copy, and blocks while the queue is full. A directory's content is not added."""
        item = copy.item
        if self.failures.is_fatal:
            self.failures.exit_if_any()
        self._total_bytes += item.size
        if item.kind == "special":
            error = InvalidArgument("a device, pipe or socket cannot be copied")
            self.failures.add(copy.source.name(item.path), error)
        elif item.kind == "directory":
            with self.failures.catching(copy.name):
                copy.destination.begin_directory(copy.result)
                self._directories.append(copy)
            if item.has_content:
                error = InvalidArgument("cannot copy the content that S3 has put into this key")
                self.failures.add(copy.source.name(item.path), error)
        elif self.overwrite and copy.path.endswith(SAFETENSORS):
            self._weights.append(copy)
            if len(self._weights) == MODEL_FILES_MAX:
                self._send_weights()
        else:
            self._start(copy)

    def _send_weights(self) -> None:
        """Marks all weights that will be replaced, and only then begins to replace them."""
        copies, self._weights = self._weights, []
        for store, group in groupby(copies, lambda it: it.destination):
            if isinstance(store, VolumeStore):
                others = (it for it in group if it.source.name(it.item.path) != store.name(it.path))
                store.mark_superseded([it.path for it in others])
        for copy in copies:
            self._start(copy)

    def _start(self, copy: Copy) -> None:
        item = copy.item
        if item.kind == "file" and item.size <= _SMALL_FILE_BYTES and not _is_remote(copy):
            self._add_to_batch(copy)
        else:
            self.submit(partial(self._copy_one, copy))

    def add_mode(self, copy: Copy) -> None:
        """Queues a change of an existing destination file's mode to that of its source."""
        if self.failures.is_fatal:
            self.failures.exit_if_any()
        self.submit(partial(self._copy_mode, copy))

    def submit(self, task: Callable[[], None]) -> None:
        self._wait_until_at_most(2 * self._jobs)
        self._running.add(self._workers.submit(task))

    def drain(self) -> None:
        """Waits for all queued work. The directories' attributes are set later."""
        self._send_weights()
        self._send_batch()
        self._wait_until_at_most(0)

    def counting(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Shows the progress of a stream, and aborts it if the command is interrupted."""
        for chunk in chunks:
            if self._is_cancelled:
                raise CancelledError
            yield chunk
            self.advance(0, len(chunk))

    def _wait_until_at_most(self, count: int) -> None:
        # This wait needs no timeout, because every call within a task has its own deadline.
        while len(self._running) > count:
            done, self._running = wait(self._running, return_when=FIRST_COMPLETED)
            for future in done:
                future.result()

    def _add_to_batch(self, copy: Copy) -> None:
        first = self._batch[0] if self._batch else copy
        if first.source is not copy.source or first.destination is not copy.destination:
            self._send_batch()
        self._batch.append(copy)
        self._batch_bytes += copy.item.size
        if len(self._batch) == _BATCH_FILES or self._batch_bytes >= CHUNK_BYTES:
            self._send_batch()

    def _send_batch(self) -> None:
        if self._batch:
            self.submit(partial(self._copy_batch, self._batch))
        self._batch, self._batch_bytes = [], 0

    def _copy_one(self, copy: Copy) -> None:
        source, item, destination = copy.source, copy.item, copy.destination
        overwrite = self.overwrite and not copy.is_in_moved_tree
        try:
            if isinstance(source, VolumeStore) and isinstance(destination, VolumeStore):
                destination.copy_from(source, item, copy.path, overwrite=overwrite)
                self.advance(0, item.size)
            else:
                opened, chunks = _open(copy)
                result = replace(opened, path=copy.path)
                if isinstance(source, VolumeStore) and item.kind == "symlink":
                    result = replace(result, target=source.checked_target(item.path))
                destination.write(result, self.counting(chunks), overwrite=overwrite)
        except FILE_ERRORS as error:
            self._failed(copy, error)
        else:
            self._copied([copy])

    def _copy_mode(self, copy: Copy) -> None:
        with self.failures.catching(copy.name):
            copy.destination.set_mode(copy.result)
            self.failures.note_success()
            with self._lock:
                self.changed_modes += 1

    def _copy_batch(self, batch: list[Copy]) -> None:
        source, destination = batch[0].source, batch[0].destination
        overwrite = self.overwrite and not batch[0].is_in_moved_tree
        readable: list[tuple[Copy, bytes]] = []
        try:
            contents = _read_small(source, destination, [copy.item for copy in batch])
        except FILE_ERRORS as error:
            contents = [error] * len(batch)
        for copy, read in zip(batch, contents, strict=True):
            if isinstance(read, tuple):
                readable.append((copy._replace(item=read[0]), read[1]))
            else:
                self.failures.add(source.name(copy.item.path), read)
        files = [(copy.result, content) for copy, content in readable]
        try:
            errors = destination.write_small(files, overwrite=overwrite)
        except FILE_ERRORS as error:
            errors = [error] * len(files)
        copied = []
        for (copy, content), failure in zip(readable, errors, strict=True):
            if failure is None:
                copied.append(copy)
                self.advance(0, len(content))
            else:
                self._failed(copy, failure)
        self._copied(copied)

    def _failed(self, copy: Copy, error: FileError) -> None:
        if copy.is_in_moved_tree and isinstance(error, AlreadyExists):
            error = NotEmpty("it exists, and moving a directory replaces no file: use `cp -rf`")
        self.failures.add(copy.name, error)

    def _copied(self, copies: list[Copy]) -> None:
        if copies:
            self.failures.note_success()
        self.advance(len(copies), 0)
        if self.move:
            list(self._removers.map(self._remove_source, copies))

    def _remove_source(self, copy: Copy) -> None:
        with self.failures.catching(copy.source.name(copy.item.path)):
            try:
                copy.source.remove(copy.item)
            except (NotEmpty, OSError) as error:
                is_occupied = isinstance(error, NotEmpty) or error.errno == errno.ENOTEMPTY
                # A file that failed to move keeps its directory non-empty. Report only the file.
                if not (is_occupied and self.failures.count):
                    raise

    def _finish_directories(self) -> None:
        """Sets the directories' attributes, and for a move removes the source directories. The
        deepest come first, because a change in a directory updates the time of its parent."""

        def depth(copy: Copy) -> int:
            return copy.item.path.count("/")

        for _, level in groupby(sorted(self._directories, key=depth, reverse=True), depth):
            for copy in level:
                if not self.failures.is_fatal:
                    self.submit(partial(self._finish_directory, copy))
            self.drain()

    def _finish_directory(self, copy: Copy) -> None:
        with self.failures.catching(copy.name):
            copy.destination.finish_directory(copy.result)
            if self.move:
                self._remove_source(copy)

    def advance(self, files: int, nbytes: int) -> None:
        with self._lock:
            self.files += files
            self.copied_bytes += nbytes
            self._bars.update(
                self._bar,
                description=f"{counted(self.files, 'file')}, {human_bytes(self.copied_bytes)}",
                completed=self.copied_bytes,
                total=self._total_bytes or None,
            )

    def __enter__(self) -> Transfer:
        self._bars.__enter__()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        with contextlib.ExitStack() as cleanup:
            if not self._bars.disable:
                cleanup.callback(self._bars.stop)
            cleanup.callback(self._stop_workers)
            if kind is None:
                self.drain()
                self._finish_directories()

    def _stop_workers(self) -> None:
        self._is_cancelled = True
        self.failures.is_fatal = True  # Do not report the errors that an interrupt causes.
        self._workers.shutdown(cancel_futures=True)
        self._removers.shutdown()


def _open(copy: Copy) -> tuple[Item, Iterator[bytes]]:
    source, item = copy.source, copy.item
    if isinstance(source, BucketStore):
        return source.open(item)
    (described,) = _described(source, copy.destination, [item])
    if not isinstance(described, Item):
        raise described
    return described, source.read(item)


def _read_small(
    source: Store, destination: Store, items: list[Item]
) -> list[tuple[Item, bytes] | FileError]:
    if isinstance(source, BucketStore):
        return source.open_small(items)
    both = zip(_described(source, destination, items), source.read_small(items), strict=True)
    return [
        item if not isinstance(item, Item) else (item, data) if isinstance(data, bytes) else data
        for item, data in both
    ]


def _described(source: Store, destination: Store, items: list[Item]) -> list[Item | FileError]:
    if isinstance(source, VolumeStore) and isinstance(destination, BucketStore):
        return source.with_metadata(items)
    return [*items]


def _is_remote(copy: Copy) -> bool:
    return isinstance(copy.source, VolumeStore) and isinstance(copy.destination, VolumeStore)
