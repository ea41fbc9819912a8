//! A request to one node, and its wire encoding.

use std::sync::Arc;
use std::time::Instant;

use holdfast_wire::limits::BLOCK_CHARGE_BYTES_MIN;
use holdfast_wire::{
    AnswerStatus, BlockAnswer, BlockId, Content, KeyStatus, KeysRequest, Kind, NodeTrust,
    OfferedEntry, OfferedGet, OfferedKey, OfferedPut, Piece, PinRequest, ProbeAnswer, ProbeEntry,
    ProbeRequest, PutEntry, PutRequest, Record, Stamp, StatEntry, SyncState,
};

use crate::stripe::Bounce;
use crate::{Region, Segments};

/// What a request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum RequestKind {
    Exists,
    Get,
    Put,
    Delete,
    Pin,
    Stat,
    /// Asks for the records of durable keys.
    Probe,
    /// The same before a write, with the promise of its stamp.
    Prepare,
    /// Gives stored durable blocks the promised stamp.
    Confirm,
    /// The client's own: tells a node of bytes that do not match.
    Report,
    /// The client's own: tells a node of blocks that were read from others.
    Touch,
    /// The client's own: makes a space usable; `space` says which.
    Bind,
    /// The client's own: offers a region; `argument` is its number on the connection.
    Offer,
    /// The client's own: takes a region back.
    Withdraw,
    /// The client's own: opens a queue pair.
    Connect,
    /// The client's own: tries it.
    Ping,
}

impl RequestKind {
    /// Kinds of the frames that answer it, besides the payload's own.
    pub(crate) fn response_kinds(self) -> &'static [Kind] {
        match self {
            Self::Exists | Self::Touch => &[Kind::ExistsAnswer],
            Self::Get => &[Kind::GetAnswer, Kind::Located],
            Self::Put => &[Kind::PutGrant, Kind::PutDone],
            Self::Delete => &[Kind::DeleteAnswer],
            Self::Pin => &[Kind::PinAnswer],
            Self::Stat => &[Kind::StatAnswer],
            // A node without stamps is asked with `Stat`.
            Self::Probe | Self::Prepare => &[Kind::ProbeAnswer, Kind::StatAnswer],
            Self::Confirm => &[Kind::ConfirmAnswer],
            Self::Report => &[Kind::ReportAnswer],
            Self::Bind => &[Kind::BindAnswer],
            Self::Offer => &[Kind::OfferAnswer],
            Self::Withdraw => &[Kind::WithdrawAnswer],
            Self::Connect => &[Kind::ConnectAnswer],
            Self::Ping => &[Kind::PingAnswer],
        }
    }

    /// Whether it changes what is stored, so that a lost answer leaves its keys unknown.
    pub(crate) fn writes(self) -> bool {
        matches!(self, Self::Put)
    }
}

/// How far a put has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PutStage {
    /// Not answered yet.
    Asked,
    /// Granted; the payload waits behind others or is being sent.
    Granted,
    /// Its payload is wholly in the kernel's hands, or there was none to send.
    Sent,
}

/// A node's answer to a probe.
pub(crate) struct Probed {
    pub answer: ProbeAnswer,
    /// Whether the node runs a release without stamps, and made no promise.
    pub is_unstamped: bool,
}

impl Probed {
    /// What the facts of a node without stamps amount to.
    pub(crate) fn of_stats(stats: &[StatEntry]) -> Self {
        let entry = |stat: &StatEntry| ProbeEntry {
            is_granted: true,
            record: Record {
                stamp: Stamp::ZERO,
                content: (stat.status == KeyStatus::Hit).then_some(Content {
                    digest: 0,
                    crc: stat.crc,
                }),
            },
        };
        let mut answer = ProbeAnswer::new(NodeTrust {
            sync: SyncState::Behind,
            has_lease: true,
        });
        answer.entries = stats.iter().map(entry).collect();
        Self {
            answer,
            is_unstamped: true,
        }
    }
}

