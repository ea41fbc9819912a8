//! Operations: batched calls, the requests that they send, and the statuses of their keys.

pub(crate) mod batches;
pub(crate) mod durable;
pub(crate) mod handle;
pub(crate) mod keys;
pub(crate) mod kind;
pub(crate) mod merge;
pub(crate) mod operation;
pub(crate) mod outcomes;
pub(crate) mod request;
pub(crate) mod retry;
pub(crate) mod routing;
pub(crate) mod table;
pub(crate) mod touches;
