//! Measures a disk's raw throughput with concurrent direct I/O on part of a file, and prints the
//! elapsed seconds.
//!
//! `cargo run --release -p holdfast-bench --example raw_disk -- read|write FILE FIRST COUNT DEPTH
//! SYNC`. FIRST, COUNT and SYNC are in blocks of 1 MiB. Writes are synced after every SYNC blocks,
//! while the other writes go on, and at the end. With a SYNC of 0 they are not synced.

use std::env;
use std::error::Error;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use holdfast_flash::PageMemory;

const BLOCK_BYTES: u64 = 1 << 20;

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [what, path, numbers @ ..] = arguments.as_slice() else {
        return Err("usage: raw_disk read|write FILE FIRST COUNT DEPTH SYNC".into());
    };
    let numbers: Result<Vec<u64>, _> = numbers.iter().map(|text| text.parse()).collect();
    let &[first, count, depth, sync_blocks] = numbers?.as_slice() else {
        return Err("four numbers are needed: FIRST COUNT DEPTH SYNC".into());
    };
    let writes = what == "write";
    let file = OpenOptions::new()
        .read(true)
        .write(writes)
        .custom_flags(libc::O_DIRECT)
        .open(path)?;
    let task = Task {
        file,
        writes,
        next: AtomicU64::new(0),
        first,
        count,
        sync_blocks,
    };
    let mut memory = filled(depth as usize * BLOCK_BYTES as usize);
    let begun = Instant::now();
    std::thread::scope(|scope| {
        let workers: Vec<_> = memory
            .as_chunks_mut::<{ BLOCK_BYTES as usize }>()
            .0
            .iter_mut()
            .map(|memory| scope.spawn(|| task.work(memory)))
            .collect();
        let mut ended = workers.into_iter().map(|worker| worker.join());
        ended.try_for_each(|end| end.expect("a worker"))
    })?;
    if sync_blocks > 0 {
        task.file.sync_data()?;
    }
    println!("{}", begun.elapsed().as_secs_f64());
    Ok(())
}

/// Allocates incompressible bytes in huge pages, like the memory of a data node's arena.
fn filled(bytes: usize) -> PageMemory {
    let mut memory = PageMemory::new(bytes);
    let mut state = 1u64;
    for word in memory.as_chunks_mut::<8>().0 {
        state = state.wrapping_mul(0x5851_F42D_4C95_7F2D).wrapping_add(1);
        word.copy_from_slice(&(state ^ (state >> 29)).to_le_bytes());
    }
    memory
}

struct Task {
    file: File,
    writes: bool,
    next: AtomicU64,
    first: u64,
    count: u64,
    sync_blocks: u64,
}

impl Task {
    /// Reads or writes the next unclaimed block until none is left.
    fn work(&self, memory: &mut [u8]) -> io::Result<()> {
        loop {
            let block = self.next.fetch_add(1, Ordering::Relaxed);
            if block >= self.count {
                return Ok(());
            }
            let offset = (self.first + block) * BLOCK_BYTES;
            if !self.writes {
                self.file.read_exact_at(memory, offset)?;
                continue;
            }
            self.file.write_all_at(memory, offset)?;
            if (block + 1).checked_rem(self.sync_blocks) == Some(0) && block + 1 < self.count {
                self.file.sync_data()?;
            }
        }
    }
}
