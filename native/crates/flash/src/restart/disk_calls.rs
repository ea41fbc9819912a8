//! Blocking reads and writes, which are used before the log takes over the disk.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use crate::disk::{Action, Completion, Disk, Operation, Span};
use crate::layout::PAGE_BYTES;
use crate::{FlashError, PageMemory};

/// The disk counts as failed after this long without a completion.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Runs the actions concurrently, and returns their results in order.
///
/// # Safety
/// The caller must uphold the contract of [`Operation::new`] for every action until this function
/// returns `Ok`. If it returns `Err`, operations may still be in flight, so the caller must leak
/// their memory.
unsafe fn perform(disk: &mut dyn Disk, actions: Vec<Action>) -> io::Result<Vec<io::Result<()>>> {
    let count = actions.len();
    // SAFETY: The caller keeps each action's memory valid until all have completed, or leaks it.
    let mut operations: VecDeque<Operation> = (0..)
        .zip(actions)
        .map(|(token, action)| unsafe { Operation::new(token, action) })
        .collect();
    let mut results: Vec<Option<io::Result<()>>> = (0..count).map(|_| None).collect();
    let mut ended = 0;
    let mut completions: Vec<Completion> = Vec::new();
    let mut heard_at = Instant::now();
    while ended < count {
        disk.submit(&mut operations)?;
        let left = SILENCE_MAX.saturating_sub(heard_at.elapsed());
        disk.wait(left, &mut completions)?;
        if !completions.is_empty() {
            heard_at = Instant::now();
        } else if left.is_zero() {
            let text = "no disk I/O completed for a minute";
            return Err(io::Error::new(io::ErrorKind::TimedOut, text));
        }
        for completion in completions.drain(..) {
            results[completion.token as usize] = Some(completion.result);
            ended += 1;
        }
    }
    Ok(results.into_iter().flatten().collect())
}

/// Reads the given number of pages at each offset.
///
/// # Errors
/// The whole disk has failed. The failure of one read is returned in that read's place.
pub(super) fn read_all(
    disk: &mut dyn Disk,
    reads: &[(u64, u32)],
) -> Result<Vec<io::Result<PageMemory>>, FlashError> {
    let mut memories: Vec<PageMemory> = reads
        .iter()
        .map(|&(_, pages)| PageMemory::new(pages as usize * PAGE_BYTES))
        .collect();
    let actions = reads
        .iter()
        .zip(&mut memories)
        .map(|(&(offset, _), memory)| {
            let into = Span::of_mut(memory);
            Action::Read { offset, into }
        });
    let actions = actions.collect();
    // SAFETY: `memories` is not touched until `perform` returns, and it is leaked if `perform`
    // fails.
    match unsafe { perform(disk, actions) } {
        Ok(results) => Ok(results
            .into_iter()
            .zip(memories)
            .map(|(result, memory)| result.map(|()| memory))
            .collect()),
        Err(source) => {
            std::mem::forget(memories);
            Err(failed(
                "read",
                reads.first().map_or(0, |read| read.0),
                source,
            ))
        }
    }
}

/// Writes each buffer at its offset, and then syncs the disk.
pub(super) fn write_all(
    disk: &mut dyn Disk,
    writes: Vec<(u64, PageMemory)>,
) -> Result<(), FlashError> {
    write(disk, writes)?;
    sync(disk)
}

/// Writes each buffer at its offset, and fails if any write does.
pub(super) fn write(disk: &mut dyn Disk, writes: Vec<(u64, PageMemory)>) -> Result<(), FlashError> {
    let offsets: Vec<u64> = writes.iter().map(|&(offset, _)| offset).collect();
    let actions = writes.iter().map(|(offset, memory)| Action::Write {
        offset: *offset,
        pieces: vec![Span::of(memory)],
    });
    let actions = actions.collect();
    // SAFETY: `writes` is not touched until `perform` returns, and it is leaked if `perform` fails.
    let results = match unsafe { perform(disk, actions) } {
        Ok(results) => results,
        Err(source) => {
            std::mem::forget(writes);
            return Err(failed(
                "write",
                offsets.first().copied().unwrap_or(0),
                source,
            ));
        }
    };
    for (offset, result) in offsets.into_iter().zip(results) {
        result.map_err(|source| failed("write", offset, source))?;
    }
    Ok(())
}

pub(super) fn sync(disk: &mut dyn Disk) -> Result<(), FlashError> {
    // SAFETY: A sync refers to no memory.
    let results = unsafe { perform(disk, vec![Action::Sync]) };
    let results = results.map_err(|source| failed("sync", 0, source))?;
    for result in results {
        result.map_err(|source| failed("sync", 0, source))?;
    }
    Ok(())
}

fn failed(step: &'static str, offset: u64, source: io::Error) -> FlashError {
    FlashError::Io {
        step,
        offset,
        source,
    }
}
