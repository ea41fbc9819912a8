//! Messages that carry records: `Probe` from clients, and `ListRecords` between nodes.

use crate::limits::{BODY_BYTES_MAX, KEYS_PER_REQUEST_MAX, MESSAGE_BYTES_MAX};
use crate::reader::{Reader, push_text};
use crate::status::wire_enum;
use crate::{AnswerStatus, KeysRequest, Record, RecordKey, Stamp, WireError};

/// Argument of a `Probe` that tells the node that other nodes have newer records of these keys.
pub const PROBE_OUTDATED: u32 = 1;
/// A flag in a `Probe`'s argument. With it, a writer reports that another owner has missed an
/// acknowledged write of these keys. The lower bits are that owner's id.
pub const PROBE_MISSED: u32 = 1 << 31;

wire_enum! {
    /// How far a node's records can be relied on, from least to most.
    #[derive(PartialOrd, Ord)]
    SyncState: u8, "sync state" {
        /// The node started with a new disk, and has not yet recovered what the old one held.
        Recovering = 0,
        /// The node has every write that it acknowledged, but may have missed others.
        Behind = 1,
        /// The node has compared its records with its peers', and was not marked down since.
        Current = 2,
    }
}

/// What a node says about itself with every answer that carries records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeTrust {
    /// How far its records can be relied on.
    pub sync: SyncState,
    /// Whether the node holds a node lease, which implies that its cluster map is recent.
    pub has_lease: bool,
}

impl NodeTrust {
    fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&[self.sync as u8, u8::from(self.has_lease)]);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        Ok(Self {
            sync: SyncState::try_from(reader.u8()?)?,
            has_lease: reader.u8()? != 0,
        })
    }
}

/// Body of `Probe`: asks for the records of keys and, before a write, for a promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeRequest<'a> {
    /// The node is asked to promise that it will acknowledge no write of these keys with a lower
    /// stamp. With [`Stamp::ZERO`], the probe only reads the records.
    pub stamp: Stamp,
    /// The keys to probe. `keys.argument` is normally 0. A client sets it to [`PROBE_OUTDATED`] to
    /// report stale records, or sets [`PROBE_MISSED`] in it to report an owner's missed write.
    pub keys: KeysRequest<'a>,
}

impl<'a> ProbeRequest<'a> {
    /// Appends the body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.stamp.to_bytes());
        self.keys.encode(out);
    }

    /// Reads the body in place.
    ///
    /// # Errors
    /// [`WireError`] when the count is over its limit or does not match the length.
    pub fn decode(body: &'a [u8]) -> Result<Self, WireError> {
        let stamp = Stamp::from_bytes(Reader::new("probe request", body).array()?);
        let keys = KeysRequest::decode(&body[Stamp::BYTES..])?;
        Ok(Self { stamp, keys })
    }
}

/// The answer to a `Probe` for one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeEntry {
    /// False if the node has seen an equal or higher stamp. Always true for a probe that only
    /// reads.
    pub is_granted: bool,
    /// The node's record of the key.
    pub record: Record,
}

/// Body of `ProbeAnswer`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeAnswer {
    /// How far the records can be relied on.
    pub trust: NodeTrust,
    /// The highest stamp because of which a promise was refused. A retry must exceed it.
    pub highest: Stamp,
    /// How many more blocks of the space the node has room for.
    pub free_blocks: u32,
    /// The status with which the node would refuse a block beyond `free_blocks`.
    pub refusal: AnswerStatus,
    /// The reason for the refusal, if the node has no room for all keys of the probe.
    pub text: String,
    /// One entry for each key.
    pub entries: Vec<ProbeEntry>,
}

impl ProbeAnswer {
    /// Creates an answer with no entries and unlimited `free_blocks`.
    #[must_use]
    pub fn new(trust: NodeTrust) -> Self {
        Self {
            trust,
            highest: Stamp::ZERO,
            free_blocks: u32::MAX,
            refusal: AnswerStatus::Busy,
            text: String::new(),
            entries: Vec::new(),
        }
    }

