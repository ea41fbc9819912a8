"""A queue pair to one data node, with its own buffers for sending and receiving messages."""

from __future__ import annotations

import ctypes
import math
import mmap
import secrets
from threading import Lock
from typing import Any, NamedTuple

from holdfast._rdma import verbs as v
from holdfast._rdma.device import Device

Port = tuple[str, int, int, bytes]
"""A device name, port number, GID index and GID, as `holdfast_native.rdma_ports` returns them."""
MESSAGES = 16
"""The number of receive buffers, which limits the data node's messages in flight."""
MESSAGE_BYTES = 16 << 10
_SENDS = 2 * MESSAGES
"""The number of send buffers, used round-robin. At most half of them await a response."""
SIGNAL_EVERY = 256
"""One send in this many generates a completion. Responses already show that sends have completed,
but only a completion frees their entries in the send queue."""
SEND_ID = 1 << 32
"""The first work request id of sends. Receives have lower ids."""
COMPLETIONS = MESSAGES + _SENDS
"""The most completions that one queue pair can have waiting in the completion queue."""
_ACK_UNIT_S = 4.096e-6
_ACK_TIMEOUT_MIN, _ACK_TIMEOUT_MAX = 14, 18
"""The range of `ack_timeout_for`, from 67 ms to 1.1 s. A busy network needs at least 67 ms. The
upper limit exists because a lost packet stalls its transfer for the whole timeout."""
_RETRIES = 6
_RNR_TIMER = 12


def ack_timeout_for(deadline_s: float) -> int:
    """Returns the retransmission timeout as the n in 4.096 us x 2^n. All tries together take at
    most half of a call's deadline, which leaves the other half for a fallback to TCP."""
    fitting = math.floor(math.log2(deadline_s / 2 / (1 + _RETRIES) / _ACK_UNIT_S))
    return min(max(fitting, _ACK_TIMEOUT_MIN), _ACK_TIMEOUT_MAX)


class Endpoint(NamedTuple):
    """The connection parameters of one side of a queue pair (docs/reference/formats.md)."""

    queue_pair: int
    first_packet: int
    gid: bytes
    lid: int
    mtu: int
    reads_max: int
    messages: int
    message_bytes: int
    ack_timeout: int
    traffic_class: int = 0
    service_level: int = 0


