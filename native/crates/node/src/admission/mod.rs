//! Limits on what callers may hold: connection slots, byte budgets and memory granted to puts.

pub(crate) mod budget;
pub(crate) mod connection_slots;
pub(crate) mod denials;
pub(crate) mod grant;
