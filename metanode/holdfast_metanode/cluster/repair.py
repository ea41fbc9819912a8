"""Opens a member's state, and replaces one that is damaged.

A repair never touches the Raft log, so the member keeps its term, its vote and every entry that it
has acknowledged. The new state can be any checkpoint that is not older than the start of the log.
`raft.start` then replays the log on the checkpoint, or advances the log to it.
"""

from __future__ import annotations

import shutil
import threading
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from holdfast_kvstore.errors import Corrupt, HoldfastError, Unavailable
from holdfast_kvstore.runtime.files import replace_file, sync
from holdfast_kvstore.runtime.jobs import FatalJobError
from holdfast_metanode.cluster import member_folder
from holdfast_metanode.config import MetanodeConfig
from holdfast_metanode.raft import transfer
from holdfast_metanode.raft.channels import Channels
from holdfast_metanode.store import LmdbStore
from holdfast_metanode.store.interface import read_applied
from holdfast_metanode.upgrade.folder import add_checksums
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import recovery_pb2

if TYPE_CHECKING:
    from holdfast_native import EncryptionKey, RaftRecovered

_LOG = structlog.get_logger("repair")
_PEERS = "peers"
_DIVERGED = "DIVERGED"
_OFFER = "/holdfast.v1.Raft/OfferCheckpoint"
_CALL_DEADLINE_S = 5.0
_PAUSE_S = 0.5
_ROUNDS_MAX = 240


class RepairNeededError(FatalJobError):
    """Signals that the member must restart, after running `replacement` if there is one."""

    def __init__(self, reason: str, replacement: Replacement | None = None) -> None:
        super().__init__(reason)
        self.replacement = replacement


def note_peers(data: Path, cluster_id: bytes, addresses: Iterable[str]) -> None:
    """Writes the other members' addresses to a file, for use if the state gets damaged."""
    path, text = data / "state" / _PEERS, "\n".join([cluster_id.hex(), *addresses])
    with suppress(OSError):  # A repair can still use the configured addresses.
        if not path.exists() or path.read_bytes() != text.encode():
            replace_file(path, path.with_suffix(".next"), text.encode())


def note_diverged(data: Path) -> None:
    """Makes the next start replace the state, although its checksums are right."""
    (data / "state" / _DIVERGED).touch()


def forget_peers(data: Path) -> None:
    """Deletes all files about other members, for a member that continues as a cluster of one."""
    member_folder.forget(data)
    for name in (_PEERS, _DIVERGED):
        (data / "state" / name).unlink(missing_ok=True)


def _find_peers(config: MetanodeConfig, log: RaftRecovered) -> tuple[bytes, list[str]]:
    """Returns the cluster's id, if known, and the addresses of the other members, if any."""
    own, cluster = config.member.id, config.cluster
    configured = [it.address for it in cluster.initial_members if it.id != own] + [*cluster.join]
    try:
        cluster_id, *noted = (config.member.data / "state" / _PEERS).read_text().split("\n")
        return bytes.fromhex(cluster_id), list(dict.fromkeys(noted + configured)) if noted else []
    except (OSError, ValueError):
        return b"", [] if log.configuration.voters == (own,) else configured


def open_state(
    config: MetanodeConfig, data_key: EncryptionKey | None, log: RaftRecovered, channels: Channels
) -> LmdbStore:
    """Opens the state from its working copy or its checkpoint, whichever is intact.

    If both are damaged and the cluster has no other member, it opens the state with the damaged
    rows, unless it can rebuild the state from the log.

    Raises:
        RepairNeededError: The state must be replaced.
        Corrupt: It is damaged, and nothing can replace it.
    """
    folder, (cluster_id, peers) = config.member.data / "state", _find_peers(config, log)
    replacement = Replacement(config, data_key, channels, cluster_id, log.snapshot_index, peers)
    if peers and (folder / _DIVERGED).exists():
        raise RepairNeededError("its state differed from that of the majority", replacement)
    has_whole_log = log.snapshot_index == 1
    add_checksums(folder, config.raft.state_bytes_max, data_key)
    try:
        store = LmdbStore(
            folder,
            config.raft.state_bytes_max,
            data_key=data_key,
            tolerates_damage=not (peers or has_whole_log),
        )
    except Corrupt as error:
        if has_whole_log:
            replacement = Replacement(config, data_key, channels, cluster_id, 1, [])
        elif log.is_empty or not peers:
            raise
        raise RepairNeededError("its state and its checkpoint were damaged", replacement) from error
    with store.read() as reader:
        applied = read_applied(reader).index
    if peers and log.last_index <= 1 < applied:
        store.close()
        member_folder.note_outdated(config.member.data)
        raise RepairNeededError("its log was missing")
    if peers and max(1, applied) < log.snapshot_index:
        store.close()
        raise RepairNeededError("its state ended before its log began", replacement)
    if store.repaired and store.newest_checkpoint() is None and not store.damage:
        with suppress(OSError):  # If the disk is full, a later checkpoint replaces the damaged one.
            store.take_checkpoint()
    return store


