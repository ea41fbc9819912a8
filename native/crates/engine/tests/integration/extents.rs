//! Extents belong to one tenant at a time, and no view shows another tenant's bytes.

use std::os::fd::AsRawFd;
use std::ptr;

use crate::support::{MIB, config, count, engine, get, granted, id, put, reserve, space};
use holdfast_engine::{Engine, EngineConfig, Reservation, SpaceSpec};

fn of_tenant(tenant: u32, number: u32, block_bytes: u32) -> SpaceSpec {
    SpaceSpec {
        tenant,
        ..space(number, block_bytes)
    }
}

/// A client's read-only mapping of one extent.
struct View(*mut libc::c_void);

impl View {
    fn map(file: &impl AsRawFd, protection: i32) -> Option<Self> {
        // SAFETY: The kernel chooses the address, so the mapping cannot replace another.
        let start = unsafe {
            libc::mmap(
                ptr::null_mut(),
                MIB as usize,
                protection,
                libc::MAP_SHARED,
                file.as_raw_fd(),
                0,
            )
        };
        (start != libc::MAP_FAILED).then_some(Self(start))
    }

    fn bytes(&self) -> Vec<u8> {
        let mut copy = vec![0; MIB as usize];
        // SAFETY: The mapping is as long as `copy`. The test tolerates a torn copy.
        unsafe { ptr::copy_nonoverlapping(self.0.cast(), copy.as_mut_ptr(), copy.len()) };
        copy
    }
}

impl Drop for View {
    fn drop(&mut self) {
        // SAFETY: `map` created the mapping with this length.
        unsafe { libc::munmap(self.0, MIB as usize) };
    }
}

fn fill_all(engine: &Engine, spec: &SpaceSpec, byte: u8, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let Reservation::Write(mut slot) = reserve(engine, spec, &[id(number)], 1, 0).remove(0)
        else {
            panic!("room for block {number}");
        };
        slot.as_mut_slice().fill(byte);
        assert!(slot.commit(0));
    }
}

#[test]
fn keys_that_find_no_room_cost_little_each() {
    let engine = engine(8);
    let spec = of_tenant(1, 1, 64);
    let ids: Vec<_> = (0..200_000).map(id).collect();
    let held = reserve(&engine, &spec, &ids[..131_072], 1, 0);
    assert!(held.iter().all(|it| matches!(it, Reservation::Write(_))));
    // Each alone would look through all slots for one that may go.
    let late = reserve(&engine, &spec, &ids[131_072..], 2, 0);
    assert!(late.iter().all(|it| matches!(it, Reservation::Busy)));
}

#[test]
fn a_view_is_read_only_and_shows_the_block() {
    let engine = engine(2);
    let spec = of_tenant(1, 1, 64 << 10);
    assert!(put(&engine, &spec, id(1), 99, 0));
    let mut found = Vec::new();
    engine.locate(1, &[id(1), id(2)], 0, &mut found);
    let place = found[0].expect("a stored block");
    assert!(found[1].is_none());
    let file = engine.export_view(place.extent, place.view, 1);
    let file = file.expect("the view of a located block");
    assert!(View::map(&*file, libc::PROT_READ | libc::PROT_WRITE).is_none());
    let view = View::map(&*file, libc::PROT_READ).expect("a read-only mapping");
    let bytes = &view.bytes()[place.offset as usize..][..place.block_bytes as usize];
    assert!(crate::support::is_filled(bytes, 99));
    // SAFETY: `file` is an open descriptor.
    assert_ne!(unsafe { libc::ftruncate(file.as_raw_fd(), 0) }, 0);
    assert!(
        engine.export_view(place.extent, place.view, 2).is_none(),
        "another tenant"
    );
    assert!(
        engine
            .export_view(place.extent, place.view + 9, 1)
            .is_none()
    );
    assert!(engine.export_view(99, place.view, 1).is_none());
}

#[test]
fn an_old_view_never_shows_another_tenants_bytes() {
    let engine = engine(2);
    let (first, second) = (of_tenant(1, 1, 64 << 10), of_tenant(2, 2, 32 << 10));
    fill_all(&engine, &first, 0xAA, 0..32);
    let mut found = Vec::new();
    let ids: Vec<_> = (0..32).map(id).collect();
    engine.locate(1, &ids, 0, &mut found);
    let views: Vec<View> = found
        .iter()
        .flatten()
        .map(|place| {
            let file = engine.export_view(place.extent, place.view, 1);
            View::map(&*file.expect("a view"), libc::PROT_READ).expect("a mapping")
        })
        .collect();
    engine.drop_space(1);
    fill_all(&engine, &second, 0xBB, 0..64);
    for view in &views {
        assert!(view.bytes().iter().all(|&byte| byte != 0xBB));
    }
    for place in found.into_iter().flatten() {
        assert!(engine.export_view(place.extent, place.view, 1).is_none());
        assert!(
            engine.export_view(place.extent, place.view, 2).is_none(),
            "a stale view"
        );
    }
    assert_eq!(engine.stats().extents_moved, 2);
    engine.verify();
}

