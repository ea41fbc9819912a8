use crate::limits::{HOLDER_BYTES_MAX, KEYS_PER_REQUEST_MAX};
use crate::reader::Reader;
use crate::{BlockId, KeyStatus, WireError};

/// Argument of an `Exists` that marks the blocks as recently used, as a get does. A caller sends it
/// after reading the blocks from other nodes.
pub const EXISTS_TOUCHES: u32 = 1;

/// Argument of an `Exists` that marks the blocks as recently used, and prefetches them from flash.
pub const EXISTS_PREFETCHES: u32 = 2;

/// Like [`EXISTS_PROMPT`], but also prefetches the blocks from flash, up to the first missing one.
pub const EXISTS_MATCHES: u32 = 3;

/// Argument of an `Exists` for the blocks of a prompt, which count for the hit rate curve.
pub const EXISTS_PROMPT: u32 = 4;

/// Returns the argument of a `Delete` that `node` has missed. The other holders log it in place of a
/// write id, and `node` then drops the block whichever write it has. It does so only once for each
/// entry, so `random` must differ between deletes.
#[must_use]
pub fn missed_by(node: u64, random: u32) -> u32 {
    1 << 31 | (node as u32) << 16 | random & 0xffff
}

/// Returns whether a logged write id says that `node` has missed a delete. If a real write id
/// happens to say so, a later write of the deleted key is lost from the cache.
#[must_use]
pub fn is_missed_by(node: u64, write_id: u32) -> bool {
    write_id == missed_by(node, write_id)
}

/// Argument of a node's `Get` that makes the peer verify the checksums of its in-memory blocks, and
/// drop corrupt ones, before it sends them.
pub const GET_CHECKED: u32 = 1;

/// Argument of a `Retentions` that releases the named holder. With 0, it lists from that name on.
pub const RETENTIONS_RELEASE: u32 = 1;

/// Body of `Exists`, `Get`, `Delete`, `Pin`, `Stat` and `Report`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeysRequest<'a> {
    /// The space, which must already be bound on this connection.
    pub space: u32,
    /// For `Pin`, the duration in milliseconds, or 0 to unpin. For `Report`, the write id. For
    /// `Exists`, an `EXISTS_` constant or 0. For `Get`, [`GET_CHECKED`] or 0. Otherwise 0.
    pub argument: u32,
    /// The blocks asked for.
    pub ids: &'a [BlockId],
}

impl<'a> KeysRequest<'a> {
    /// Appends the body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_with(0, out);
    }

    fn encode_with(&self, holder: u32, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.space.to_le_bytes());
        out.extend_from_slice(&self.argument.to_le_bytes());
        out.extend_from_slice(&(self.ids.len() as u32).to_le_bytes());
        out.extend_from_slice(&holder.to_le_bytes());
        out.extend_from_slice(self.ids.as_flattened());
    }

    /// Reads the body in place.
    ///
    /// # Errors
    /// [`WireError`] when the count is over its limit or does not match the length.
    pub fn decode(body: &'a [u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new("keys request", body);
        let (keys, _) = Self::read(&mut reader)?;
        reader.end()?;
        Ok(keys)
    }

    /// Returns the request and its reserved field.
    fn read(reader: &mut Reader<'a>) -> Result<(Self, u32), WireError> {
        let (space, argument) = (reader.u32()?, reader.u32()?);
        let count = reader.count("number of keys", KEYS_PER_REQUEST_MAX)?;
        let reserved = reader.u32()?;
        let ids = reader.records::<16>(count)?;
        Ok((
            Self {
                space,
                argument,
                ids,
            },
            reserved,
        ))
    }
}

/// Body of `Pin` and `Retentions`: a [`KeysRequest`] whose reserved field contains `holder`, and
/// then the name, if there is one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PinRequest<'a> {
    /// The blocks and the duration.
    pub keys: KeysRequest<'a>,
    /// A hash of the holder's name, for a node without `FEATURE_RETENTIONS`, or 0 for a plain pin.
    pub holder: u32,
    /// The name of the retention's holder.
    pub name: Option<&'a [u8]>,
}

impl<'a> PinRequest<'a> {
    /// Appends the body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.keys.encode_with(self.holder, out);
        if let Some(name) = self.name {
            out.extend_from_slice(&(name.len() as u32).to_le_bytes());
            out.extend_from_slice(name);
        }
    }

    /// Reads the body in place.
    ///
    /// # Errors
    /// [`WireError`] when the count is over its limit or does not match the length.
    pub fn decode(body: &'a [u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new("keys request", body);
        let (keys, holder) = KeysRequest::read(&mut reader)?;
        let mut name = None;
        if !reader.is_empty() {
            let bytes = reader.count("length of a holder's name", HOLDER_BYTES_MAX)?;
            name = Some(reader.take(bytes)?);
        }
        reader.end()?;
        Ok(Self { keys, holder, name })
    }
}

