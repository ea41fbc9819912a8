"""The store on LMDB: a live environment for the process's life, checkpoints for longer.

The live environment is never synced. That is safe for a crash of the process (the kernel keeps
what was written) but not for a loss of power, so it notes the boot of the machine that wrote it.
If it is found under another boot, damaged or without row checksums, it is thrown away, and the
state is the newest checkpoint again, which the Raft log continues.
docs/decisions/0007-metadata-node.md has the reasons.
"""

from __future__ import annotations

import errno
import os
import shutil
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import lmdb

import holdfast_native
from holdfast_kvstore.errors import Closed, Corrupt, HoldfastError, NotFound
from holdfast_kvstore.runtime.files import sync
from holdfast_metanode.store import rows
from holdfast_metanode.store.checkpoints import Checkpoints, seal
from holdfast_metanode.store.copies import ConfinedDamageError, Copies, Form, describe, sha256_of
from holdfast_metanode.store.free_space import FREE_BYTES_MIN, lack_of_space
from holdfast_metanode.store.interface import EXPORTED, Checkpoint, Transaction
from holdfast_metanode.store.rows import DamageError
from holdfast_metanode.store.view import View
from holdfast_metanode.store.write_back import WriteBack

_READERS_MAX = 512
_LIVE = "live-"
_INCOMING = "incoming-"
_KEPT = "damaged-live"
"""The folder that keeps a damaged live environment, in case it has rows that a checkpoint lost."""
_BOOT = "BOOT"
_CLOSED = "CLOSED"
_DAMAGED = b"damaged"
_QUICKLY_VERIFIED_BYTES = 64 << 20
"""Up to this size, the live environment is always verified at start-up. A larger one is verified
only if it was not closed cleanly."""


class Live:
    """An open LMDB environment, which closes once it is retired and its last reader has left."""

    def __init__(self, folder: Path, bytes_max: int) -> None:
        self.folder = folder
        self.environment = lmdb.open(
            os.fsencode(folder),
            map_size=bytes_max,
            sync=False,
            metasync=False,
            max_readers=_READERS_MAX,
            readahead=False,
        )
        self._lock = threading.Lock()
        self._readers = 0
        self._retired = False

    def enter(self) -> bool:
        """Keeps the environment open until `leave`. Returns False if it is retired."""
        with self._lock:
            if not self._retired:
                self._readers += 1
                return True
            return False

    def leave(self) -> None:
        with self._lock:
            self._readers -= 1
            last = self._retired and self._readers == 0
        if last:
            self.environment.close()

    def retire(self) -> None:
        """Admits no more readers."""
        with self._lock:
            was_retired, self._retired = self._retired, True
            idle = self._readers == 0
        if idle and not was_retired:
            self.environment.close()