#[test]
fn a_new_view_never_shows_the_last_tenants_bytes() {
    let engine = engine(1);
    let (first, second) = (of_tenant(1, 1, 64 << 10), of_tenant(2, 2, 48 << 10));
    fill_all(&engine, &first, 0xAA, 0..16);
    engine.drop_space(1);
    fill_all(&engine, &second, 0xBB, 0..1);
    let mut found = Vec::new();
    engine.locate(2, &[id(0)], 0, &mut found);
    let place = found[0].expect("a stored block");
    let file = engine.export_view(place.extent, place.view, 2);
    let view = View::map(&*file.expect("a view"), libc::PROT_READ).expect("a mapping");
    assert!(view.bytes().iter().all(|&byte| byte != 0xAA));
}

#[test]
fn tenants_end_up_with_equal_shares() {
    let engine = engine(8);
    let first = of_tenant(1, 1, 64 << 10);
    let second = of_tenant(2, 2, 128 << 10);
    for number in 0..128 {
        assert!(put(&engine, &first, id(number), number, 0));
    }
    assert_eq!(engine.stats().tenants[0].extent_bytes, 8 * MIB);
    for number in 0..400 {
        assert!(put(&engine, &second, id(number), number, 0));
    }
    let stats = engine.stats();
    assert_eq!(stats.tenants[0].extent_bytes, 4 * MIB);
    assert_eq!(stats.tenants[1].extent_bytes, 4 * MIB);
    for number in 0..400 {
        put(&engine, &first, id(1000 + number), number, 0);
    }
    assert_eq!(
        engine.stats().tenants[1].extent_bytes,
        4 * MIB,
        "a share is safe"
    );
    for number in 0..400 {
        if let Some(block) = get(&engine, &second, id(number), 0) {
            assert!(crate::support::is_filled(block.as_slice(), number));
        }
    }
    engine.verify();
}

#[test]
fn a_tenant_with_very_many_spaces_keeps_nobody_out() {
    let engine = engine(4);
    let early = of_tenant(2, 1, 64);
    assert!(put(&engine, &early, id(1), 1, 0));
    let many = 2..(1 << 14);
    for number in many.clone() {
        let spec = of_tenant(1, number, 64);
        assert!(put(&engine, &spec, id(u64::from(number)), 1, 0));
    }
    let late = of_tenant(3, 1 << 20, 64);
    assert!(put(&engine, &late, id(1), 1, 0));
    assert_eq!(count(&engine, &late, [1], 0), 1);
    assert_eq!(count(&engine, &early, [1], 0), 1);
    let left = many.clone().filter(|&number| {
        let spec = of_tenant(1, number, 64);
        count(&engine, &spec, [u64::from(number)], 0) == 1
    });
    assert_eq!(left.count(), many.len() - 1, "one gave way");
    engine.verify();
}

#[test]
fn extents_are_given_back_in_any_order() {
    let engine = engine(16);
    let spec = of_tenant(1, 1, 512 << 10);
    for round in 0..40 {
        for number in 0..32 {
            put(&engine, &spec, id(number), number, 0);
        }
        assert_eq!(engine.stats().extents_free, 0);
        // Every block of some extents, and one of each of the others.
        let ids: Vec<_> = (0..32)
            .filter(|number| (number * 7 + round) % 5 < 3)
            .map(id)
            .collect();
        engine.delete(1, &ids, &mut vec![false; ids.len()]);
        engine.verify();
    }
    engine.drop_space(1);
    assert_eq!(engine.stats().extents_free, 16);
}

#[test]
fn an_extent_that_moves_to_another_tenant_counts_once() {
    let engine = engine(2);
    let (first, second) = (of_tenant(1, 1, 64 << 10), of_tenant(2, 2, 64 << 10));
    for number in 0..32 {
        assert!(put(&engine, &first, id(number), number, 0));
    }
    assert!(put(&engine, &second, id(1), 1, 0));
    assert_eq!(engine.stats().extents_moved, 1);
}

