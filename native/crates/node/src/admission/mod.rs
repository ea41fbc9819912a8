//! Decides what callers may hold and when they are served: connection slots, byte budgets, memory
//! granted to puts, rate limits, overload control and the fair scheduling of turns.

pub(crate) mod admitted_put;
pub(crate) mod backlog;
pub(crate) mod budget;
pub(crate) mod caller;
pub(crate) mod connection_slots;
pub(crate) mod cost;
pub(crate) mod denials;
pub(crate) mod grant;
pub(crate) mod qos;
pub(crate) mod revocations;
pub(crate) mod scheduler;
pub(crate) mod tenant_qos;
