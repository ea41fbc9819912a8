//! What a disk does at most: blocks read from, or written to, part of a file past the page cache,
//! many at a time. Prints the seconds that it took.
//!
//! `cargo run --release -p holdfast-flash --example raw_disk -- read|write FILE FIRST COUNT DEPTH`;
//! FIRST and COUNT are in blocks of 1 MiB.

use std::env;
use std::error::Error;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use holdfast_flash::PageMemory;

const BLOCK_BYTES: u64 = 1 << 20;
const HUGE_PAGE_BYTES: usize = 2 << 20;

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [what, path, numbers @ ..] = arguments.as_slice() else {
        return Err("usage: raw_disk read|write FILE FIRST COUNT DEPTH".into());
    };
    let numbers: Result<Vec<u64>, _> = numbers.iter().map(|text| text.parse()).collect();
    let &[first, count, depth] = numbers?.as_slice() else {
        return Err("three numbers are needed: FIRST COUNT DEPTH".into());
    };
    let writes = what == "write";
    let file = OpenOptions::new()
        .read(true)
        .write(writes)
        .custom_flags(libc::O_DIRECT)
        .open(path)?;
    let next = AtomicU64::new(0);
    let mut memory = filled(depth as usize * BLOCK_BYTES as usize);
    let skip = memory.as_ptr().align_offset(HUGE_PAGE_BYTES);
    let begun = Instant::now();
    std::thread::scope(|scope| {
        let workers: Vec<_> = memory[skip..]
            .chunks_exact_mut(BLOCK_BYTES as usize)
            .take(depth as usize)
            .map(|memory| scope.spawn(|| work(&file, memory, writes, &next, first, count)))
            .collect();
        let mut ended = workers.into_iter().map(|worker| worker.join());
        ended.try_for_each(|end| end.expect("a worker"))
    })?;
    println!("{}", begun.elapsed().as_secs_f64());
    Ok(())
}

/// Incompressible bytes in huge pages, as a data node's arena has them, with room for alignment.
fn filled(bytes: usize) -> PageMemory {
    let mut memory = PageMemory::new(bytes + 2 * HUGE_PAGE_BYTES);
    for advice in [libc::MADV_HUGEPAGE, libc::MADV_DONTNEED] {
        // SAFETY: This function owns these whole pages, which hold zeros before and after.
        unsafe { libc::madvise(memory.as_mut_ptr().cast(), memory.len(), advice) };
    }
    let mut state = 1u64;
    for word in memory.chunks_exact_mut(8) {
        state = state.wrapping_mul(0x5851_F42D_4C95_7F2D).wrapping_add(1);
        word.copy_from_slice(&(state ^ (state >> 29)).to_le_bytes());
    }
    memory
}

/// Takes one block after another until none is left.
fn work(
    file: &File,
    memory: &mut [u8],
    writes: bool,
    next: &AtomicU64,
    first: u64,
    count: u64,
) -> io::Result<()> {
    loop {
        let block = next.fetch_add(1, Ordering::Relaxed);
        if block >= count {
            return Ok(());
        }
        let offset = (first + block) * BLOCK_BYTES;
        if writes {
            file.write_all_at(memory, offset)?;
        } else {
            file.read_exact_at(memory, offset)?;
        }
    }
}
