"""HostShare's calls and whom it shares with. Each cluster object stands for a process."""

import socket
from contextlib import ExitStack
from threading import Event

import numpy as np
import pytest

import holdfast
from holdfast import HostShare, Plane, Segments, Status
from holdfast._host import offer
from holdfast._host.shared_read import SharedRead
from holdfast.errors import Closed, InvalidArgument
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.blocks import contents, keys, put_blocks
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
BLOCK_BYTES, BLOCKS = 6_000, 5
WAIT_S = 120
VALUES = contents(0, BLOCKS, BLOCK_BYTES)


class Member:
    def __init__(self, stack, local, name, key, lag):
        self.cluster = holdfast.connect(
            local.address, tenant=local.tenant, key=key or local.key, timeouts=PATIENT
        )
        stack.enter_context(self.cluster)
        self.space = self.cluster.space(name)
        self.share = stack.enter_context(HostShare(self.cluster, 1, lag=lag))
        self.place = np.zeros_like(VALUES)
        self.region = stack.enter_context(self.space.register(self.place))

    def start(self, first=0):
        return self.share.get(self.space, keys(first, BLOCKS), self.region.blocks())

    def fetched_blocks(self):
        """Gets the stored blocks, and returns how many came from the cluster."""
        self.place[:], before = 0, self.cluster.stats()["bytes_read"]
        assert self.start().result().all_hit and np.array_equal(self.place, VALUES)
        return (self.cluster.stats()["bytes_read"] - before) // BLOCK_BYTES


@pytest.fixture
def stored(client, new_name):
    space = client.space(f"host-{new_name()}", block_bytes=BLOCK_BYTES, create=True)
    put_blocks(space, 0, BLOCKS)
    return space


@pytest.fixture
def member(flash_cluster, stored):
    with ExitStack() as stack:
        yield lambda key=None, lag=WAIT_S: Member(stack, flash_cluster, stored.name, key, lag)


def test_only_holders_of_the_same_key_share(client, member):
    other_key = client.keys.create().token
    assert [member(key).fetched_blocks() for key in (None, None, other_key)] == [BLOCKS, 0, BLOCKS]


def test_a_process_that_knows_only_the_address_gets_nothing(member, monkeypatch):
    bound, bind = [], socket.socket.bind
    monkeypatch.setattr(socket.socket, "bind", lambda it, to: (bound.append(to), bind(it, to)))
    member().fetched_blocks()
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as stranger:
        stranger.settimeout(WAIT_S)
        stranger.connect(bound[-1])
        stranger.send(bytes(32))
        assert socket.recv_fds(stranger, 256, 1)[:2] == (b"", [])


def test_blocks_are_scattered_over_planes(member):
    first, second = member(), member()
    first.fetched_blocks()
    half = BLOCK_BYTES // 2
    planes = [Plane(second.region, at * BLOCKS * half, half, half) for at in range(2)]
    segments = Segments.paged(planes, range(BLOCKS)[::-1])
    assert (
        second.share.get(second.space, list(map(bytes, keys(0, BLOCKS))), segments).result().all_hit
    )
    found = second.place.reshape(2, BLOCKS, half).transpose(1, 0, 2).reshape(VALUES.shape)
    assert np.array_equal(found[::-1], VALUES)
    assert second.cluster.stats()["bytes_read"] == 0


def test_a_miss_is_not_remembered(member, stored):
    first, second = member(), member()
    found = first.start(first=2).result()
    assert (found.prefix, found.reasons) == (BLOCKS - 2, {"absent": 2})
    assert np.array_equal(first.place[:-2], VALUES[2:])
    put_blocks(stored, BLOCKS, 2)
    assert second.start(first=2).result().all_hit
    assert np.array_equal(second.place, contents(2, BLOCKS, BLOCK_BYTES))


def test_a_miss_brings_no_bytes_of_an_earlier_read(member):
    first = member(lag=0.001)
    first.fetched_blocks()
    wait_for("the end of the offer", lambda: not first.share._exchange._offers, WAIT_S)
    first.place[:] = 0
    assert first.start(first=100).result().hits == 0 and not first.place.any()


def test_the_buffer_of_another_process_does_not_stay_mapped(member, monkeypatch):
    monkeypatch.setattr(offer, "_MAPPED_S", 0.001)
    owner, reader = member(), member()
    assert [owner.fetched_blocks(), reader.fetched_blocks()] == [BLOCKS, 0]
    wait_for("the unmapping", lambda: not reader.share._exchange._owners._maps, WAIT_S)


def test_the_wait_for_other_processes_leaves_time_for_the_fetch():
    assert [SharedRead([], it).patience_s(2) for it in (None, 1.5, 60)] == [2, 0.5, 2]


def test_a_copy_that_the_owner_has_overtaken_is_discarded(member, monkeypatch):
    owner, reader, take, spoiled = member(), member(), SharedRead.take, []
    owner.fetched_blocks()

    def overtaken(read, number, data):
        if not spoiled:
            spoiled.append(number)
            exchange, is_withdrawn = owner.share._exchange, Event()
            exchange._loop.call_soon_threadsafe(exchange._expire, *exchange._offers)
            exchange._loop.call_soon_threadsafe(is_withdrawn.set)
            assert is_withdrawn.wait(WAIT_S)
            data = memoryview(bytes(len(data)))
        take(read, number, data)

    monkeypatch.setattr(SharedRead, "take", overtaken)
    assert reader.fetched_blocks() == BLOCKS and spoiled


def test_a_deleted_block_is_kept_no_longer_than_the_lag(member, stored):
    first = member(lag=0.01)
    first.fetched_blocks()
    stored.delete(keys(0, BLOCKS))
    wait_for("a miss", lambda: first.start().result().hits == 0, WAIT_S)


@pytest.mark.parametrize("end", ["cancel", "close"])
def test_nothing_is_written_after_the_end_of_a_get(flash_cluster, member, end):
    first, ended = member(), Event()
    with ExitStack() as paused:
        for node in flash_cluster.data_nodes:
            node.pause()
            paused.callback(node.resume)
        pending = first.start()
        pending.add_done_callback(lambda _: ended.set())
        pending.cancel() if end == "cancel" else first.share.close()
        assert ended.is_set() and pending.result().count_of(Status.CANCELLED) == BLOCKS
        first.region.close()
    member().fetched_blocks()
    assert not first.place.any()


def test_wrong_use_is_refused(client, member, stored, volume):
    first = member()
    with pytest.raises(InvalidArgument, match="belongs to another cluster object"):
        first.share.get(stored, keys(0, BLOCKS), first.region.blocks())
    with pytest.raises(InvalidArgument, match="each key needs one block"):
        first.share.get(first.space, keys(0, 1), first.region.blocks())
    with pytest.raises(InvalidArgument, match="processes"):
        HostShare(client, 0)
    volume.put("file", b"abcdef")
    with first.cluster.volume(volume.name).pin("file") as file:
        with pytest.raises(InvalidArgument, match="read-only"):
            first.share.read_into(file, b"12")
        memory = bytearray(b".....")
        assert (first.share.read_into(file, memory, 3), memory) == (3, b"def..")
    first.share.close()
    with pytest.raises(Closed):
        first.start()
