//! What the Rust tests and benchmarks of several crates share.

pub mod conformance;
mod crash_disk;

pub use crash_disk::{CrashDisk, CrashImage, Faults};
use holdfast_engine::BlockId;

/// Returns the id of block `number` of a trace or a test.
#[must_use]
pub fn request_id(number: u64) -> BlockId {
    let mix = |value: u64| {
        let value = (value ^ (value >> 33)).wrapping_mul(0xFF51_AFD7_ED55_8CCD);
        (value ^ (value >> 33)).wrapping_mul(0xC4CE_B9FE_1A85_EC53) ^ (value >> 31)
    };
    let mut id = [0; 16];
    id[..8].copy_from_slice(&mix(number.wrapping_add(1)).to_le_bytes());
    id[8..].copy_from_slice(&mix(!number).to_le_bytes());
    id
}
