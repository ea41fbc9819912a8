//! Which blocks go when room is short.

use crate::support::{count, engine, exists, id, put, put_prefix, space};
use holdfast_bench::engine::{REPLAY_BLOCK_BYTES, replay_engine};
use holdfast_bench::reference::{belady_hits, lru_hits, s3fifo_hits};
use holdfast_engine::{Engine, EvictionConfig, PutKey, SpaceSpec};

/// An engine of 1,024 slots of 4 KiB.
fn small() -> (Engine, SpaceSpec) {
    (engine(4), space(1, 4096))
}

fn touch(engine: &Engine, spec: &SpaceSpec, numbers: impl Iterator<Item = u64>) -> usize {
    let ids: Vec<_> = numbers.map(id).collect();
    let mut found = Vec::new();
    engine.locate(spec.space, &ids, 0, &mut found);
    found.into_iter().flatten().count()
}

#[test]
fn without_reuse_the_oldest_go() {
    let (engine, spec) = small();
    for number in 0..1024 {
        assert!(put(&engine, &spec, id(number), number, 0));
    }
    assert_eq!(touch(&engine, &spec, 0..100), 100);
    for number in 2000..2512 {
        assert!(put(&engine, &spec, id(number), number, 0));
    }
    assert_eq!(count(&engine, &spec, 0..100, 0), 100, "used just now");
    assert_eq!(count(&engine, &spec, 2000..2512, 0), 512);
    let kept = count(&engine, &spec, 620..1024, 0);
    assert!(kept >= 395, "{kept} of the 404 youngest others are kept");
}

#[test]
fn among_equals_the_deepest_go_first() {
    let (engine, spec) = small();
    // Two prefixes of one age; later puts take a quarter of the room.
    let ids: Vec<_> = (0..512).map(id).collect();
    assert_eq!(put_prefix(&engine, &spec, &ids, 0), 512);
    let ids: Vec<_> = (1000..1512).map(id).collect();
    assert_eq!(put_prefix(&engine, &spec, &ids, 0), 512);
    assert_eq!(touch(&engine, &spec, (0..512).chain(1000..1512)), 1024);
    for number in 5000..5256 {
        assert!(put(&engine, &spec, id(number), number, 0));
    }
    for first in [0, 1000] {
        let heads = count(&engine, &spec, first..first + 384, 0);
        assert_eq!(heads, 384, "heads stay");
    }
    let tails = count(&engine, &spec, (384..512).chain(1384..1512), 0);
    assert_eq!(tails, 0, "tails go");
}

#[test]
fn an_ended_session_goes_before_a_younger_one_however_often_it_was_used() {
    let (engine, spec) = small();
    let prefix = |first: u64, blocks: u64| {
        let ids: Vec<_> = (first..first + blocks).map(id).collect();
        put_prefix(&engine, &spec, &ids, 0);
    };
    for turn in 0..20 {
        prefix(0, 400);
        prefix(10_000 + 100 * turn, 100);
    }
    prefix(1000, 400);
    prefix(2000, 624);
    assert_eq!(count(&engine, &spec, 0..400, 0), 0);
    assert_eq!(count(&engine, &spec, 1000..1400, 0), 400);
    engine.verify();
}

#[test]
fn higher_priority_stays_longer() {
    let engine = engine(4);
    let (low, high) = (
        space(1, 4096),
        SpaceSpec {
            priority: 1,
            ..space(2, 4096)
        },
    );
    for number in 0..512 {
        assert!(put(&engine, &high, id(number), number, 0));
        assert!(put(&engine, &low, id(number), number, 0));
    }
    for number in 1000..1200 {
        assert!(put(&engine, &low, id(number), number, 0));
    }
    let kept = count(&engine, &high, 0..512, 0);
    assert!(
        kept >= 500,
        "{kept} of 512 blocks of higher priority are kept"
    );
}

#[test]
fn a_get_of_an_absent_id_or_an_exists_takes_no_recency() {
    let (engine, spec) = small();
    for number in 0..1024 {
        assert!(put(&engine, &spec, id(number), number, 0));
    }
    for _ in 0..3 {
        assert_eq!(exists(&engine, &spec, &[id(0), id(1)], 0), [true, true]);
        assert_eq!(touch(&engine, &spec, 9000..9002), 0);
    }
    for number in 2000..2100 {
        assert!(put(&engine, &spec, id(number), number, 0));
    }
    assert_eq!(count(&engine, &spec, 0..2, 0), 0);
    let stats = engine.stats();
    assert_eq!((stats.hits, stats.misses), (0, 6));
}

