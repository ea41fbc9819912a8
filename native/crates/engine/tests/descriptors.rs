//! What happens when the kernel has no more file descriptors. Alone in its file: the limit is that
//! of the whole process.

#[path = "integration/support/mod.rs"]
mod support;

use std::fs::File;

use holdfast_engine::SpaceSpec;
use support::{count, engine, id, put, space};

#[test]
fn a_put_whose_extent_cannot_be_cleared_evicts_its_own() {
    let engine = engine(2);
    let first = space(1, 512 << 10);
    let second = SpaceSpec {
        tenant: 2,
        ..space(2, 512 << 10)
    };
    assert!(put(&engine, &first, id(1), 1, 0));
    let mut found = Vec::new();
    engine.locate(1, &[id(1)], 0, &mut found);
    let place = found[0].expect("a stored block");
    // Clients may see it now, so another tenant needs another memory file.
    assert!(engine.export_view(place.extent, place.view, 1).is_some());
    for number in 0..2 {
        assert!(put(&engine, &second, id(number), number, 0));
    }
    engine.drop_space(1);
    assert_eq!(engine.stats().extents_free, 1);

    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: `limit` is a local structure that the call may write.
    let read = unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) };
    assert_eq!(read, 0);
    limit.rlim_cur = limit.rlim_cur.min(256);
    // SAFETY: `limit` is an initialized local structure.
    let set = unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) };
    assert_eq!(set, 0);
    let mut open = Vec::new();
    while let Ok(file) = File::open("/dev/null") {
        open.push(file);
    }
    assert!(put(&engine, &second, id(2), 2, 0));
    assert_eq!(count(&engine, &second, 0..3, 0), 2, "one gave way");
    drop(open);
    assert!(put(&engine, &second, id(3), 3, 0));
    assert_eq!(
        count(&engine, &second, 0..4, 0),
        3,
        "the extent is had later"
    );
    engine.verify();
}
