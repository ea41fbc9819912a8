//! The event loop: the shared state, the threads that drive it, polling and timers.

pub(crate) mod driver;
mod events;
pub(crate) mod fork;
pub(crate) mod poller;
pub(crate) mod random;
pub(crate) mod signals;
pub(crate) mod state;
pub(crate) mod timer_queue;
mod timers;
pub(crate) mod workers;
