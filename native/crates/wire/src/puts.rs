use crate::limits::KEYS_PER_REQUEST_MAX;
use crate::reader::Reader;
use crate::{BlockId, KeyStatus, Verdict, WireError};

/// One block that the caller would like to store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PutEntry {
    /// The block's id.
    pub id: BlockId,
    /// The block's position in its prompt prefix, 0 for the first block.
    pub position: u32,
}

/// Body of `Put`: space, write id, count, then 20 bytes a block. No payload: the node answers
/// with a [`PutGrant`] first.
pub struct PutRequest {
    /// The space, which must already be bound on this connection.
    pub space: u32,
    /// A random id of this put call. It is the same for every copy of the call's blocks.
    pub write_id: u32,
    /// The blocks.
    pub entries: Vec<PutEntry>,
}

impl PutRequest {
    /// Appends the body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.space.to_le_bytes());
        out.extend_from_slice(&self.write_id.to_le_bytes());
        out.extend_from_slice(&(self.entries.len() as u32).to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        for entry in &self.entries {
            out.extend_from_slice(&entry.id);
            out.extend_from_slice(&entry.position.to_le_bytes());
        }
    }

    /// Reads the body.
    ///
    /// # Errors
    /// [`WireError`] when the count is over its limit or does not match the length.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new("put request", body);
        let (space, write_id) = (reader.u32()?, reader.u32()?);
        let count = reader.count("number of keys", KEYS_PER_REQUEST_MAX)?;
        reader.take(4)?;
        let mut entries = Vec::with_capacity(count);
        for record in reader.records::<20>(count)? {
            let mut entry = Reader::new("put entry", record);
            entries.push(PutEntry {
                id: entry.array()?,
                position: entry.u32()?,
            });
        }
        reader.end()?;
        Ok(Self {
            space,
            write_id,
            entries,
        })
    }
}

/// Body of `PutGrant`: one verdict per key. The caller then sends one `PutData` frame with the
/// wanted blocks in order, followed by one CRC-32C (u32) for each. A `PutData` without payload
/// cancels the grant, and its keys end as `Cancelled`.
///
/// `PutDone` ends every granted put. If no key is wanted, it follows the grant at once, and the
/// caller sends no `PutData`. To refuse the whole put, a node sends only a `PutGrant` with an error
/// status.
pub struct PutGrant;

impl PutGrant {
    /// Appends one verdict.
    pub fn push(out: &mut Vec<u8>, verdict: Verdict) {
        out.push(verdict as u8);
    }

    /// Reads all verdicts.
    ///
    /// # Errors
    /// [`WireError`] when the body does not hold exactly `keys` verdicts.
    pub fn decode(body: &[u8], keys: usize) -> Result<Vec<Verdict>, WireError> {
        let mut reader = Reader::new("put grant", body);
        let verdicts = reader
            .take(keys)?
            .iter()
            .map(|byte| Verdict::try_from(*byte))
            .collect();
        reader.end()?;
        verdicts
    }
}

/// Body of `PutDone`, `DeleteAnswer`, `PinAnswer` and `ReportAnswer`: one status per key.
pub struct PutDone;

impl PutDone {
    /// Appends one status.
    pub fn push(out: &mut Vec<u8>, status: KeyStatus) {
        out.push(status as u8);
    }

    /// Reads all statuses.
    ///
    /// # Errors
    /// [`WireError`] when the body does not hold exactly `keys` statuses.
    pub fn decode(body: &[u8], keys: usize) -> Result<Vec<KeyStatus>, WireError> {
        let mut reader = Reader::new("per-key statuses", body);
        let statuses = reader
            .take(keys)?
            .iter()
            .map(|byte| KeyStatus::try_from(*byte))
            .collect();
        reader.end()?;
        statuses
    }
}
