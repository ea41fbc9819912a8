//! The client's integration tests. They form one binary, so that they are compiled and linked once.

mod cancels;
mod conformance;
mod durable;
mod faults;
mod joins;
mod ownership;
mod power_loss;
mod queue_pairs;
mod rails;
mod silence;
mod stalls;
mod stripe_writes;
mod stripes;
mod support;
mod threads;
