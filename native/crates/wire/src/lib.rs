//! The block protocol: frames, limits, statuses, block ids and tickets. No I/O.
//!
//! `docs/reference/formats.md` specifies the formats, and this crate is their only encoder and
//! decoder. Everything is little endian. A connection carries frames in both directions. A frame is
//! a [`Header`] (40 bytes), a body of `body_bytes`, and a payload of `payload_bytes`. The header's
//! checksum covers the header and the body. Each block of the payload has its own.

mod bind;
mod block_id;
mod error;
mod header;
mod hello;
mod keys;
pub mod limits;
mod listing;
mod probe;
mod puts;
mod rdma;
mod reader;
mod record;
mod shared;
mod status;
mod ticket;
mod write_key;

pub use bind::{BindRequest, Refusal};
pub use block_id::{BlockId, SpaceKey, group_of};
pub use error::WireError;
pub use header::{HEADER_BYTES, Header, Kind};
pub use hello::{
    FEATURE_FLASH, FEATURE_RAILS, FEATURE_RDMA, FEATURE_RETENTIONS, FEATURE_STAMPS, Hello, MAGIC,
    TransportKind, VERSION_MAX, VERSION_MIN, Welcome,
};
pub use keys::{
    BlockAnswer, EXISTS_MATCHES, EXISTS_PREFETCHES, EXISTS_PROMPT, EXISTS_TOUCHES, GET_CHECKED,
    GetAnswer, KeysRequest, PinRequest, RETENTIONS_RELEASE, RetentionEntry, StatAnswer, StatEntry,
    bitmap_get, bitmap_set, is_missed_by, missed_by,
};
pub use listing::{LIST_DELETED, ListAnswer, ListRequest, ListedBlock};
pub use probe::{
    ListedRecord, NodeTrust, PROBE_MISSED, PROBE_OUTDATED, ProbeAnswer, ProbeEntry, ProbeRequest,
    RecordsAnswer, RecordsRequest, SyncState,
};
pub use puts::{PutDone, PutEntry, PutGrant, PutRequest};
pub use rdma::{Endpoint, OfferedGet, OfferedKey, RdmaRegion};
pub use record::{Content, Record, RecordKey, Stamp};
pub use shared::{
    LocatedAnswer, LocatedBlock, OfferedEntry, OfferedPut, Piece, RegionOffer, ViewAnnounce,
};
pub use status::{AnswerStatus, KeyStatus, Verdict};
pub use ticket::{Rights, TICKET_BYTES, Ticket, TicketError, TicketKind, TicketVerifier};
pub use write_key::WriteKey;