/// One request to one node on behalf of one operation (or of the client itself).
pub(crate) struct Request {
    /// Its number on its connection; 0 until it is sent.
    pub number: u32,
    /// The queue pair that carries it; 0 on the stream.
    pub pair: u64,
    /// The operation; 0 for the client's own.
    pub operation: u64,
    pub kind: RequestKind,
    pub space: u32,
    /// Pin: duration, ms. Put and report: write id. Offer: the region's number.
    pub argument: u32,
    /// Pin: who retains or releases the blocks.
    pub holder: u32,
    /// Places of the keys in the operation.
    pub keys: Vec<u32>,
    /// Block ids, or write keys if the operation has them.
    pub ids: Vec<BlockId>,
    /// Put: position of the operation's first key.
    pub first_position: u32,
    /// The attempt of a durable call that it probes or writes for; otherwise zero.
    pub stamp: Stamp,
    /// Durable put: the digest of each block, which is sent in place of its position.
    pub digests: Vec<u32>,
    /// Probe: what was answered.
    pub probed: Option<Box<Probed>>,
    pub block_bytes: usize,
    pub segments: Option<Arc<Segments>>,
    /// Of striped blocks: the slot whose chunks it moves.
    pub slot: Option<u8>,
    /// Get of chunks by RDMA: where they arrive. Kept until they are copied or the pair is closed.
    pub bounce: Option<Bounce>,
    /// Get of chunks: CRC-32C of each, as its node says.
    pub sums: Vec<u32>,
    /// Put: the caller's checksum of each of the keys, if they are known already.
    pub checksums: Vec<u32>,
    /// One entry a key, `None` until the node has answered for it.
    pub results: Vec<Option<KeyStatus>>,
    /// Stat: what was answered.
    pub stats: Vec<StatEntry>,
    /// Get: blocks whose bytes did not match, and the write that stored them.
    pub corrupt: Vec<(BlockId, u32)>,
    /// Epoch of the map that its node was chosen by.
    pub map_epoch: u64,
    /// Epoch that the node has answered with.
    pub response_epoch: u64,
    /// When the operation ends.
    pub deadline: Instant,
    /// When it was handed to a connection.
    pub queued_at: Option<Instant>,
    /// When it was written to the connection.
    pub sent_at: Option<Instant>,
    pub stage: PutStage,
    /// Put: the kernel may read the caller's memory until the node has answered.
    pub is_zero_copy: bool,
    /// Its connection has seen to the ticket of its space.
    pub is_bound: bool,
    /// Get by RDMA: it takes so long that its bytes no longer count against the window.
    pub is_overdue: bool,
    /// Its operation has ended: whatever still comes is thrown away.
    pub abandoned: bool,
    /// A second look for blocks whose copy out of shared memory did not match.
    pub is_reread: bool,
    /// Sent once more to the same node because its connection broke.
    pub retried: bool,
}

impl Request {
    /// Whether only a queue pair can move its payload.
    pub(crate) fn is_on_device(&self) -> bool {
        self.segments.as_ref().is_some_and(|it| it.is_on_device())
    }

    /// The capacity of the pipe through which a put of so many of its blocks is sent without a
    /// copy, or `None` if it is copied. Ending such a put early costs the connection, so durable
    /// puts, which often end without a node whose flash is slow, are copied.
    pub(crate) fn pipe_bytes(&self, blocks: usize) -> Option<usize> {
        const RUN_BYTES_MIN: usize = 16 << 10;
        const PIPEFULS_MIN: usize = 4;
        // A striped put sends to many nodes at once, and the process's pipes have a common limit.
        let pipe_bytes = match self.slot {
            Some(_) => 256 << 10,
            None => 1 << 20,
        };
        let has_long_runs = |it: &Arc<Segments>| it.block_bytes() / it.pieces() >= RUN_BYTES_MIN;
        let is_suitable = self.digests.is_empty()
            && blocks * self.block_bytes >= PIPEFULS_MIN * pipe_bytes
            && self.segments.as_ref().is_some_and(has_long_runs);
        is_suitable.then_some(pipe_bytes)
    }

    pub(crate) fn reads_chunks(&self) -> bool {
        self.kind == RequestKind::Get && self.slot.is_some()
    }

    /// The memory that it names to a node which moves the payload itself.
    pub(crate) fn offered(&self) -> Option<&Arc<Segments>> {
        let bounce = self.bounce.as_ref().map(|it| &it.segments);
        bounce.or(self.segments.as_ref())
    }

