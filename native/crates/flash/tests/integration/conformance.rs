//! The flash store passes the suite of every chunk store, in memory and on a file.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::support::Folder;
use holdfast_flash::disk::{Disk, ThreadDisk, UringDisk};
use holdfast_flash::{BlockingStore, Durability, FlashConfig, FlashStore};
use holdfast_testing::CrashImage;
use holdfast_testing::conformance;

const DISK_BYTES: u64 = 64 << 20;

fn store(disk: Box<dyn Disk>, durability: Durability) -> BlockingStore {
    let config = FlashConfig {
        segment_bytes: 4 << 20,
        batch_bytes_max: 1 << 20,
        durable_percent: 50,
        unresponsive_after_ms: 120_000,
        ..FlashConfig::default()
    };
    let (store, report) = FlashStore::open(config, disk, 0).expect("an empty disk");
    assert!(report.created);
    BlockingStore::new(store, durability, true, Duration::from_secs(120))
}

#[test]
fn in_memory() {
    for durability in [Durability::Cache, Durability::Durable] {
        conformance::run(|| {
            let disk = CrashImage::new(DISK_BYTES, 1).disk();
            store(Box::new(disk), durability)
        });
    }
}

#[test]
fn on_a_file() {
    let folder = Folder::new("conformance");
    let number = AtomicU32::new(0);
    let path = || folder.file(number.fetch_add(1, Ordering::Relaxed));
    for durability in [Durability::Cache, Durability::Durable] {
        conformance::run(|| {
            let disk = UringDisk::open(&path(), DISK_BYTES, 64).expect("a ring");
            store(Box::new(disk), durability)
        });
    }
    conformance::run(|| {
        let disk = ThreadDisk::open(&path(), DISK_BYTES, 4).expect("threads");
        store(Box::new(disk), Durability::Cache)
    });
}
