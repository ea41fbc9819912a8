use crate::WireError;

macro_rules! wire_enum {
    ($(#[$doc:meta])* $name:ident : $repr:ty, $what:literal { $($(#[$vdoc:meta])* $variant:ident = $value:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[repr($repr)]
        pub enum $name { $($(#[$vdoc])* $variant = $value),+ }

        impl TryFrom<$repr> for $name {
            type Error = WireError;
            fn try_from(value: $repr) -> Result<Self, WireError> {
                match value {
                    $($value => Ok(Self::$variant),)+
                    _ => Err(WireError::Unknown { what: $what, value: u64::from(value) }),
                }
            }
        }
    };
}
pub(crate) use wire_enum;

wire_enum! {
    /// What became of a whole request.
    AnswerStatus: u16, "answer status" {
        /// Done; per-key results follow in the body.
        Ok = 0,
        /// The frame or a field of it is not of this protocol; the connection ends.
        Malformed = 1,
        /// No common protocol version; the text names both ranges.
        VersionSkew = 2,
        /// The node belongs to another cluster; the text names both ids.
        WrongCluster = 3,
        /// The node behind this address has another id; the text names both.
        WrongNode = 4,
        /// The ticket is missing, forged, expired, or of another kind.
        Unauthenticated = 5,
        /// The ticket is good but does not cover this space or operation.
        PermissionDenied = 6,
        /// Too much in flight on this connection or tenant; try again later.
        Busy = 7,
        /// The request's deadline passed before it was done.
        DeadlineExceeded = 8,
        /// The node has a newer cluster map, in which it does not own these keys.
        StaleEpoch = 9,
        /// The space is not bound on this connection.
        UnknownSpace = 10,
        /// The node is shutting down.
        Unavailable = 11,
        /// The node failed; the text says how.
        Internal = 12,
        /// The node has no room for more durable blocks; the text has the numbers.
        Full = 13,
    }
}

wire_enum! {
    /// What became of one key.
    KeyStatus: u8, "key status" {
        /// The block is not stored.
        Miss = 0,
        /// The block was found. For a get its bytes follow, and a delete or pin has been applied.
        Hit = 1,
        /// This put has stored the block.
        Stored = 2,
        /// A put found that the block was already stored.
        Present = 3,
        /// A put conflicts with a concurrent put or lacks memory, or a get found no free buffer.
        Busy = 4,
        /// The put can never succeed as requested, because of a quota, its size or ownership.
        Refused = 5,
        /// The put may or may not have succeeded, because the connection ended before the answer.
        Unknown = 6,
        /// The block failed its checksum, at the caller for a get or at the node for a put.
        Corrupt = 7,
        /// This node does not own the key's group in its newer map.
        NotOwner = 8,
        /// There was no answer by the deadline. A put that may have succeeded is `Unknown` instead.
        TimedOut = 9,
        /// No node that could hold it can be reached.
        Unreachable = 10,
        /// The call was cancelled before this key was done.
        Cancelled = 11,
        /// A put failed because durable storage is full. Retrying does not help until room is made.
        Full = 12,
    }
}

wire_enum! {
    /// A node's decision about one key of a put, made before any payload is sent.
    Verdict: u8, "put verdict" {
        /// Send this block's payload.
        Want = 0,
        /// Already stored: no payload.
        Present = 1,
        /// The node cannot take the block now. No payload is sent.
        Busy = 2,
        /// The node can never take the block as requested. No payload is sent.
        Refused = 3,
        /// The node does not own this key's group: no payload.
        NotOwner = 4,
        /// The key repeats an earlier one of the request and shares its result. No payload.
        Duplicate = 5,
    }
}
