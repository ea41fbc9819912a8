//! The replication rules of durable spaces, shared by clients and data nodes. The crate does no
//! I/O.
//!
//! Each key is a Paxos register. A writer picks a stamp, and the key's nodes promise to acknowledge
//! no lower one. Their replies also carry their records. The writer then writes to a write quorum.
//! It proposes different bytes only if the newest record is a tombstone or a block that can never
//! be read. So the newest record in a read quorum is always authoritative: readers return it, and
//! repair copies it. `docs/guides/durability.md` states the resulting guarantees.
#![warn(missing_docs)]

mod holder;
mod poll;
mod put;
mod repair;
mod rules;

pub use holder::{Holder, Reply, holders};
pub use poll::{KeyState, Poll, distinct};
pub use put::{Proposal, PutPlan, Step};
pub use repair::{Fetch, Repair};
pub use rules::Rules;