#[test]
fn what_was_read_elsewhere_is_kept_like_what_was_read_here() {
    let (engine, spec) = small();
    for number in 0..1024 {
        assert!(put(&engine, &spec, id(number), number, 0));
    }
    let mut found = [false; 3];
    for _ in 0..3 {
        engine.touch(spec.space, &[id(0), id(1), id(9000)], 0, &mut found);
        assert_eq!(found, [true, true, false]);
    }
    for number in 2000..2100 {
        assert!(put(&engine, &spec, id(number), number, 0));
    }
    assert_eq!(count(&engine, &spec, 0..2, 0), 2);
    let stats = engine.stats();
    assert_eq!((stats.hits, stats.misses), (0, 0), "nothing was read here");
}

/// Requests of conversations: each turn asks for all blocks so far and adds some; the last block
/// of a turn never comes again, as where callers store partly filled blocks.
fn conversations() -> Vec<Vec<u64>> {
    let mut random = 7u64;
    let mut next = |bound: u64| {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        random % bound
    };
    let mut open: Vec<Vec<u64>> = Vec::new();
    let (mut requests, mut fresh) = (Vec::new(), 1u64);
    for _ in 0..6000 {
        let comes_back = !open.is_empty() && next(10) < 6;
        let mut request = if comes_back {
            // Those with many turns behind them come back more.
            let candidates = [next(open.len() as u64), next(open.len() as u64)];
            let longest = candidates
                .into_iter()
                .max_by_key(|&at| open[at as usize].len());
            let mut before = open.swap_remove(longest.expect("two candidates") as usize);
            before.pop();
            before
        } else {
            Vec::new()
        };
        for _ in 0..2 + next(12) {
            request.push(fresh);
            fresh += 1;
        }
        requests.push(request.clone());
        open.push(request);
        if open.len() > 400 {
            let forgotten = next(open.len() as u64) as usize;
            open.swap_remove(forgotten);
        }
    }
    requests
}

#[test]
fn conversations_are_served_as_well_as_by_an_exact_lru() {
    let trace = conversations();
    let requests: Vec<&[u64]> = trace.iter().map(Vec::as_slice).collect();
    let all = u64::from(u32::MAX);
    for capacity in [1500, 3000, 6000] {
        let replayed = replay_engine(
            requests.iter().copied(),
            capacity,
            EvictionConfig::default(),
        );
        let replayed = replayed.expect("a replay");
        let lru = lru_hits(requests.iter().copied(), capacity);
        assert!(replayed.blocks_max <= capacity);
        assert!(replayed.evictions > 0);
        assert!(
            replayed.hits as f64 >= 0.99 * lru as f64,
            "{} hits with {capacity} blocks, LRU has {lru}",
            replayed.hits
        );
        let best = belady_hits(&requests, capacity);
        assert!(best >= replayed.hits && best >= lru);
        assert!(s3fifo_hits(requests.iter().copied(), capacity) <= best);
    }
    let partial = 200_000;
    let replayed = replay_engine(requests.iter().copied(), partial, EvictionConfig::default());
    let most = lru_hits(requests.iter().copied(), all);
    assert_eq!(replayed.expect("a replay").hits, most);
    assert_eq!(belady_hits(&requests, all), most);
    assert_eq!(s3fifo_hits(requests.iter().copied(), 1 << 20), most);
}

#[test]
fn a_small_window_and_a_small_class_work() {
    let requests: Vec<Vec<u64>> = (0..400u64)
        .map(|turn| (turn % 50 * 10..turn % 50 * 10 + 10).collect())
        .collect();
    let eviction = EvictionConfig {
        scan_slots: 2,
        window_slots_max: 1024,
    };
    for capacity in [1, 2, 7, 100, 501] {
        let requests = requests.iter().map(Vec::as_slice);
        let replayed = replay_engine(requests, capacity, eviction.clone()).expect("a replay");
        assert!(replayed.blocks_max <= capacity);
    }
    assert!(replay_engine([], 0, eviction).is_err());
}

#[test]
fn a_put_of_a_present_block_renews_it() {
    let (engine, spec) = small();
    for number in 0..1024 {
        assert!(put(&engine, &spec, id(number), number, 0));
    }
    assert!(!put(&engine, &spec, id(5), 5, 0), "present");
    let mut out = Vec::new();
    let keys: Vec<PutKey> = (2000..2600)
        .map(|number| PutKey {
            id: id(number),
            position: 0,
        })
        .collect();
    engine.reserve(&spec, &keys, 1, 0, &mut out);
    assert_eq!(count(&engine, &spec, [5], 0), 1);
    assert_eq!(u64::from(REPLAY_BLOCK_BYTES), 64);
}