    /// A request of the client itself: no operation waits for it.
    pub(crate) fn own(kind: RequestKind, space: u32, deadline: Instant) -> Self {
        Self {
            number: 0,
            pair: 0,
            operation: 0,
            kind,
            space,
            argument: 0,
            holder: 0,
            keys: Vec::new(),
            ids: Vec::new(),
            first_position: 0,
            stamp: Stamp::ZERO,
            digests: Vec::new(),
            probed: None,
            block_bytes: 0,
            segments: None,
            slot: None,
            bounce: None,
            sums: Vec::new(),
            checksums: Vec::new(),
            results: Vec::new(),
            stats: Vec::new(),
            corrupt: Vec::new(),
            map_epoch: 0,
            response_epoch: 0,
            deadline,
            queued_at: None,
            sent_at: None,
            stage: PutStage::Asked,
            is_zero_copy: false,
            is_bound: false,
            is_overdue: false,
            abandoned: false,
            is_reread: false,
            retried: false,
        }
    }

    /// Gives this status to every key that has no result.
    pub(crate) fn fill(&mut self, status: KeyStatus) {
        self.results.resize(self.keys.len(), None);
        for result in &mut self.results {
            result.get_or_insert(status);
        }
    }

    pub(crate) fn keys_without_result(&self) -> impl Iterator<Item = u32> {
        let lacks_result = |at: usize| self.results.get(at).is_none_or(Option::is_none);
        let keys = self.keys.iter().enumerate();
        keys.filter_map(move |(at, key)| lacks_result(at).then_some(*key))
    }

    /// Whether the node may have stored blocks without the client knowing.
    pub(crate) fn may_have_written(&self) -> bool {
        self.kind.writes() && self.sent_at.is_some()
    }

    /// Since when its node may be expected to answer.
    pub(crate) fn asked_at(&self, now: Instant) -> Instant {
        self.sent_at.or(self.queued_at).unwrap_or(now)
    }

    /// The sum of a chunk that it brought, 0 when nothing is known of it.
    pub(crate) fn sum(&self, at: usize) -> u32 {
        self.sums.get(at).copied().unwrap_or(0)
    }

    /// Payload that it moves at most, bytes.
    pub(crate) fn payload_bytes(&self) -> u64 {
        match self.kind {
            RequestKind::Get | RequestKind::Put => self.ids.len() as u64 * self.block_bytes as u64,
            _ => 0,
        }
    }

    /// Whether it gets a few whole blocks, and not a part of a striped read.
    pub(crate) fn is_small_get(&self) -> bool {
        let is_small = self.payload_bytes() <= holdfast_qos::SMALL_BYTES_MAX;
        self.kind == RequestKind::Get && self.slot.is_none() && is_small
    }

    /// What it counts for against the payload that its node grants, bytes.
    pub(crate) fn charged_bytes(&self) -> u64 {
        let block_bytes = (self.block_bytes as u64).max(BLOCK_CHARGE_BYTES_MIN);
        match self.kind {
            RequestKind::Put => self.ids.len() as u64 * block_bytes,
            _ => 0,
        }
    }

    /// What of it an RDMA device writes into the caller's memory, bytes.
    pub(crate) fn written_bytes(&self) -> u64 {
        match self.kind {
            RequestKind::Get if self.bounce.is_none() => self.payload_bytes(),
            _ => 0,
        }
    }

