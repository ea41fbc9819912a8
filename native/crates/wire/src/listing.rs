use crate::limits::{BODY_BYTES_MAX, KEYS_PER_REQUEST_MAX};
use crate::reader::Reader;
use crate::{BlockId, WireError};

/// The cursor bit that makes a `List` return the node's recent deletes instead of its blocks. The
/// other bits give the position in the node's delete log.
///
/// A node that does not support this returns an empty page.
pub const LIST_DELETED: u64 = 1 << 63;

/// Body of `List`: one page of the blocks of some placement groups. Needs a node ticket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListRequest {
    /// 0 for the first page, then the previous page's `next`.
    pub cursor: u64,
    /// Most blocks to answer with.
    pub limit: u32,
    /// The number of placement groups in the caller's cluster map.
    pub group_count: u32,
    /// Bit g is set when blocks of group g are wanted; `ceil(group_count / 8)` bytes.
    pub groups: Vec<u8>,
}

impl ListRequest {
    /// Appends the body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.cursor.to_le_bytes());
        out.extend_from_slice(&self.limit.to_le_bytes());
        out.extend_from_slice(&self.group_count.to_le_bytes());
        out.extend_from_slice(&self.groups);
    }

    /// Reads the body.
    ///
    /// # Errors
    /// [`WireError`] when the bitmap's length does not match or a limit is passed.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new("list request", body);
        let cursor = reader.u64()?;
        let limit = reader.count("blocks in a page", KEYS_PER_REQUEST_MAX)? as u32;
        let group_count = reader.count("number of groups", BODY_BYTES_MAX)? as u32;
        let groups = reader.take(group_count.div_ceil(8) as usize)?.to_vec();
        reader.end()?;
        Ok(Self {
            cursor,
            limit,
            group_count,
            groups,
        })
    }
}

/// The description of one stored block in a `List` response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedBlock {
    /// The block's id.
    pub id: BlockId,
    /// The number of the block's tenant.
    pub tenant: u32,
    /// The number of the block's space.
    pub space: u32,
    /// The block's size in bytes.
    pub block_bytes: u32,
    /// The block's checksum.
    pub crc: u32,
    /// The write that stored it.
    pub write_id: u32,
    /// The block's position in its prompt prefix, as precisely as the node stores it. At most
    /// 65,535.
    pub position: u32,
    /// The time since the block's last use, in milliseconds. It is sent with 11 significant bits.
    pub idle_ms: u64,
    /// Time to live left, milliseconds; 0 when it has none.
    pub ttl_left_ms: u64,
}

impl ListedBlock {
    /// Returns the delete log entry for the block with this write id.
    #[must_use]
    pub fn deleted(space: u32, id: BlockId, write_id: u32) -> Self {
        Self {
            id,
            tenant: 0,
            space,
            block_bytes: 0,
            crc: 0,
            write_id,
            position: 0,
            idle_ms: 0,
            ttl_left_ms: 0,
        }
    }
}

/// Body of the answer to `List`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListAnswer {
    /// Cursor of the next page; 0 when this was the last.
    pub next: u64,
    /// The page.
    pub blocks: Vec<ListedBlock>,
}

impl ListAnswer {
    /// Appends the body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.next.to_le_bytes());
        out.extend_from_slice(&(self.blocks.len() as u32).to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        for block in &self.blocks {
            out.extend_from_slice(&block.id);
            out.extend_from_slice(&block.tenant.to_le_bytes());
            out.extend_from_slice(&block.space.to_le_bytes());
            out.extend_from_slice(&block.block_bytes.to_le_bytes());
            out.extend_from_slice(&block.crc.to_le_bytes());
            out.extend_from_slice(&block.write_id.to_le_bytes());
            out.extend_from_slice(&(block.position.min(0xFFFF) as u16).to_le_bytes());
            out.extend_from_slice(&encode_idle(block.idle_ms).to_le_bytes());
            out.extend_from_slice(&block.ttl_left_ms.to_le_bytes());
        }
    }

    /// Reads the body.
    ///
    /// # Errors
    /// [`WireError`] when the count is over its limit or does not match the length.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new("list answer", body);
        let next = reader.u64()?;
        let count = reader.count("blocks in a page", KEYS_PER_REQUEST_MAX)?;
        reader.take(4)?;
        let mut blocks = Vec::with_capacity(count);
        for record in reader.records::<48>(count)? {
            let mut block = Reader::new("listed block", record);
            blocks.push(ListedBlock {
                id: block.array()?,
                tenant: block.u32()?,
                space: block.u32()?,
                block_bytes: block.u32()?,
                crc: block.u32()?,
                write_id: block.u32()?,
                position: block.u16()?.into(),
                idle_ms: decode_idle(block.u16()?),
                ttl_left_ms: block.u64()?,
            });
        }
        reader.end()?;
        Ok(Self { next, blocks })
    }
}

/// An idle time is sent as a 16-bit float: five bits of exponent, then this many bits of mantissa.
const MANTISSA_BITS: u32 = 11;

fn encode_idle(idle_ms: u64) -> u16 {
    let idle_ms = idle_ms.min((1 << (31 + MANTISSA_BITS)) - 1);
    let exponent = (u64::BITS - idle_ms.leading_zeros()).saturating_sub(MANTISSA_BITS);
    (exponent << MANTISSA_BITS) as u16 | (idle_ms >> exponent) as u16
}

fn decode_idle(code: u16) -> u64 {
    u64::from(code % (1 << MANTISSA_BITS)) << (code >> MANTISSA_BITS)
}
