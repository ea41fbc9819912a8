//! Tests of the QoS algorithms on simulated time.

mod drain_meter;
mod fair_queue;
mod token_bucket;
