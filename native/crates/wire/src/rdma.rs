//! Message bodies of the RDMA transport: queue pair endpoints, regions and gets into them.

use crate::limits::{KEYS_PER_REQUEST_MAX, PIECES_PER_REQUEST_MAX};
use crate::reader::Reader;
use crate::{BlockId, Piece, WireError};

/// Body of `Connect` and of its answer: one side's queue pair, as the other side needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Endpoint {
    /// Number of the queue pair on its device.
    pub queue_pair: u32,
    /// Number of the first packet that it sends, 24 bits.
    pub first_packet: u32,
    /// The GID of the sender's port.
    pub gid: [u8; 16],
    /// The local identifier (LID) of the port within an InfiniBand subnet, or 0 on Ethernet.
    pub lid: u16,
    /// The MTU of the sender's port as an `ibv_mtu` value: 1 for 256 bytes, up to 5 for 4,096.
    pub mtu: u8,
    /// The number of concurrent RDMA reads that this side can serve.
    pub reads_max: u8,
    /// The number of unanswered messages that this side accepts.
    pub messages: u32,
    /// The size of the largest message that this side accepts, in bytes.
    pub message_bytes: u32,
    /// The retransmission timeout, which is 4.096 microseconds times two to this power. The caller
    /// picks one that fits its deadlines (0 for no preference), and the node replies with its own.
    pub ack_timeout: u8,
    /// The traffic class that both sides use. The node sets it, and a caller sends 0.
    pub traffic_class: u8,
    /// The service level that both sides use. The node sets it, and a caller sends 0.
    pub service_level: u8,
}

impl Endpoint {
    /// Bytes of the body.
    pub const BYTES: usize = 48;

    /// Appends the body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.queue_pair.to_le_bytes());
        out.extend_from_slice(&self.first_packet.to_le_bytes());
        out.extend_from_slice(&self.gid);
        out.extend_from_slice(&self.lid.to_le_bytes());
        out.extend_from_slice(&[self.mtu, self.reads_max]);
        out.extend_from_slice(&self.messages.to_le_bytes());
        out.extend_from_slice(&self.message_bytes.to_le_bytes());
        out.extend_from_slice(&[self.ack_timeout, self.traffic_class, self.service_level]);
        out.extend_from_slice(&[0; 9]);
    }

    /// Reads the body.
    ///
    /// # Errors
    /// [`WireError`] for a wrong length, or a field that is out of range.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new("endpoint", body);
        let endpoint = Self {
            queue_pair: reader.count("queue pair", 0xFF_FFFF)? as u32,
            first_packet: reader.count("packet number", 0xFF_FFFF)? as u32,
            gid: reader.array()?,
            lid: reader.u16()?,
            mtu: reader.u8()?,
            reads_max: reader.u8()?,
            messages: reader.u32()?,
            message_bytes: reader.u32()?,
            ack_timeout: reader.u8()?,
            traffic_class: reader.u8()?,
            service_level: reader.u8()?,
        };
        reader.take(9)?;
        reader.end()?;
        if !(1..=5).contains(&endpoint.mtu) {
            return Err(WireError::Unknown {
                what: "packet size",
                value: u64::from(endpoint.mtu),
            });
        }
        Ok(endpoint)
    }
}

/// Body of `Offer` on a connection with a queue pair: memory of the caller that the node's NIC may
/// read and write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RdmaRegion {
    /// The caller's number for it on this connection.
    pub region: u32,
    /// The region's remote key, which is valid only in this queue pair's protection domain.
    pub key: u32,
    /// The region's size in bytes.
    pub bytes: u64,
    /// The region's start address in the caller's process.
    pub address: u64,
}

impl RdmaRegion {
    /// Appends the body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.region.to_le_bytes());
        out.extend_from_slice(&self.key.to_le_bytes());
        out.extend_from_slice(&self.bytes.to_le_bytes());
        out.extend_from_slice(&self.address.to_le_bytes());
    }

    /// Reads the body.
    ///
    /// # Errors
    /// [`WireError`] for another length.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new("remote region", body);
        let region = Self {
            region: reader.u32()?,
            key: reader.u32()?,
            bytes: reader.u64()?,
            address: reader.u64()?,
        };
        reader.end()?;
        Ok(region)
    }
}

/// One block of a `GetOffered`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OfferedKey {
    /// The block's id.
    pub id: BlockId,
    /// The number of pieces that the block is written to.
    pub pieces: u32,
}

/// Body of `GetOffered`: blocks, and where in offered regions they are to be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OfferedGet {
    /// The space, which must already be bound on this connection.
    pub space: u32,
    /// The blocks asked for.
    pub keys: Vec<OfferedKey>,
    /// The pieces of all blocks, in order.
    pub pieces: Vec<Piece>,
}

impl OfferedGet {
    /// Bytes of the body before the first key.
    pub const HEAD_BYTES: usize = 16;
    /// Bytes of one key.
    pub const KEY_BYTES: usize = 20;

    /// Appends the body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.space.to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&(self.keys.len() as u32).to_le_bytes());
        out.extend_from_slice(&(self.pieces.len() as u32).to_le_bytes());
        for key in &self.keys {
            out.extend_from_slice(&key.id);
            out.extend_from_slice(&key.pieces.to_le_bytes());
        }
        for piece in &self.pieces {
            piece.encode(out);
        }
    }

    /// Reads the body.
    ///
    /// # Errors
    /// [`WireError`] when a count is over its limit or the pieces do not add up.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new("offered get", body);
        let space = reader.u32()?;
        reader.take(4)?;
        let count = reader.count("number of keys", KEYS_PER_REQUEST_MAX)?;
        let piece_count = reader.count("number of pieces", PIECES_PER_REQUEST_MAX)?;
        let mut keys = Vec::with_capacity(count);
        for record in reader.records::<20>(count)? {
            let mut key = Reader::new("offered get key", record);
            keys.push(OfferedKey {
                id: key.array()?,
                pieces: key.u32()?,
            });
        }
        let pieces = Piece::decode_all(&mut reader, piece_count)?;
        reader.end()?;
        Piece::check_count(keys.iter().map(|key| key.pieces), piece_count)?;
        Ok(Self {
            space,
            keys,
            pieces,
        })
    }
}
