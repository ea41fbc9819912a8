//! Writes are as long as they may be, and no longer.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;
use std::time::Duration;

use crate::support::{block, config, id, spec};
use holdfast_engine::{PutKey, SpaceSpec};
use holdfast_flash::disk::{Action, Completion, Disk, Operation, Span};
use holdfast_flash::{Append, AppendDone, Appended, Durability, FlashStore};
use holdfast_testing::{CrashDisk, CrashImage};

/// A disk that notes its longest write.
struct Measured {
    disk: CrashDisk,
    longest_bytes: Arc<AtomicUsize>,
}

impl Disk for Measured {
    fn size_bytes(&self) -> u64 {
        self.disk.size_bytes()
    }

    fn submit(&mut self, operations: &mut VecDeque<Operation>) -> io::Result<()> {
        for operation in operations.iter() {
            if let Action::Write { pieces, .. } = operation.action() {
                let bytes = pieces.iter().map(Span::bytes).sum();
                self.longest_bytes.fetch_max(bytes, Ordering::Relaxed);
            }
        }
        self.disk.submit(operations)
    }

    fn wait(&mut self, timeout: Duration, completions: &mut Vec<Completion>) -> io::Result<()> {
        self.disk.wait(timeout, completions)
    }

    fn waker(&self) -> Waker {
        self.disk.waker()
    }
}

/// The longest write of so many blocks, bytes.
fn longest_write(block_bytes: u32, blocks: u64) -> usize {
    let longest_bytes = Arc::new(AtomicUsize::new(0));
    let disk = Measured {
        disk: CrashImage::new(64 << 20, 1).disk(),
        longest_bytes: Arc::clone(&longest_bytes),
    };
    let opened = FlashStore::open_stepped(config(), Box::new(disk), 1_000_000);
    let (store, mut log, _) = opened.expect("an empty disk");
    let spec = SpaceSpec {
        block_bytes,
        ..spec(3)
    };
    let appends = (0..blocks).map(|tag| Append {
        tag,
        key: PutKey {
            id: id(tag),
            position: tag as u32,
        },
        age_ms: 0,
        stamp: Default::default(),
        is_repair: false,
        flow: holdfast_flash::Flow::REPAIR,
        block: Box::new(block(tag, 1, block_bytes)),
    });
    let (nobody, mut out): (AppendDone, _) = (Arc::new(|_, _| {}), Vec::new());
    let durable = Durability::Durable;
    store.append(
        &spec,
        durable,
        appends.collect(),
        1_000_000,
        &nobody,
        &mut out,
    );
    assert!(out.iter().all(|appended| *appended == Appended::Queued));
    while log.is_busy() {
        log.turn(Duration::ZERO);
    }
    longest_bytes.load(Ordering::Relaxed)
}

#[test]
fn a_write_with_its_heads_is_no_longer_than_configured() {
    // What a disk takes as one request, and a page more would be two.
    let most = config().batch_bytes_max as usize;
    assert_eq!(longest_write(64 << 10, 30), (3 * 64 + 4 + 4) << 10);
    assert_eq!(longest_write(4 << 10, 300), most);
    // With the segment's head and its own.
    assert_eq!(longest_write(512 << 10, 1), (512 + 8) << 10);
}