class Replacement:
    """Replaces the state by a peer's checkpoint, or without `peers` by an empty state."""

    def __init__(
        self,
        config: MetanodeConfig,
        data_key: EncryptionKey | None,
        channels: Channels,
        cluster_id: bytes,
        index_min: int,
        peers: list[str],
    ) -> None:
        self._config = config
        self._data_key = data_key
        self._channels = channels
        self._peers = peers
        self._request = recovery_pb2.OfferCheckpointRequest(
            cluster_id=cluster_id, member=config.member.id, index_min=index_min
        )
        self._store: LmdbStore | None = None
        self._cancelled = threading.Event()

    def cancel(self, _cause: object = None) -> None:
        """Makes `run` raise soon. Thread-safe. A later replacement resumes the download."""
        self._cancelled.set()
        if self._store is not None:
            self._store.close()

    def run(self) -> None:
        """Replaces the state once its new copy is durable. Raises Unavailable."""
        data = self._config.member.data
        scratch, damaged = data / "repairing", data / "damaged"
        bytes_max = self._config.raft.state_bytes_max
        # Delete what an earlier attempt left behind, but keep a partial download to resume it.
        for unfinished in scratch.glob("[cl]*-*"):
            shutil.rmtree(unfinished)
        with closing(LmdbStore(scratch, bytes_max, data_key=self._data_key)) as self._store:
            if self._peers:
                self._fetch_from_any(self._store)
        with suppress(FileNotFoundError):
            shutil.copy(data / "state" / _PEERS, scratch)
        shutil.rmtree(damaged, ignore_errors=True)
        (data / "state").rename(damaged)
        scratch.rename(data / "state")
        sync(data)
        shutil.rmtree(damaged)

    def _fetch_from_any(self, store: LmdbStore) -> None:
        failures: dict[str, str] = {}
        for _ in range(_ROUNDS_MAX):
            for address in self._peers:
                if self._cancelled.is_set():
                    raise Unavailable("the repair of the metadata store was interrupted")
                try:
                    fetch_checkpoint(
                        self._config, self._channels, store, address, self._request, self._cancelled
                    )
                except HoldfastError as error:
                    if address not in failures:
                        _LOG.info("no checkpoint yet", address=address, reason=error.message)
                    failures[address] = error.message
                else:
                    return
            self._cancelled.wait(_PAUSE_S)
        raise Unavailable(
            f"the metadata store is damaged, and no other member has sent its own ({failures}): "
            "start the other members, or restore the newest backup with `holdfast backup restore`"
        )


def fetch_checkpoint(
    config: MetanodeConfig,
    channels: Channels,
    store: LmdbStore,
    address: str,
    request: recovery_pb2.OfferCheckpointRequest,
    cancelled: threading.Event,
) -> None:
    """Installs another member's checkpoint, and resumes an earlier download. Blocks.

    Raises Unavailable, also while that member is still taking the checkpoint.
    """
    reply = recovery_pb2.CheckpointOffer
    offer = channels.call_blocking(address, _OFFER, request, reply, _CALL_DEADLINE_S)
    checkpoint = transfer.checkpoint_of(records.CheckpointDescriptor.FromString(offer.offered))
    downloads = transfer.Downloads(channels, config.raft.snapshot_transfer_ms / 1000, cancelled)

    def fetch(offset: int) -> Iterable[bytes]:
        wanted = meta.FetchSnapshotRequest(index=checkpoint.index, offset=offset)
        return downloads.pieces(address, wanted)

    transfer.stage(store, checkpoint, fetch)
    store.install(checkpoint.index)
