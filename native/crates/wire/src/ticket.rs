use std::collections::BTreeMap;

use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};

use crate::WireError;
use crate::reader::Reader;
use crate::status::wire_enum;

/// Bytes of a ticket: 76 of content and an Ed25519 signature (RFC 8032).
pub const TICKET_BYTES: usize = CONTENT_BYTES + 64;
const CONTENT_BYTES: usize = 76;
const MAGIC: [u8; 4] = *b"HFT1";
const VERSION_CACHE: u8 = 1;
/// The version that adds `durable`. A ticket uses the lowest version that can express it.
const VERSION_DURABLE: u8 = 2;
/// The version that adds `rights` and `needs_write_keys`. Older nodes refuse such a ticket, so they
/// cannot ignore its restrictions.
const VERSION_RIGHTS: u8 = 3;
/// The bit of `needs_write_keys` in the byte of the rights.
const NEEDS_WRITE_KEYS: u8 = 0x80;

/// The operations that a ticket allows, as a bit mask.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rights(u8);

impl Rights {
    /// No operation.
    pub const NONE: Self = Self(0);
    /// Read blocks and test for them.
    pub const READ: Self = Self(1);
    /// Store new blocks, and pin blocks.
    pub const PUT: Self = Self(2);
    /// Delete blocks.
    pub const DELETE: Self = Self(4);
    /// Every operation.
    pub const ALL: Self = Self(7);

    /// The rights of a bit mask. Unknown bits grant nothing.
    #[must_use]
    pub fn from_bits(bits: u8) -> Self {
        Self(bits & Self::ALL.0)
    }

    /// Whether these rights include all of `other`.
    #[must_use]
    pub fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

wire_enum! {
    /// What a ticket is for.
    TicketKind: u8, "ticket kind" {
        /// Opens connections in the name of a tenant.
        Tenant = 1,
        /// Binds one space of a tenant.
        Space = 2,
        /// Lets one data node list and read what another holds.
        Node = 3,
    }
}

/// The reason why a ticket is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// Not a ticket of a known version.
    #[error("not a ticket: {0}")]
    Malformed(#[from] WireError),
    /// The ticket was signed with a key that this node does not know.
    #[error("ticket is signed with key {0:#018x}, which this cluster does not list")]
    UnknownKey(u64),
    /// The signature does not match.
    #[error("ticket's signature does not match its content")]
    BadSignature,
    /// The ticket belongs to another cluster.
    #[error("ticket is for cluster {found}, this node belongs to {expected}")]
    WrongCluster {
        /// Cluster in the ticket, hex.
        found: String,
        /// The node's cluster, hex.
        expected: String,
    },
    /// The ticket expired this many seconds ago.
    #[error("ticket expired {0} s ago: ask the metadata leader for a new one")]
    Expired(u64),
}

/// A capability token that the metadata leader signs, and that a data node verifies locally.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ticket {
    /// What it is for.
    pub kind: TicketKind,
    /// Which key signed it.
    pub key_id: u64,
    /// The id of the cluster for which the ticket is valid.
    pub cluster: [u8; 16],
    /// The tenant; 0 in a node ticket.
    pub tenant: u32,
    /// The space; 0 unless it is a space ticket.
    pub space: u32,
    /// The space's block size, bytes.
    pub block_bytes: u32,
    /// The space's time to live, seconds; 0 when it has none.
    pub ttl_s: u32,
    /// The space's eviction priority. Blocks with a higher one are evicted later.
    pub priority: u8,
    /// How many nodes hold a copy of each block of the space.
    pub copies: u8,
    /// Whether the space's blocks are acknowledged from stable storage only, and never evicted.
    pub durable: bool,
    /// In a space ticket, the allowed operations. In a tenant ticket, anything less than
    /// [`Rights::ALL`] keeps the connection from mapping the node's memory.
    pub rights: Rights,
    /// Whether writes to the space must name their blocks by [`crate::WriteKey`] instead of by id.
    pub needs_write_keys: bool,
    /// The ticket's holder. In a node ticket, this is the node's id. In the others it stands for
    /// the caller's key, so that the ticket can be revoked, and is 0 if the cluster is the caller.
    pub node: u64,
    /// When it was signed, Unix seconds.
    pub issued_at_s: u64,
    /// The expiry time in Unix seconds.
    pub expires_at_s: u64,
}

