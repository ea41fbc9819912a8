//! What the SQL gateway does to the bytes that its engine reads and spills.
#![warn(missing_docs)]

pub mod files;
pub mod footer;
mod imports;
pub mod repairs;
mod spill;
mod thrift;