class QueuePair:
    """A reliable connection (RC) through which a data node reads and writes this process's
    registered memory. The client's messages tell the node which addresses to use."""

    def __init__(self, verbs: v.Verbs, device: Device, port: Port) -> None:
        """Creates the queue pair and its buffers. Raises pyverbs errors."""
        self.device = device
        self.port = port
        self._verbs = verbs
        _, self._port, self._gid_index, self._gid = port
        cap = verbs.qp.QPCap(
            max_send_wr=SIGNAL_EVERY + _SENDS, max_recv_wr=MESSAGES, max_send_sge=1, max_recv_sge=1
        )
        queues = {"scq": device.completions, "rcq": device.completions}
        # By default, pyverbs would signal a completion for every send.
        attributes = verbs.qp.QPInitAttr(qp_type=v.QP_TYPE_RC, cap=cap, sq_sig_all=0, **queues)
        self._pair = verbs.qp.QP(device.domain, attributes)
        self._memory = mmap.mmap(-1, COMPLETIONS * MESSAGE_BYTES)
        self._exported = ctypes.c_char.from_buffer(self._memory)
        self._address = ctypes.addressof(self._exported)
        self._registered = verbs.mr.MR(
            device.domain, len(self._memory), v.ACCESS_LOCAL_WRITE, address=self._address
        )
        self._receives = [self._receive(slot) for slot in range(MESSAGES)]
        self._sends = [self._send(slot) for slot in range(_SENDS)]
        self._sent = 0
        self._lock = Lock()
        """Serializes `reset` and `close`, because pyverbs crashes on a closed queue pair."""
        self._is_closed = False
        self.posted = 0
        """The number of posted receives that have not completed."""

    @property
    def number(self) -> int:
        return int(self._pair.qp_num)

    def _piece(self, place: int) -> Any:
        address = self._address + place * MESSAGE_BYTES
        return self._verbs.wr.SGE(address, MESSAGE_BYTES, self._registered.lkey)

    def _receive(self, slot: int) -> Any:
        piece = self._piece(slot)
        request = self._verbs.wr.RecvWR(wr_id=slot, num_sge=1, sg=[piece])
        piece.close()  # The request has its own copy of the SGE.
        return request

    def _send(self, slot: int) -> tuple[Any, Any]:
        piece = self._piece(MESSAGES + slot)
        request = self._verbs.wr.SendWR(
            wr_id=SEND_ID + slot, opcode=v.WR_SEND, num_sge=1, sg=[piece], send_flags=0
        )
        request.close()  # This frees the request's copy of the SGE.
        # Give the request the SGE itself, so that `send` can set its length.
        request.sg_list = piece
        return request, piece

    def open(self, deadline_s: float) -> Endpoint:
        """Posts the receives, and returns this side's endpoint. `deadline_s` is the typical
        deadline of a call, from which the retransmission timeout is derived."""
        self._ack_timeout = ack_timeout_for(deadline_s)
        attributes = self._attributes_for(v.STATE_INIT)
        attributes.qp_access_flags = v.ACCESS_REMOTE_READ | v.ACCESS_REMOTE_WRITE
        mask = v.MASK_STATE | v.MASK_PKEY_INDEX | v.MASK_PORT | v.MASK_ACCESS
        self._pair.modify(attributes, mask)
        for request in self._receives:
            self._pair.post_recv(request)
            self.posted += 1
        port = self.device.context.query_port(self._port)
        self._mtu = int(port.active_mtu)
        self._first_packet = secrets.randbits(24)
        return Endpoint(
            queue_pair=self.number,
            first_packet=self._first_packet,
            gid=self._gid,
            lid=int(port.lid),
            mtu=self._mtu,
            reads_max=self.device.reads_max,
            messages=MESSAGES,
            message_bytes=MESSAGE_BYTES,
            ack_timeout=self._ack_timeout,
        )

    def connect(self, peer: Endpoint) -> None:
        """Connects to the data node's endpoint. Raises pyverbs errors."""
        addr = self._verbs.addr
        words = ":".join(peer.gid[at : at + 2].hex() for at in range(0, 16, 2))
        route = addr.GlobalRoute(
            dgid=addr.GID(words),
            sgid_index=self._gid_index,
            hop_limit=64,
            traffic_class=peer.traffic_class,
        )
        attributes = self._attributes_for(v.STATE_RTR)
        attributes.path_mtu = min(self._mtu, peer.mtu)
        attributes.dest_qp_num = peer.queue_pair
        attributes.rq_psn = peer.first_packet
        attributes.max_dest_rd_atomic = self.device.reads_max
        attributes.min_rnr_timer = _RNR_TIMER
        attributes.ah_attr = addr.AHAttr(
            gr=route, is_global=1, port_num=self._port, dlid=peer.lid, sl=peer.service_level
        )
        path = v.MASK_AV | v.MASK_PATH_MTU | v.MASK_DEST_QPN | v.MASK_RQ_PSN
        self._pair.modify(
            attributes, v.MASK_STATE | path | v.MASK_DEST_RD_ATOMIC | v.MASK_RNR_TIMER
        )
        attributes = self._attributes_for(v.STATE_RTS)
        attributes.sq_psn = self._first_packet
        attributes.timeout = self._ack_timeout
        attributes.retry_cnt = _RETRIES
        attributes.rnr_retry = _RETRIES
        attributes.max_rd_atomic = max(1, min(self.device.reads_max, peer.reads_max))
        tries = v.MASK_TIMEOUT | v.MASK_RETRY | v.MASK_RNR_RETRY
        self._pair.modify(attributes, v.MASK_STATE | tries | v.MASK_SQ_PSN | v.MASK_RD_ATOMIC)

    def send(self, message: bytes) -> None:
        """Sends a message. The native client never has more in flight than the node can receive."""
        slot = self._sent % _SENDS
        place = (MESSAGES + slot) * MESSAGE_BYTES
        self._memory[place : place + len(message)] = message
        request, piece = self._sends[slot]
        piece.length = len(message)
        request.send_flags = 0 if self._sent % SIGNAL_EVERY else v.SEND_SIGNALED
        self._sent += 1
        self._pair.post_send(request)

    def received(self, slot: int, nbytes: int) -> bytes:
        place = slot * MESSAGE_BYTES
        return self._memory[place : place + nbytes]

    def await_next(self, slot: int) -> None:
        """Posts a receive buffer again, after its message was read."""
        self._pair.post_recv(self._receives[slot])

    def fail(self) -> None:
        """Enters the error state, which drops all incoming traffic and flushes posted receives."""
        self._pair.modify(self._attributes_for(v.STATE_ERR), v.MASK_STATE)

    def reset(self) -> None:
        """Enters the reset state, after which the queue pair neither accesses this process's memory
        nor reports completions. Any thread may call this."""
        attributes = self._attributes_for(v.STATE_RESET)
        with self._lock:
            if not self._is_closed:
                self._pair.modify(attributes, v.MASK_STATE)

    def _attributes_for(self, state: int) -> Any:
        attributes = self._verbs.qp.QPAttr(port_num=self._port)
        attributes.qp_state = state
        return attributes

    def close(self) -> None:
        """Destroys the queue pair, after which it cannot access this process's memory."""
        with self._lock:
            self._is_closed = True
        self._pair.close()
        self._registered.close()
        for request in self._receives:
            request.close()
        for request, _ in self._sends:
            request.close()  # This also frees the SGE, which the request owns.
        del self._exported
        self._memory.close()