    /// Appends the body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.trust.encode(out);
        out.extend_from_slice(&self.highest.to_bytes());
        out.extend_from_slice(&self.free_blocks.to_le_bytes());
        out.extend_from_slice(&(self.refusal as u16).to_le_bytes());
        push_text(out, &self.text, MESSAGE_BYTES_MAX);
        for entry in &self.entries {
            out.push(u8::from(entry.is_granted));
            entry.record.encode(out);
        }
    }

    /// Reads the body; `keys` is how many were asked for.
    ///
    /// # Errors
    /// [`WireError`] when the body does not hold exactly `keys` entries.
    pub fn decode(body: &[u8], keys: usize) -> Result<Self, WireError> {
        let mut reader = Reader::new("probe answer", body);
        let mut answer = Self {
            trust: NodeTrust::decode(&mut reader)?,
            highest: Stamp::from_bytes(reader.array()?),
            free_blocks: reader.u32()?,
            refusal: AnswerStatus::try_from(reader.u16()?)?,
            text: reader.text(MESSAGE_BYTES_MAX)?,
            entries: Vec::with_capacity(keys),
        };
        for _ in 0..keys {
            answer.entries.push(ProbeEntry {
                is_granted: reader.u8()? != 0,
                record: Record::decode(&mut reader)?,
            });
        }
        reader.end()?;
        Ok(answer)
    }
}

/// Body of `ListRecords`: one page of the records of some placement groups, in the order of their
/// keys. Needs a node ticket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordsRequest {
    /// The lowest key wanted.
    pub from: RecordKey,
    /// Most records to answer with.
    pub limit: u32,
    /// The number of placement groups in the caller's cluster map.
    pub group_count: u32,
    /// Bit g is set when group g is wanted; `ceil(group_count / 8)` bytes.
    pub groups: Vec<u8>,
}

impl RecordsRequest {
    /// Appends the body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.from.encode(out);
        out.extend_from_slice(&self.limit.to_le_bytes());
        out.extend_from_slice(&self.group_count.to_le_bytes());
        out.extend_from_slice(&self.groups);
    }

    /// Reads the body.
    ///
    /// # Errors
    /// [`WireError`] when the bitmap's length does not match or a limit is passed.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new("records request", body);
        let from = RecordKey::decode(&mut reader)?;
        let limit = reader.count("records in a page", KEYS_PER_REQUEST_MAX)? as u32;
        let group_count = reader.count("number of groups", BODY_BYTES_MAX)? as u32;
        let groups = reader.take(group_count.div_ceil(8) as usize)?.to_vec();
        reader.end()?;
        Ok(Self {
            from,
            limit,
            group_count,
            groups,
        })
    }
}

/// One record of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedRecord {
    /// The record's key.
    pub key: RecordKey,
    /// The record.
    pub record: Record,
    /// The age of a tombstone on this node, in seconds; 0 for a block.
    pub age_s: u32,
}

/// Body of `RecordsAnswer`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordsAnswer {
    /// How far the records can be relied on.
    pub trust: NodeTrust,
    /// Where the next page begins; `None` after the last.
    pub next: Option<RecordKey>,
    /// The page, in the order of the keys.
    pub records: Vec<ListedRecord>,
}

impl RecordsAnswer {
    /// Appends the body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.trust.encode(out);
        out.push(u8::from(self.next.is_some()));
        self.next.unwrap_or_default().encode(out);
        out.extend_from_slice(&(self.records.len() as u32).to_le_bytes());
        for listed in &self.records {
            listed.key.encode(out);
            listed.record.encode(out);
            out.extend_from_slice(&listed.age_s.to_le_bytes());
        }
    }

    /// Reads the body.
    ///
    /// # Errors
    /// [`WireError`] when the count is over its limit or does not match the length.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new("records answer", body);
        let trust = NodeTrust::decode(&mut reader)?;
        let has_next = reader.u8()? != 0;
        let next = RecordKey::decode(&mut reader)?;
        let count = reader.count("records in a page", KEYS_PER_REQUEST_MAX)?;
        let mut records = Vec::with_capacity(count);
        for _ in 0..count {
            records.push(ListedRecord {
                key: RecordKey::decode(&mut reader)?,
                record: Record::decode(&mut reader)?,
                age_s: reader.u32()?,
            });
        }
        reader.end()?;
        Ok(Self {
            trust,
            next: has_next.then_some(next),
            records,
        })
    }
}
