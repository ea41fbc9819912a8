"""Chooses the spaces and the key salt for the weights that an engine has now."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable
from dataclasses import replace
from threading import Lock, Thread

from holdfast.engines._core.connection import Connection
from holdfast.engines._identity.fingerprint import Fields, Fingerprint
from holdfast.engines._identity.lazy_fields import LazyFields
from holdfast.engines._identity.registry import Registry, WeightsName

SALT_BYTES = 16
"""The size of a salt. It differs from an adapter digest's, so the two cannot be confused."""
_REFRESH_S = 30.0
"""How often an engine that is in use writes its records again, so that they outlive its blocks."""


class Generation:
    """Follows an engine's weights. Only the scheduler's thread calls its methods.

    Whatever may have changed the weights calls `doubt`. Before the engine computes again, `check`
    hashes them. Unchanged weights keep their keys. Changed ones get a random salt while the engine
    has KV of earlier weights, which it would otherwise save under a shared name. Once its caches
    have been emptied, they get the name that every engine with these weights uses.
    """

    def __init__(self, connection: Connection, *, hashes: bool, reuses_blocks: bool) -> None:
        """Without `hashes`, every doubt counts as a change. `reuses_blocks` says whether the engine
        keeps what it has computed beyond the end of a request."""
        self.salt = b""
        """The salt of all keys. It is set before the spaces that it applies to are opened."""
        self.checks = 0
        """The number of times that `check` has resolved a doubt."""
        self.is_doubted = False
        self.is_empty = True
        """Whether the engine has no KV that a new request could reuse."""
        self._connection = connection
        self._hashes = hashes
        self._reuses_blocks = reuses_blocks
        self._hash: Callable[[], bytes] | None = None
        self._launch_digest: bytes | None = None
        self._digest: bytes | None = None
        self._is_private = False
        self._lock = Lock()
        """Orders the naming on the fingerprint's thread with that on the scheduler's."""
        self._fields: Fields = {}
        self._loaded_config = ""
        self._open: Callable[[Fields | None], object] = lambda _: None
        self._registry: Registry | None = None
        self._launch_name: WeightsName | None = None
        self._name: WeightsName | None = None
        self._records: tuple[list[bytes], WeightsName] | None = None
        self._refresh_at = time.monotonic() + _REFRESH_S

    def launch(self, hash_weights: Callable[[], bytes], loaded_config: str) -> None:
        """Hashes the weights that the engine has started with. Call it once, before `open`.

        Args:
            hash_weights: Returns a digest of all workers' weights. It is slow, and may raise.
            loaded_config: A digest of the models' configuration, which tensors do not show.
        """
        self._hash = hash_weights if self._hashes else None
        self._loaded_config = loaded_config
        self._launch_digest = self._digest = self._hashed(at_launch=True)

    def open(self, find: Callable[[], Fields], opened: Callable[[Fields | None], object]) -> None:
        """Computes the slow fingerprint fields with `find`, on a background thread.

        `opened` then receives the fields of the spaces to use, or None on failure. `check` calls it
        again when those change.
        """
        self._open = opened

        def found() -> Fields:
            fields = find()
            self._name_launch(fields)
            return fields

        LazyFields(self._connection, found).when_known(lambda fields: fields or opened(None))

    def doubt(self) -> bool:
        """Records that the weights may have changed. Returns whether the keys have changed at once,
        which they do if there is no digest to compare with."""
        is_lost = self._digest is None and not self.is_doubted
        self.is_doubted = True
        if is_lost:
            self.disown()
        return is_lost

    def disown(self) -> None:
        """Switches to keys that no other engine uses, until a `check` finds the caches empty."""
        self.is_doubted = True
        self._switch(None, is_private=True)

    def emptied(self) -> None:
        """Records that the engine's caches are empty, and that no request has blocks."""
        self.is_empty = True

    def used(self) -> None:
        """Records that the engine may add blocks to its caches."""
        self.is_empty = not self._reuses_blocks
        if self._registry and self._records and time.monotonic() >= self._refresh_at:
            self._refresh_at = time.monotonic() + _REFRESH_S
            write = self._registry.write
            Thread(target=write, args=self._records, name="holdfast-registry", daemon=True).start()

    def check(self) -> bool:
        """Hashes the weights if they are in doubt, and returns whether the keys have changed.

        Call it only when the engine is about to compute. Until then it may be asleep, or in the
        middle of an update.
        """
        if not self.is_doubted:
            return False
        self.is_doubted = False
        self.checks += 1
        digest = self._hashed(at_launch=False)
        may_share = digest is not None and self.is_empty
        if digest == self._digest and not (self._is_private and may_share):
            return False
        self._switch(digest, is_private=not may_share)
        return True

    def _hashed(self, *, at_launch: bool) -> bytes | None:
        try:
            return None if self._hash is None else self._hash()
        except Exception as error:  # Serving must continue after any error, even torch's.
            log = self._connection.log
            if at_launch:
                log.info("a reset will end the sharing of blocks with other engines: %s", error)
            else:
                self._connection.counters.add("weights_unread")
                log.warning(
                    "this engine shares no blocks with others, because the weights in its memory "
                    "could not be hashed: %s",
                    error,
                )
            return None

    def _switch(self, digest: bytes | None, *, is_private: bool) -> None:
        self._connection.counters.add("generations")
        self._connection.counters.add("generations_shared", not is_private)
        with self._lock:
            self._digest, self._is_private = digest, is_private
            self._rename()

    def _name_launch(self, fields: Fields) -> None:
        """Names the weights of the launch. Engines that start from equal files must all choose the
        same name, whatever their parallelism, so the files' record comes before the tensors'."""
        self._fields = fields
        config = fields.get("config")
        name = WeightsName(str(fields["weights"]), None if config is None else str(config))
        if self._launch_digest is not None:
            self._registry = registry = Registry(self._connection)
            by_files, by_tensors = map(self._key, (None, self._launch_digest))
            updated = registry.read(by_tensors)
            name = registry.read(by_files) or (updated if updated and updated.salt else name)
        with self._lock:
            self._launch_name = name
            self._rename()

    def _rename(self) -> None:
        launch, digest = self._launch_name, self._digest
        if launch is None:
            return  # No space is open yet, and `_name_launch` calls this again.
        keys = []
        if self._is_private:
            name = replace(self._name or launch, salt=secrets.token_hex(SALT_BYTES))
        elif digest is None or digest == self._launch_digest:
            name, keys = launch, [self._key(None), self._key(digest)]
        else:
            name, keys = replace(launch, salt=digest[:SALT_BYTES].hex()), [self._key(digest)]
        registry = self._registry if keys else None
        if registry and name.salt:
            registry.write(keys, name)
            name = registry.read(keys[0]) or name  # The first engine to write has won.
        self._records = (keys, name) if keys else None
        before, self._name = self._name, name
        self.salt = bytes.fromhex(name.salt)
        if before is None or replace(before, salt=name.salt) != name:
            config = {"config": name.config} if "config" in self._fields else {}
            self._open({**self._fields, "weights": name.weights, **config})
        if registry and not name.salt:
            registry.write(keys, name)  # The first requests need not wait for this.

    def _key(self, digest: bytes | None) -> bytes:
        """Returns the key of the record for tensors with `digest`, or for the launch's files."""
        tensors = {"weights": digest.hex(), "config": self._loaded_config} if digest else {}
        return Fingerprint({**self._fields, **tensors, "of_files": not digest}).digest.encode()
