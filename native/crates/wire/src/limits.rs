//! Bounds that both sides enforce before they allocate or wait.

/// The maximum size of a frame's body, in bytes. Bodies hold ids and statuses, never payload.
pub const BODY_BYTES_MAX: u32 = 4 << 20;
/// Largest number of keys in one request.
pub const KEYS_PER_REQUEST_MAX: u32 = 65_536;
/// The maximum payload of one frame, in bytes.
pub const PAYLOAD_BYTES_MAX: u64 = 1 << 30;
/// The maximum size of a block, in bytes.
pub const BLOCK_BYTES_MAX: u32 = 256 << 20;
/// The minimum number of bytes that a block counts against a node's grant limit.
pub const BLOCK_CHARGE_BYTES_MIN: u64 = 1024;
/// The most unanswered requests on one connection. A further one is a protocol error.
pub const REQUESTS_IN_FLIGHT_MAX: u32 = 256;
/// The most spaces that can be bound on one connection.
pub const SPACES_PER_CONNECTION_MAX: usize = 1024;
/// The most memory regions that can be on offer on one connection.
pub const REGIONS_PER_CONNECTION_MAX: usize = 256;
/// The most pieces (contiguous ranges of the caller's memory) in one offered put.
pub const PIECES_PER_REQUEST_MAX: u32 = 131_072;
/// The minimum message size that each side of a queue pair must accept, in bytes.
pub const RDMA_MESSAGE_BYTES_MIN: u32 = 8 << 10;
/// The maximum timeout in a request's header, in milliseconds (ten minutes).
pub const DEADLINE_MS_MAX: u32 = 600_000;
/// The time in milliseconds after which a node closes a connection without a complete hello.
pub const HELLO_DEADLINE_MS: u32 = 5_000;
/// The maximum length of the text in an answer, in bytes of UTF-8.
pub const MESSAGE_BYTES_MAX: usize = 1024;
/// The maximum number of additional addresses (rails) that a node may announce.
pub const RAILS_MAX: u32 = 15;
/// The owners that may hold a cache block without redundancy: the first owner of its group, and the
/// second, which is the *stand-in* that takes the puts while the first cannot be reached.
pub const SINGLE_HOLDERS: u8 = 2;
/// The maximum length of the name of a retention's holder, in bytes.
pub const HOLDER_BYTES_MAX: u32 = 2048;
