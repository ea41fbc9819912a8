//! Fills a new flash store with durable blocks.

use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use holdfast_checksum::crc32c;
use holdfast_engine::{PutKey, SpaceSpec};
use holdfast_flash::{
    Append, AppendDone, AppendRefused, Appended, Durability, FlashStore, HeapBlock, PageMemory,
};
use holdfast_tiers::FlashSettings;
use holdfast_wire::Stamp;

const NOW: u64 = 1_700_000_000_000;

/// Opens a new store in a file that has no name any more.
pub fn open(flash_mib: u64, name: u32) -> FlashStore {
    let name = format!("holdfast-capacity-{}-{name}", std::process::id());
    let settings = FlashSettings {
        path: std::env::temp_dir().join(name),
        bytes: flash_mib << 20,
        write_bytes_per_s: 0,
        durable_percent: 100,
        durable_only: false,
        distrusted: false,
        failed_file: None,
        known_spaces: Vec::new(),
        master_keys: Vec::new(),
    };
    let (store, _) = settings.open([1; 16], 1, NOW).expect("a store");
    std::fs::remove_file(&settings.path).expect("its file");
    store
}

/// Appends blocks until the store is full; returns the bytes of their payload.
pub fn fill(store: &FlashStore, block_bytes: u32) -> u64 {
    let spec = SpaceSpec {
        tenant: 1,
        space: 1,
        block_bytes,
        ttl_s: 0,
        priority: 0,
    };
    let bytes = block_bytes as usize;
    let crc = crc32c(&vec![0; bytes]);
    let append = |number: u64| Append {
        tag: number,
        key: PutKey {
            id: u128::from(number).to_le_bytes(),
            position: 0,
        },
        age_ms: 0,
        stamp: Stamp::ZERO,
        is_repair: false,
        flow: holdfast_flash::Flow::REPAIR,
        block: Box::new(HeapBlock::new(PageMemory::new(bytes), bytes, crc, 1)),
    };
    let (sender, ends) = channel();
    let done: AppendDone = Arc::new(move |_, result| sender.send(result).expect("a receiver"));
    let (mut stored, mut out) = (0, Vec::new());
    for _ in 0..100_000 {
        let blocks = (stored..stored + 16).map(append).collect();
        store.append(&spec, Durability::Durable, blocks, NOW, &done, &mut out);
        let queued = out.iter().filter(|it| **it == Appended::Queued).count();
        for _ in 0..queued {
            assert_eq!(ends.recv_timeout(Duration::from_secs(120)), Ok(Ok(())));
            stored += 1;
        }
        if let Some(Appended::Refused(reason)) = out.last() {
            assert!(
                matches!(reason, AppendRefused::DurableFull { .. }),
                "{reason}"
            );
            break;
        }
    }
    stored * u64::from(block_bytes)
}