#[test]
fn an_extent_with_held_blocks_does_not_move() {
    let engine = engine(1);
    let (first, second) = (of_tenant(1, 1, 64 << 10), of_tenant(2, 2, 64 << 10));
    assert!(put(&engine, &first, id(1), 7, 0));
    let held = get(&engine, &first, id(1), 0).expect("a stored block");
    assert!(
        !put(&engine, &second, id(2), 8, 0),
        "the only extent is held"
    );
    assert_eq!(engine.stats().busy, 1);
    assert!(crate::support::is_filled(held.as_slice(), 7));
    drop(held);
    engine.delete(1, &[id(1)], &mut [false]);
    assert!(put(&engine, &second, id(2), 8, 0));
    engine.verify();
}

#[test]
fn a_pin_in_every_extent_keeps_no_other_tenant_out() {
    let engine = engine(4);
    let (first, second) = (of_tenant(1, 1, 64 << 10), of_tenant(2, 2, 64 << 10));
    for number in 0..64 {
        assert!(put(&engine, &first, id(number), number, 0));
    }
    // Extents are filled one after the other, with 16 blocks each.
    let mut done = [false; 4];
    engine.pin(1, &[0, 16, 32, 48].map(id), 1000, 0, &mut done);
    assert_eq!(done, [true; 4]);
    for number in 0..100 {
        assert!(put(&engine, &second, id(number), number, 0));
    }
    let stats = engine.stats();
    assert_eq!(stats.tenants[1].extent_bytes, 2 * MIB);
    assert_eq!((stats.pins_ended, stats.pinned_bytes), (0, 4 * (64 << 10)));
    assert_eq!(count(&engine, &first, [0, 16, 32, 48], 0), 4);
    engine.verify();
}

#[test]
fn only_the_pins_that_do_not_fit_into_a_share_end() {
    let engine = engine(4);
    let (first, second) = (of_tenant(1, 1, 64 << 10), of_tenant(2, 2, 64 << 10));
    for number in 0..64 {
        assert!(put(&engine, &first, id(number), number, 0));
    }
    let ids: Vec<_> = (0..64).filter(|it| it % 4 != 0).map(id).collect();
    engine.pin(1, &ids, 1000, 0, &mut [false; 48]);
    for number in 0..100 {
        assert!(put(&engine, &second, id(number), number, 0));
    }
    let stats = engine.stats();
    assert_eq!(stats.tenants[1].extent_bytes, 2 * MIB);
    assert_eq!((stats.pins_ended, stats.pinned_bytes), (16, 2 * MIB));
    engine.verify();
}

#[test]
fn pins_give_way_only_where_no_bytes_are_moved() {
    let engine = engine(2);
    let (first, second) = (of_tenant(1, 1, 64 << 10), of_tenant(2, 2, 64 << 10));
    for number in 0..31 {
        assert!(put(&engine, &first, id(number), number, 0));
    }
    let written = granted(reserve(&engine, &first, &[id(31)], 1, 0).remove(0));
    // The second extent has no room for the pinned block of the first.
    let ids: Vec<_> = (16..31).chain([0]).map(id).collect();
    let mut done = [false; 16];
    engine.pin(1, &ids, 1000, 0, &mut done);
    assert_eq!(done, [true; 16]);
    let read = get(&engine, &first, id(0), 0).expect("a stored block");
    let taken = put(&engine, &second, id(1), 1, 0);
    assert!(!taken, "bytes are moved in both extents");
    assert_eq!(engine.stats().pins_ended, 0);
    engine.verify();
    drop(read);
    assert!(put(&engine, &second, id(1), 1, 0));
    assert!(written.commit(0));
    assert_eq!(count(&engine, &first, [0], 0), 0);
    assert_eq!(count(&engine, &first, [16, 31], 0), 2);
    engine.verify();
}

#[test]
fn a_new_block_size_of_one_tenant_takes_from_the_old() {
    let engine = engine(4);
    let (old, new) = (space(1, 32 << 10), space(2, 256 << 10));
    for number in 0..128 {
        assert!(put(&engine, &old, id(number), number, 0));
    }
    for number in 0..400 {
        assert!(put(&engine, &new, id(number), number, 0));
    }
    assert!(
        count(&engine, &new, 0..400, 0) >= 8,
        "the new size never grew"
    );
    assert!(engine.stats().extents_moved >= 2);
    engine.verify();
}

