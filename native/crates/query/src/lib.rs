//! Native helpers of the SQL gateway: file interception, spill encryption and Parquet footer edits.
#![warn(missing_docs)]

pub mod files;
pub mod footer;
mod imports;
pub mod repairs;
mod spill;
mod thrift;
