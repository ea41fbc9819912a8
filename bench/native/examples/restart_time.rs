//! The time that a flash store takes to open:
//! `cargo run --release -p holdfast-bench --example restart_time -- FOLDER`.
//!
//! The folder needs room for 2 GiB.

use std::error::Error;
use std::path::Path;
use std::time::Instant;
use std::{env, fs};

use holdfast_bench::flash::{RestartShape, write_sparse_store};
use holdfast_flash::disk::UringDisk;
use holdfast_flash::{FlashConfig, FlashStore};

fn main() -> Result<(), Box<dyn Error>> {
    let folder = env::args().nth(1).ok_or("usage: restart_time FOLDER")?;
    let path = &Path::new(&folder).join("restart.store");
    let config = FlashConfig::default();
    for (block_bytes, openings) in [(1 << 20, 5), (64 << 10, 1)] {
        let mut seen = Vec::new();
        for segments in [1024u32, 4096] {
            let shape = RestartShape {
                segments,
                block_bytes,
            };
            let blocks = write_sparse_store(path, &config, shape)?;
            let mut taken = Vec::new();
            for _ in 0..openings {
                let disk = Box::new(UringDisk::open(path, 0, 128)?);
                let begin = Instant::now();
                let (store, report) = FlashStore::open(config.clone(), disk, 1_000_000)?;
                taken.push(begin.elapsed().as_secs_f64());
                assert_eq!((report.blocks, report.segments_scanned), (blocks, 0));
                drop(store);
            }
            taken.sort_by(f64::total_cmp);
            let seconds = taken[openings / 2];
            let tib = f64::from(segments) * config.segment_bytes as f64 / 2f64.powi(40);
            println!(
                "restart: {tib} TiB, {block_bytes} byte blocks, {blocks} blocks: {seconds:.3} s"
            );
            seen.push((tib, blocks as f64, seconds));
        }
        let (tib, blocks, seconds) = (
            seen[1].0 - seen[0].0,
            seen[1].1 - seen[0].1,
            seen[1].2 - seen[0].2,
        );
        println!(
            "restart: slope {:.3} s/TiB, {:.3} s per million blocks",
            seconds / tib,
            seconds / (blocks / 1e6),
        );
    }
    fs::remove_file(path)?;
    Ok(())
}
