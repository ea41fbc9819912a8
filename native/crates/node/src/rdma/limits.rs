//! The limits of one queue pair.

/// Messages that one caller may have unanswered.
pub(crate) const MESSAGES: u32 = 16;
/// The receive slots per caller. A slot is reposted only when its response completes here, and the
/// caller's next message can arrive before that. Each message therefore needs two slots.
pub(super) const SLOTS: u32 = 2 * MESSAGES;
/// Bytes of the largest message.
pub(crate) const MESSAGE_BYTES: u32 = 16 << 10;
/// The limit on outstanding work requests of one queue pair.
pub(super) const WORK_MAX: u32 = 128;
