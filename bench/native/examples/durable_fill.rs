//! Prints the part of a flash that durable payload fills, by block size. Writes about 7 GB.

#[path = "../../../native/crates/tiers/tests/integration/filling/mod.rs"]
mod filling;

use filling::{fill, open};

fn main() {
    for flash_mib in [64, 128, 256, 263, 512] {
        let largest = open(flash_mib, 1).block_bytes_max();
        let odd = largest / 6 * 5;
        let half = (largest + 4096) / 2;
        for block_bytes in [
            (16 << 10) + 32,
            64 << 10,
            (64 << 10) + 32,
            half,
            half + 32,
            odd,
            largest,
        ] {
            let payload_bytes = fill(&open(flash_mib, 1), block_bytes);
            let percent = payload_bytes as f64 * 100.0 / (flash_mib << 20) as f64;
            println!("{flash_mib} MiB, blocks of {block_bytes} bytes: {percent:.1} %");
        }
    }
}