#[test]
fn a_new_block_size_loses_no_block_while_the_old_one_has_stale_blocks() {
    let engine = engine(16);
    let (old, new) = (space(1, 32 << 10), space(2, 256 << 10));
    for number in 0..1024 {
        assert!(put(&engine, &old, id(number), number, 0));
    }
    for number in 0..48 {
        assert!(put(&engine, &new, id(number), number, 0));
    }
    assert_eq!(count(&engine, &new, 0..48, 0), 48);
    engine.verify();
}

#[test]
fn a_block_size_that_gives_an_extent_loses_its_oldest_blocks() {
    let engine = engine(16);
    let (shared, new) = (space(1, 128 << 10), space(2, 256 << 10));
    for number in 0..128 {
        assert!(put(&engine, &shared, id(number), number, 0));
    }
    for number in 0..16 {
        assert!(put(&engine, &shared, id(1000 + number), number, 0));
        assert!(put(&engine, &new, id(number), number, 0));
    }
    assert_eq!(count(&engine, &shared, 1000..1016, 0), 16);
    assert_eq!(count(&engine, &new, 0..16, 0), 16);
    engine.verify();
}

#[test]
fn a_block_size_that_returns_after_a_long_time_keeps_its_new_blocks() {
    let engine = engine(16);
    let (rare, old, new) = (space(1, 128 << 10), space(2, 32 << 10), space(3, 256 << 10));
    assert!(put(&engine, &rare, id(0), 0, 0));
    for number in 0..2048 {
        assert!(put(&engine, &old, id(number), number, 0));
    }
    assert!(put(&engine, &rare, id(1), 1, 0));
    for number in 0..16 {
        assert!(put(&engine, &new, id(number), number, 0));
    }
    assert_eq!(count(&engine, &rare, 1..2, 0), 1);
    engine.verify();
}

#[test]
fn a_new_block_size_loses_no_block_beside_sizes_that_have_few_blocks() {
    let engine = engine(32);
    for number in 0..16 {
        let sparse = space(10 + number, 8000 + number);
        assert!(put(&engine, &sparse, id(0), 0, 0));
    }
    let (old, new) = (space(1, 32 << 10), space(2, 256 << 10));
    for number in 0..512 {
        assert!(put(&engine, &old, id(number), number, 0));
    }
    for number in 0..48 {
        assert!(put(&engine, &new, id(number), number, 0));
    }
    assert_eq!(count(&engine, &new, 0..48, 0), 48);
    engine.verify();
}

#[test]
fn a_block_as_large_as_an_extent_fits_and_a_larger_is_refused() {
    let engine = engine(2);
    let whole = space(1, MIB as u32);
    for number in 0..5 {
        assert!(put(&engine, &whole, id(number), number, 0));
    }
    assert_eq!(count(&engine, &whole, 0..5, 0), 2);
    let result = reserve(&engine, &space(2, MIB as u32 + 1), &[id(9)], 1, 0).remove(0);
    assert!(matches!(result, Reservation::Refused(_)), "{result:?}");
    let result = reserve(&engine, &space(3, 0), &[id(9)], 1, 0).remove(0);
    assert!(matches!(result, Reservation::Refused(_)), "{result:?}");
    engine.verify();
}

#[test]
fn the_arena_goes_with_its_last_holder() {
    // Arenas of other tests may reuse its addresses, but not the inodes of its files.
    let mappings = || -> Vec<(String, String)> {
        let maps = std::fs::read_to_string("/proc/self/maps").expect("own mappings");
        let extents = maps.lines().filter(|line| line.contains("holdfast-extent"));
        let fields = extents.map(|line| line.split_whitespace().collect::<Vec<_>>());
        fields.map(|it| (it[0].into(), it[4].into())).collect()
    };
    let engine = Engine::new(EngineConfig {
        arena_bytes: 3 * MIB,
        ..config(3)
    })
    .expect("an engine");
    let (start, bytes) = engine.arena_range();
    let range = start as usize..start as usize + bytes as usize;
    let spec = space(1, 4096);
    assert!(put(&engine, &spec, id(1), 5, 0));
    let held = get(&engine, &spec, id(1), 0).expect("a stored block");
    assert!(range.contains(&(held.as_ptr() as usize)));
    drop(engine);
    assert!(
        crate::support::is_filled(held.as_slice(), 5),
        "a held block outlives its engine"
    );
    let begin = format!("{:x}-", range.start);
    let first = mappings().into_iter().find(|it| it.0.starts_with(&begin));
    let first = first.expect("the arena is mapped while a block is held");
    drop(held);
    assert!(!mappings().contains(&first), "the arena is still mapped");
}
