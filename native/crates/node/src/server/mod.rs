//! The reactor threads, and the state that they share.

pub(crate) mod clock;
pub(crate) mod inbox;
pub(crate) mod reactor;
pub(crate) mod route;
pub(crate) mod shared;
pub(crate) mod tls;
pub(crate) mod wakeup;
