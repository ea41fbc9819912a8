//! Tests of the store over memory and flash.

mod capacity;
mod conformance;
mod faults;
mod filling;
mod overflow;
mod prefixes;
mod reads;
mod retentions;
mod support;
mod writes;