/// One node's part of a retention. The answer to `Retentions` has one byte that says whether more
/// pages follow, and then these entries. The Python client decodes it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetentionEntry {
    /// The holder's name.
    pub name: Vec<u8>,
    /// The blocks or chunks that the node has pinned for the holder.
    pub blocks: u32,
    /// The time until the last of them ends, in milliseconds.
    pub left_ms: u32,
    /// The time since the holder last retained or released, in milliseconds.
    pub idle_ms: u32,
    /// Whether the holder has released all its blocks.
    pub is_released: bool,
}

impl RetentionEntry {
    /// Appends the entry.
    pub fn encode(&self, out: &mut Vec<u8>) {
        for field in [
            self.blocks,
            self.left_ms,
            self.idle_ms,
            self.name.len() as u32,
        ] {
            out.extend_from_slice(&field.to_le_bytes());
        }
        out.push(u8::from(self.is_released));
        out.extend_from_slice(&self.name);
    }
}

/// Sets bit `index` of a bitmap, least significant bit first.
pub fn bitmap_set(bitmap: &mut [u8], index: usize) {
    bitmap[index / 8] |= 1 << (index % 8);
}

/// Bit `index` of a bitmap; false beyond its end.
#[must_use]
pub fn bitmap_get(bitmap: &[u8], index: usize) -> bool {
    bitmap
        .get(index / 8)
        .is_some_and(|byte| byte >> (index % 8) & 1 == 1)
}

/// Result of one key of a get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockAnswer {
    /// `Hit` when the block's payload follows.
    pub status: KeyStatus,
    /// The caller's checksum that came with the put.
    pub crc: u32,
    /// The write that stored the block.
    pub write_id: u32,
}

/// Body of the answer to `Get` over a stream: one 12-byte entry per key.
pub struct GetAnswer;

impl GetAnswer {
    /// Bytes of one entry.
    pub const ENTRY_BYTES: usize = 12;

    /// Appends one entry.
    pub fn push(out: &mut Vec<u8>, answer: &BlockAnswer) {
        out.extend_from_slice(&[answer.status as u8, 0, 0, 0]);
        out.extend_from_slice(&answer.crc.to_le_bytes());
        out.extend_from_slice(&answer.write_id.to_le_bytes());
    }

    /// Reads all entries; `keys` is how many were asked for.
    ///
    /// # Errors
    /// [`WireError`] when the body does not hold exactly `keys` entries.
    pub fn decode(body: &[u8], keys: usize) -> Result<Vec<BlockAnswer>, WireError> {
        let mut reader = Reader::new("get answer", body);
        let mut answers = Vec::with_capacity(keys);
        for record in reader.records::<12>(keys)? {
            let mut entry = Reader::new("get answer", record);
            let status = KeyStatus::try_from(entry.u8()?)?;
            entry.take(3)?;
            answers.push(BlockAnswer {
                status,
                crc: entry.u32()?,
                write_id: entry.u32()?,
            });
        }
        reader.end()?;
        Ok(answers)
    }
}

/// Facts about one block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StatEntry {
    /// `Hit` or `Miss`.
    pub status: KeyStatus,
    /// The engine's class for the block's position in its prompt prefix.
    pub position_class: u8,
    /// How often it was used, saturating.
    pub touches: u8,
    /// Whether a pin holds it.
    pub pinned: bool,
    /// The block's checksum.
    pub crc: u32,
    /// The write that stored it.
    pub write_id: u32,
    /// Time since it was written, milliseconds.
    pub age_ms: u64,
}

/// Body of the answer to `Stat`: one 20-byte entry per key.
pub struct StatAnswer;

impl StatAnswer {
    /// Appends one entry.
    pub fn push(out: &mut Vec<u8>, entry: &StatEntry) {
        let head = [
            entry.status as u8,
            entry.position_class,
            entry.touches,
            u8::from(entry.pinned),
        ];
        out.extend_from_slice(&head);
        out.extend_from_slice(&entry.crc.to_le_bytes());
        out.extend_from_slice(&entry.write_id.to_le_bytes());
        out.extend_from_slice(&entry.age_ms.to_le_bytes());
    }

    /// Reads all entries.
    ///
    /// # Errors
    /// [`WireError`] when the body does not hold exactly `keys` entries.
    pub fn decode(body: &[u8], keys: usize) -> Result<Vec<StatEntry>, WireError> {
        let mut reader = Reader::new("stat answer", body);
        let mut entries = Vec::with_capacity(keys);
        for record in reader.records::<20>(keys)? {
            let mut entry = Reader::new("stat answer", record);
            entries.push(StatEntry {
                status: KeyStatus::try_from(entry.u8()?)?,
                position_class: entry.u8()?,
                touches: entry.u8()?,
                pinned: entry.u8()? != 0,
                crc: entry.u32()?,
                write_id: entry.u32()?,
                age_ms: entry.u64()?,
            });
        }
        reader.end()?;
        Ok(entries)
    }
}