    fn keys_request(&self) -> KeysRequest<'_> {
        KeysRequest {
            space: self.space,
            argument: self.argument,
            ids: &self.ids,
        }
    }

    /// Appends the body of a request that only names keys, and returns its kind. `has_stamps` says
    /// whether the node knows probes.
    pub(crate) fn encode_keys(&self, has_stamps: bool, out: &mut Vec<u8>) -> Kind {
        let keys = self.keys_request();
        let kind = match self.kind {
            RequestKind::Probe | RequestKind::Prepare if has_stamps => {
                let promises = self.kind == RequestKind::Prepare;
                let stamp = if promises { self.stamp } else { Stamp::ZERO };
                ProbeRequest { stamp, keys }.encode(out);
                return Kind::Probe;
            }
            RequestKind::Exists | RequestKind::Touch => Kind::Exists,
            RequestKind::Get => Kind::Get,
            RequestKind::Delete => Kind::Delete,
            RequestKind::Pin => {
                let holder = self.holder;
                PinRequest { keys, holder }.encode(out);
                return Kind::Pin;
            }
            RequestKind::Confirm if has_stamps => Kind::Confirm,
            RequestKind::Report => Kind::Report,
            _ => Kind::Stat,
        };
        keys.encode(out);
        kind
    }

    /// The position field of a put's block.
    fn position(&self, at: usize) -> u32 {
        let position = self.first_position.saturating_add(self.keys[at]);
        self.digests.get(at).copied().unwrap_or(position)
    }

    /// Appends the body of a `Put`.
    pub(crate) fn encode_put(&self, out: &mut Vec<u8>) {
        let entry = |(at, id): (usize, &BlockId)| PutEntry {
            id: *id,
            position: self.position(at),
        };
        let entries = self.ids.iter().enumerate().map(entry).collect();
        PutRequest {
            space: self.space,
            write_id: self.argument,
            entries,
        }
        .encode(out);
    }

    /// Appends the body of a `PutOffered` or `GetOffered` and returns which it is; `region_of`
    /// gives the number of a region on the connection, and where in it its memory begins.
    pub(crate) fn encode_pieces(
        &self,
        region_of: impl Fn(&Region) -> (u32, u64),
        out: &mut Vec<u8>,
    ) -> Kind {
        let mut pieces = Vec::new();
        let mut counts = Vec::with_capacity(self.ids.len());
        for (at, key) in self.keys.iter().enumerate() {
            let block = self.bounce.as_ref().map_or(*key as usize, |_| at);
            let first = pieces.len();
            let runs = self.offered().into_iter().flat_map(|it| it.runs(block));
            pieces.extend(runs.map(|(plane, offset)| {
                let (region, begin) = region_of(&plane.region);
                Piece {
                    region,
                    bytes: plane.run_bytes as u32,
                    offset: begin + offset as u64,
                }
            }));
            counts.push((pieces.len() - first) as u32);
        }
        let keys = self.ids.iter().zip(counts);
        if self.kind == RequestKind::Get {
            OfferedGet {
                space: self.space,
                keys: keys
                    .map(|(id, pieces)| OfferedKey { id: *id, pieces })
                    .collect(),
                pieces,
            }
            .encode(out);
            return Kind::GetOffered;
        }
        let entries = keys.enumerate().map(|(at, (id, pieces))| OfferedEntry {
            id: *id,
            position: self.position(at),
            crc: self.checksums[at],
            pieces,
        });
        OfferedPut {
            space: self.space,
            write_id: self.argument,
            entries: entries.collect(),
            pieces,
        }
        .encode(out);
        Kind::PutOffered
    }
}

/// How a request ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Its results are filled in.
    Answered,
    /// Refused as a whole, with the node's words.
    Refused(AnswerStatus, String),
}

/// What a request's status as a whole means for each of its keys.
pub(crate) fn status_of_refusal(status: AnswerStatus) -> KeyStatus {
    match status {
        AnswerStatus::Ok => KeyStatus::Miss,
        AnswerStatus::Busy => KeyStatus::Busy,
        AnswerStatus::Full => KeyStatus::Full,
        AnswerStatus::DeadlineExceeded => KeyStatus::TimedOut,
        AnswerStatus::StaleEpoch => KeyStatus::NotOwner,
        AnswerStatus::Unauthenticated
        | AnswerStatus::PermissionDenied
        | AnswerStatus::UnknownSpace => KeyStatus::Refused,
        AnswerStatus::Malformed
        | AnswerStatus::VersionSkew
        | AnswerStatus::WrongCluster
        | AnswerStatus::WrongNode
        | AnswerStatus::Unavailable
        | AnswerStatus::Internal => KeyStatus::Unreachable,
    }
}

/// A block that arrives or has arrived: its place in the request and the node's word on it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Expected {
    pub at: usize,
    pub answer: BlockAnswer,
}