impl Ticket {
    /// The ticket's bytes, signed with an Ed25519 private key (the one of `key_id`).
    #[must_use]
    pub fn sign(&self, private_key: &[u8; 32]) -> [u8; TICKET_BYTES] {
        let mut bytes = [0; TICKET_BYTES];
        let mut content = Vec::with_capacity(CONTENT_BYTES);
        content.extend_from_slice(&MAGIC);
        let (version, rights) = match (self.rights, self.durable) {
            (rights, _) if self.needs_write_keys => (VERSION_RIGHTS, rights.0 | NEEDS_WRITE_KEYS),
            (Rights::ALL, false) => (VERSION_CACHE, 0),
            (Rights::ALL, true) => (VERSION_DURABLE, 0),
            (rights, _) => (VERSION_RIGHTS, rights.0),
        };
        content.extend_from_slice(&[self.kind as u8, version, 0, 0]);
        content.extend_from_slice(&self.key_id.to_le_bytes());
        content.extend_from_slice(&self.cluster);
        for field in [self.tenant, self.space, self.block_bytes, self.ttl_s] {
            content.extend_from_slice(&field.to_le_bytes());
        }
        content.extend_from_slice(&[self.priority, self.copies, self.durable.into(), rights]);
        for field in [self.node, self.issued_at_s, self.expires_at_s] {
            content.extend_from_slice(&field.to_le_bytes());
        }
        bytes[..CONTENT_BYTES].copy_from_slice(&content);
        let signature = SigningKey::from_bytes(private_key).sign(&content);
        bytes[CONTENT_BYTES..].copy_from_slice(&signature.to_bytes());
        bytes
    }

    /// The Ed25519 public key that goes with a private one.
    #[must_use]
    pub fn public_key(private_key: &[u8; 32]) -> [u8; 32] {
        SigningKey::from_bytes(private_key)
            .verifying_key()
            .to_bytes()
    }

    /// Reads a ticket without verifying it. Only its holder may rely on the result.
    ///
    /// # Errors
    /// [`WireError`] if the bytes are not a ticket of a known version.
    pub fn decode(bytes: &[u8; TICKET_BYTES]) -> Result<Self, WireError> {
        let mut reader = Reader::new("ticket", &bytes[..CONTENT_BYTES]);
        let found = reader.array::<4>()?;
        if found != MAGIC {
            return Err(WireError::BadMagic { found });
        }
        let kind = TicketKind::try_from(reader.u8()?)?;
        let version = reader.u8()?;
        if !(VERSION_CACHE..=VERSION_RIGHTS).contains(&version) {
            return Err(WireError::Unknown {
                what: "ticket version",
                value: u64::from(version),
            });
        }
        reader.take(2)?;
        let key_id = reader.u64()?;
        let cluster = reader.array()?;
        let (tenant, space) = (reader.u32()?, reader.u32()?);
        let (block_bytes, ttl_s) = (reader.u32()?, reader.u32()?);
        let (priority, copies) = (reader.u8()?, reader.u8()?);
        let durable = reader.u8()? == 1 && version >= VERSION_DURABLE;
        let (rights, needs_write_keys) = match (version, reader.u8()?) {
            (VERSION_RIGHTS, bits) => (Rights::from_bits(bits), bits & NEEDS_WRITE_KEYS != 0),
            _ => (Rights::ALL, false),
        };
        let (node, issued_at_s, expires_at_s) = (reader.u64()?, reader.u64()?, reader.u64()?);
        reader.end()?;
        Ok(Self {
            kind,
            key_id,
            cluster,
            tenant,
            space,
            block_bytes,
            ttl_s,
            priority,
            copies,
            durable,
            rights,
            needs_write_keys,
            node,
            issued_at_s,
            expires_at_s,
        })
    }
}

/// The public keys of one cluster's ticket signers.
#[derive(Default)]
pub struct TicketVerifier {
    cluster: [u8; 16],
    keys: BTreeMap<u64, VerifyingKey>,
}

impl TicketVerifier {
    /// Creates a verifier for `cluster` that trusts `keys` (key id, Ed25519 public key). An invalid
    /// key is skipped, so its tickets are refused as unknown.
    #[must_use]
    pub fn new(cluster: [u8; 16], keys: &[(u64, [u8; 32])]) -> Self {
        let keys = keys
            .iter()
            .filter_map(|(id, key)| Some((*id, VerifyingKey::from_bytes(key).ok()?)))
            .collect();
        Self { cluster, keys }
    }

    /// Checks a ticket's signature, cluster and expiry, in that order, and returns its content.
    ///
    /// # Errors
    /// [`TicketError`] for the first check that fails.
    pub fn verify(&self, bytes: &[u8; TICKET_BYTES], now_s: u64) -> Result<Ticket, TicketError> {
        let ticket = Ticket::decode(bytes)?;
        let key = self
            .keys
            .get(&ticket.key_id)
            .ok_or(TicketError::UnknownKey(ticket.key_id))?;
        let mut signature = [0; 64];
        signature.copy_from_slice(&bytes[CONTENT_BYTES..]);
        key.verify_strict(&bytes[..CONTENT_BYTES], &Signature::from_bytes(&signature))
            .map_err(|_| TicketError::BadSignature)?;
        if ticket.cluster != self.cluster {
            return Err(TicketError::WrongCluster {
                found: hex(&ticket.cluster),
                expected: hex(&self.cluster),
            });
        }
        if now_s >= ticket.expires_at_s {
            return Err(TicketError::Expired(now_s - ticket.expires_at_s));
        }
        Ok(ticket)
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