def machine_boot_id() -> str:
    """Returns the kernel's id of the current boot."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


class LmdbStore:
    """`Store` in a folder.

    Args:
        folder: Where it keeps its files.
        bytes_max: The largest size of the state, address space only.
        boot_id: Names the machine's boot.
        data_key: Encrypts the values.
        tolerates_damage: Opens a checkpoint with damaged rows if there is nothing better.

    Raises:
        Corrupt: Neither the live environment nor the checkpoint is intact.
    """

    def __init__(
        self,
        folder: Path,
        bytes_max: int,
        boot_id: str | None = None,
        data_key: holdfast_native.EncryptionKey | None = None,
        *,
        tolerates_damage: bool = False,
    ) -> None:
        self.damage = ""
        """Describes damage found in the open state. A damaged state is never copied."""
        self.repaired = ""
        """Describes damage that was found and repaired from the other copy when the store
        opened."""
        self.on_damage: Callable[[], None] = lambda: None
        """Called by any thread that meets damage. What it raises replaces the Corrupt error."""
        self._folder = folder
        self._data_key = data_key
        self._form = Form(b"" if data_key is None else data_key.secret)
        self._bytes_max = bytes_max
        # The suffix keeps releases with and without row checksums from using each other's files.
        self._boot = f"{machine_boot_id() if boot_id is None else boot_id} 2".encode()
        self._closed = threading.Event()
        self._copies = Copies(bytes_max, self._closed)
        self._staged: Checkpoint | None = None
        self._writer = WriteBack(data_key)
        self._publishing = threading.Lock()
        """Serializes the publishing of checkpoints, because the writer's thread may install one
        while a job takes another."""
        folder.mkdir(parents=True, exist_ok=True)
        self._checkpoints = Checkpoints(folder, self._form.secret)
        self.discard_staged()
        self._live = self._find_live() or self._rebuild_live(tolerates_damage)
        for other in set(folder.glob(f"{_LIVE}*")) - {self._live.folder}:
            if self.damage and not (folder / _KEPT).exists():
                other.rename(folder / _KEPT)
            else:
                shutil.rmtree(other)
        self.empty_trash()
        if self._checkpoints.index is not None and not (self._checkpoints.newest or self.damage):
            self.repaired = f"its checkpoint {self._checkpoints.index} was damaged"

    @property
    def used_bytes(self) -> int:
        """The bytes of all pages in use, which `bytes_max` limits. Raises Closed."""
        live = self._enter()
        try:
            stat = live.environment.stat()
        finally:
            live.leave()
        pages = stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
        return int(pages * stat["psize"])

    # ------------------------------------------------------------------------ transactions

    def read(self) -> View:
        """Returns a view of the last commit. Raises Closed."""
        return self._begin(is_writing=False)

    def _begin(self, *, is_writing: bool) -> View:
        live = self._enter()
        try:
            transaction = live.environment.begin(write=is_writing)
            return View(transaction, self._data_key, self._report, live.leave)
        except BaseException:
            live.leave()
            raise

    def _enter(self) -> Live:
        """Returns the live environment, which stays open until the caller calls `leave`."""
        live = self._live
        while not live.enter():
            if self._closed.is_set():
                raise Closed("the metadata store is closed")
            live = self._live
        return live

    @contextmanager
    def write(self) -> Iterator[Transaction]:
        """Runs a transaction. If it meets a damaged row, it raises Corrupt and commits nothing."""
        try:
            with self._begin(is_writing=True) as view:
                writer, is_committed = self._writer, False
                try:
                    writer.begin(view)
                    yield writer
                    writer.finish()
                    view.transaction.commit()
                    is_committed = True
                finally:
                    writer.end(is_committed=is_committed)
        except rows.LMDB_DAMAGE as error:
            raise self._report(error) from error

    def _report(self, error: Exception) -> HoldfastError:
        """Marks the live environment as damaged, and returns the error to raise."""
        self.damage = self.damage or str(error)
        with suppress(OSError):
            (self._live.folder / _BOOT).write_bytes(_DAMAGED)
        try:
            self.on_damage()
        except HoldfastError as replacement:
            return replacement
        return self._corrupt(error)

    def _corrupt(self, fault: object) -> Corrupt:
        return Corrupt(
            f"the metadata store is damaged: {fault}. If no other member has an intact copy, "
            "restore the newest backup with `holdfast backup restore`"
        )

    # ------------------------------------------------------------------------ checkpoints

    def verify(self) -> None:
        with self._checkpoints.scratch() as folder:
            self._copy_to(folder, None)

    def take_checkpoint(self) -> Checkpoint:
        # Its two copies of the state must not take the space that the log needs meanwhile.
        if lack := lack_of_space(self._folder, 2 * self.used_bytes + FREE_BYTES_MIN):
            raise OSError(errno.ENOSPC, lack)
        with self._checkpoints.scratch() as folder:
            checkpoint = self.export(folder)
            seal(folder, checkpoint.sha256)
            if checkpoint.index == self._checkpoints.index:
                self._checkpoints.check()
            with self._publishing:
                if self._closed.is_set():
                    raise Closed("the metadata store is closed")
                checkpoint = self._checkpoints.publish(folder, checkpoint)
        self.empty_trash()
        return checkpoint

    def export(self, folder: Path) -> Checkpoint:
        secret = self._form.secret
        self._copy_to(folder, self._form)
        sync(folder / EXPORTED)
        sync(folder)
        return describe(folder, secret, sha256_of(folder, secret))[0]

    def _copy_to(self, folder: Path, form: Form | None) -> None:
        """Copies the live environment into `folder`, and verifies the copy.

        Verifying the live environment itself would need a long read transaction, during which its
        file would grow. With a `form`, the rows are rewritten into new pages. LMDB's own copy would
        keep a damaged page header, which might cause an error only in a later write.
        """
        if self.damage:
            raise self._corrupt(self.damage)
        try:
            live = self._enter()
            try:
                # Pass bytes, because LMDB fails on a path that the locale cannot encode.
                live.environment.copy(os.fsencode(folder), compact=True)  # type: ignore[arg-type]
            finally:
                live.leave()
            if form is None:
                self._copies.verify(folder)
            else:
                self._copies.convert(folder, self._form, form)
        except (DamageError, *rows.LMDB_DAMAGE) as error:
            raise self._report(error) from error

    def newest_checkpoint(self) -> Checkpoint | None:
        return self._checkpoints.newest

    def pieces(self, index: int, offset: int = 0) -> Iterator[bytes]:
        return self._checkpoints.pieces(index, offset)

    def received_bytes(self, checkpoint: Checkpoint) -> int:
        return self._checkpoints.received_bytes(checkpoint)

    def stage(self, checkpoint: Checkpoint, pieces: Iterable[bytes], offset: int = 0) -> None:
        """Receives and verifies a checkpoint, and prepares a live environment from it."""
        secret = self._form.secret
        with self._checkpoints.scratch() as folder, self._checkpoints.scratch() as live:
            self._checkpoints.receive(checkpoint, pieces, offset, folder)
            try:
                staged, form = describe(folder, checkpoint.data_key, checkpoint.sha256)
                if form == self._form:
                    self._copies.verify(folder)
                else:
                    self._copies.convert(folder, form, self._form)
                    staged = describe(folder, secret, sha256_of(folder, secret))[0]
                shutil.copyfile(folder / EXPORTED, live / EXPORTED)
            except DamageError as error:
                raise Corrupt(
                    f"checkpoint of index {checkpoint.index} is damaged: {error}: use another"
                ) from error
            seal(folder, staged.sha256)
            self.discard_staged()
            folder.rename(self._folder / f"{_INCOMING}{staged.index}")
            live.rename(self._folder / f"{_INCOMING}{staged.index}.live")
            self._staged = staged

    def discard_staged(self) -> None:
        self._staged = None
        for staged in self._folder.glob(f"{_INCOMING}*"):
            self._checkpoints.discard(staged)

    def install(self, index: int) -> None:
        staged, self._staged = self._staged, None
        if staged is None or staged.index != index:
            raise NotFound(f"no checkpoint of index {index} was staged")
        with self._publishing:
            installed = self._checkpoints.publish(self._folder / f"{_INCOMING}{index}", staged)
            assert installed.index == index, "what is installed is not behind the own checkpoints"
            retired, self._live = self._live, self._adopt(self._folder / f"{_INCOMING}{index}.live")
        self._writer = WriteBack(self._data_key)
        retired.retire()
        self._checkpoints.discard(retired.folder)

    def empty_trash(self) -> None:
        self._checkpoints.empty_trash()

    def close(self) -> None:
        with self._publishing:
            self._closed.set()
        self._live.retire()
        with suppress(OSError):
            (self._live.folder / _CLOSED).touch()

    # ------------------------------------------------------------------------ live environments

    def _find_live(self) -> Live | None:
        """Opens the newest live environment, if it is intact and was written in this boot."""
        folder = max(self._folder.glob(f"{_LIVE}*"), key=_live_number, default=None)
        if folder is None:
            return None
        try:
            boot = (folder / _BOOT).read_bytes()
            if boot == _DAMAGED:
                raise DamageError("a row or page failed its verification")
            if boot != self._boot:
                return None
            if not (folder / _CLOSED).exists():
                # The process crashed, perhaps on a damaged page. Rewrite the file in a child
                # process, so that such a page cannot crash this one again.
                with self._checkpoints.scratch() as copy:
                    self._copies.rewrite(folder, self._form, copy, self._form)
                    (copy / EXPORTED).replace(folder / EXPORTED)
            is_small = (folder / EXPORTED).stat().st_size <= _QUICKLY_VERIFIED_BYTES
            is_only_copy = self._checkpoints.newest is None
            if (is_small or is_only_copy) and (folder / _CLOSED).exists():
                self._copies.verify(folder)
            if describe(folder, b"", b"")[0].index < (self._checkpoints.index or 0):
                return None  # A crash has interrupted an install.
        except FileNotFoundError:
            return None
        except DamageError as error:
            self.repaired = f"its live state was damaged: {error}"
            return None
        (folder / _CLOSED).unlink(missing_ok=True)
        return Live(folder, self._bytes_max)

    def _rebuild_live(self, tolerates_damage: bool) -> Live:
        checkpoints = self._checkpoints
        with checkpoints.scratch() as folder:
            try:
                if checkpoints.index is None:
                    _create(folder, self._bytes_max)
                elif checkpoints.newest is None:
                    self._copy_doubtful_checkpoint(folder, tolerates_damage)
                else:
                    shutil.copyfile(checkpoints.path / EXPORTED, folder / EXPORTED)
            except DamageError as error:
                raise self._corrupt(f"in {checkpoints.path}, {error}") from error
            return self._adopt(folder)

    def _copy_doubtful_checkpoint(self, folder: Path, tolerates_damage: bool) -> None:
        """Copies a checkpoint whose hash is wrong. The damage may be harmless, or limited to some
        rows."""
        path = self._checkpoints.path
        if not (path / EXPORTED).exists():
            raise DamageError("the file is missing")
        try:
            self._copies.rewrite(path, self._form, folder, self._form)
        except ConfinedDamageError as error:
            if not (tolerates_damage and describe(path, b"", b"")[1].has_checksums):
                raise
            self.damage = str(error)
            shutil.copyfile(path / EXPORTED, folder / EXPORTED)

    def _adopt(self, complete: Path) -> Live:
        numbers = [_live_number(path) for path in self._folder.glob(f"{_LIVE}*")]
        (complete / _BOOT).write_bytes(_DAMAGED if self.damage else self._boot)
        folder = complete.rename(self._folder / f"{_LIVE}{max(numbers, default=0) + 1}")
        return Live(folder, self._bytes_max)


def _create(folder: Path, bytes_max: int) -> None:
    empty = Live(folder, bytes_max)
    with empty.environment.begin(write=True) as writing:
        writing.put(rows.TOTALS, rows.totals_row(0, 0))
    empty.retire()


def _live_number(folder: Path) -> int:
    return int(folder.name.removeprefix(_LIVE))
