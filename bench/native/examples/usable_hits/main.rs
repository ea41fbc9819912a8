//! Replays prompts on four nodes through every limit that drops blocks, and counts usable prefixes.
//!
//! `cargo run --release -p holdfast-bench --example usable_hits -- TRACE [CASE ...]`
//!
//! Each line of TRACE has the block numbers of one request. Each line of the output has a case, its
//! hits, and those of an exact LRU with the same room or writes.

mod lru;
mod node;

use std::collections::{HashSet, VecDeque};
use std::error::Error;
use std::{env, fs};

use holdfast_engine::{BlockId, Millis, PutKey, SpaceSpec};
use holdfast_testing::request_id;
use holdfast_tiers::OldestFirst;
use holdfast_wire::group_of;
use lru::{LimitedWrites, Lru};
use node::{BLOCK_BYTES, MEMORY_BLOCKS, Node};

const NODES: usize = 4;
/// A multiple of three and of four, so that both numbers of nodes own equal shares.
const GROUPS: u32 = 12;
/// The time between requests: the conversation trace has 12,000 in an hour.
const REQUEST_MS: u64 = 300;
/// Hits are counted for this many requests after a move. The move does not affect later ones.
const AFTER_MOVE: usize = 1500;

type Trace = [Vec<u64>];
/// The hits of the nodes, and of the LRU baseline.
type Hits = (usize, usize);

struct Cluster {
    nodes: Vec<Node>,
    /// Whether the last node owns groups.
    is_whole: bool,
    now: Millis,
}

fn spec(tenant: u32) -> SpaceSpec {
    SpaceSpec {
        tenant,
        space: tenant,
        block_bytes: BLOCK_BYTES,
        ttl_s: 0,
        priority: 0,
    }
}

fn owner(group: u32, is_whole: bool) -> usize {
    match group as usize % NODES {
        last if last == NODES - 1 && !is_whole => group as usize / NODES,
        node => node,
    }
}

impl Cluster {
    fn new(flash_blocks: usize, write_bytes_per_s: u64) -> Self {
        let node = |_| Node::new(flash_blocks / NODES, write_bytes_per_s / NODES as u64);
        Self {
            nodes: (0..NODES).map(node).collect(),
            is_whole: true,
            now: 0,
        }
    }

    fn set_quota(&self, tenant: u32, blocks: usize) {
        let owners = NODES - usize::from(!self.is_whole);
        let bytes = (blocks / owners) as u64 * u64::from(BLOCK_BYTES);
        for node in &self.nodes {
            node.store.set_tenant_limit(tenant, Some(bytes));
        }
    }

    /// Reads the usable prefix of a request and stores the rest. Returns the length of that prefix.
    fn serve(&mut self, tenant: u32, request: &[u64]) -> usize {
        self.now += REQUEST_MS;
        let (now, is_whole) = (self.now, self.is_whole);
        let owner_of = |id: &BlockId| owner(group_of(id, GROUPS), is_whole);
        let ids: Vec<BlockId> = request.iter().map(|&number| request_id(number)).collect();
        let is_stored = |id: &&BlockId| {
            let mut found = [false];
            (self.nodes[owner_of(id)].store).exists(tenant, &[**id], now, &mut found);
            found[0]
        };
        let hits = ids.iter().take_while(is_stored).count();
        for (number, node) in self.nodes.iter_mut().enumerate() {
            let keys = (0..)
                .zip(&ids)
                .map(|(position, &id)| PutKey { id, position });
            let keys = keys.filter(|key| owner_of(&key.id) == number);
            let (found, missing): (Vec<_>, Vec<_>) = keys.partition(|it| it.position < hits as u32);
            let found: Vec<BlockId> = found.iter().map(|key| key.id).collect();
            node.read(tenant, &found, now);
            node.put(&spec(tenant), &missing, (now / REQUEST_MS) as u32, now + 1);
            node.settle();
        }
        hits
    }

    /// Moves groups to or from the last node. As in a real move, the previous owners send in turns.
    fn toggle_last_node(&mut self, quota_blocks: Option<usize>) {
        self.is_whole = !self.is_whole;
        if let Some(blocks) = quota_blocks {
            self.set_quota(1, blocks);
        }
        let start = |from| (from, 0, OldestFirst::default());
        let mut pulls: VecDeque<_> = (0..NODES).map(start).collect();
        while let Some((from, cursor, mut order)) = pulls.pop_front() {
            match self.pull_page(from, cursor, &mut order) {
                0 => pulls.extend(order.next_walk().map(|order| (from, 0, order))),
                next => pulls.push_back((from, next, order)),
            }
        }
        for (number, node) in self.nodes.iter_mut().enumerate() {
            let (mut cursor, keep) = (0, |_, group| owner(group, self.is_whole) == number);
            loop {
                cursor = node.store.retain_groups(cursor, 1 << 16, GROUPS, &keep);
                node.settle();
                if cursor == 0 {
                    break;
                }
            }
        }
    }

    /// Copies one page of a node's blocks with the calls that a pull makes. Returns the next cursor.
    fn pull_page(&mut self, from: usize, cursor: u64, order: &mut OldestFirst) -> u64 {
        let (now, is_whole, mut listed) = (self.now, self.is_whole, Vec::new());
        let has_moved = |group| owner(group, is_whole) != from;
        let next = (self.nodes[from].store).list(cursor, 64, GROUPS, &has_moved, now, &mut listed);
        for block in listed.into_iter().filter(|it| order.takes(it.idle_ms)) {
            let to = &mut self.nodes[owner(group_of(&block.id, GROUPS), is_whole)];
            if !to.store.wants_copy(&spec(1), &block.id, block.idle_ms, now) {
                continue;
            }
            let (id, position, mut reserved) = (block.id, block.position, Vec::new());
            let key = [PutKey { id, position }];
            (to.store).reserve_copies(&spec(1), &key, block.write_id, 0, now, &mut reserved);
            to.commit(reserved, block.idle_ms);
            to.settle();
        }
        next
    }

    fn flash_blocks(&self, nodes: usize) -> usize {
        let stats = self.nodes[..nodes].iter().filter_map(|it| it.store.stats());
        stats.map(|it| it.flash.blocks as usize).sum()
    }
}

fn total(hits: impl Iterator<Item = Hits>) -> Hits {
    hits.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1))
}

/// Runs the case of two tenants with equal quotas, which get 60% and 40% of the conversations.
fn quota(trace: &Trace, blocks: usize) -> Hits {
    let mut cluster = Cluster::new(4 * blocks, 0);
    let mut yardsticks = [1, 2].map(|tenant| {
        cluster.set_quota(tenant, blocks / 2);
        Lru::new(blocks / 2)
    });
    total(trace.iter().map(|request| {
        let index = usize::from(
            request
                .get(1)
                .is_some_and(|block| request_id(*block)[0] % 5 < 2),
        );
        let hits = cluster.serve(index as u32 + 1, request);
        (hits, yardsticks[index].serve(request))
    }))
}

/// Runs the case of full flash. The baseline has room for the most blocks that flash ever held.
fn reclaim(trace: &Trace, blocks: usize) -> Hits {
    let (mut cluster, mut room, mut hits) = (Cluster::new(blocks, 0), 0, 0);
    for request in trace {
        hits += cluster.serve(1, request);
        room = room.max(cluster.flash_blocks(NODES));
    }
    let mut yardstick = Lru::new(room);
    (hits, trace.iter().map(|it| yardstick.serve(it)).sum())
}

/// Runs the case in which a write limit or a slow disk caps the blocks written per request.
fn limited_writes(trace: &Trace, distinct: usize, share: f64, is_slow: bool) -> Hits {
    let blocks = share * distinct as f64 / trace.len() as f64;
    let bytes = blocks * f64::from(BLOCK_BYTES);
    let requests_per_s = 1000.0 / REQUEST_MS as f64;
    let (write_bytes_per_s, saved_max) = match is_slow {
        // A slow disk's burst is limited to the blocks that can wait in memory.
        true => (0, (NODES * MEMORY_BLOCKS) as f64),
        false => (
            (bytes * requests_per_s) as u64,
            60.0 * requests_per_s * blocks,
        ),
    };
    let mut cluster = Cluster::new(2 * distinct, write_bytes_per_s);
    let mut yardstick = LimitedWrites::new(NODES * MEMORY_BLOCKS, blocks, saved_max);
    total(trace.iter().map(|request| {
        for node in cluster.nodes.iter().filter(|_| is_slow) {
            node.allow_writes(bytes as i64 / NODES as i64);
        }
        (cluster.serve(1, request), yardstick.serve(request))
    }))
}

/// The last node joins or is drained in the middle of the trace, at a quota or with full flash.
fn moved(trace: &Trace, blocks: usize, joins: bool, has_quota: bool) -> Hits {
    let mut cluster = Cluster::new(if has_quota { 4 * blocks } else { blocks }, 0);
    cluster.is_whole = !joins;
    let quota_blocks = has_quota.then_some(blocks);
    if let Some(blocks) = quota_blocks {
        cluster.set_quota(1, blocks);
    }
    let (before, after) = trace.split_at(trace.len() / 2);
    let mut node_room = 0;
    for request in before {
        cluster.serve(1, request);
        node_room = node_room.max(cluster.flash_blocks(1));
    }
    let room =
        |is_whole: bool| quota_blocks.unwrap_or(node_room * (NODES - usize::from(!is_whole)));
    let mut yardstick = Lru::new(room(!joins));
    for request in before {
        yardstick.serve(request);
    }
    cluster.toggle_last_node(quota_blocks);
    yardstick.room = room(joins);
    let after = after.iter().take(AFTER_MOVE);
    total(after.map(|request| (cluster.serve(1, request), yardstick.serve(request))))
}

fn main() -> Result<(), Box<dyn Error>> {
    let path = env::args()
        .nth(1)
        .ok_or("usage: usable_hits TRACE [CASE ...]")?;
    let wanted: Vec<String> = env::args().skip(2).collect();
    let parse = |line: &str| line.split(' ').map(str::parse).collect::<Result<_, _>>();
    let trace: Vec<Vec<u64>> = fs::read_to_string(path)?
        .lines()
        .map(parse)
        .collect::<Result<_, _>>()?;
    let distinct = trace.iter().flatten().collect::<HashSet<_>>().len();
    let (tight, roomy) = (distinct / 10, distinct / 4);
    let cases: [(&str, &dyn Fn() -> Hits); 12] = [
        ("quota_tight", &|| quota(&trace, tight)),
        ("quota_roomy", &|| quota(&trace, roomy)),
        ("reclaim_tight", &|| reclaim(&trace, tight)),
        ("reclaim_roomy", &|| reclaim(&trace, roomy)),
        ("write_limit_half", &|| {
            limited_writes(&trace, distinct, 0.5, false)
        }),
        ("write_limit_fifth", &|| {
            limited_writes(&trace, distinct, 0.2, false)
        }),
        ("slow_disk_half", &|| {
            limited_writes(&trace, distinct, 0.5, true)
        }),
        ("slow_disk_fifth", &|| {
            limited_writes(&trace, distinct, 0.2, true)
        }),
        ("join_at_quota", &|| moved(&trace, tight, true, true)),
        ("drain_at_quota", &|| moved(&trace, tight, false, true)),
        ("join_when_full", &|| moved(&trace, tight, true, false)),
        ("drain_when_full", &|| moved(&trace, tight, false, false)),
    ];
    for (name, run) in cases {
        if wanted.is_empty() || wanted.iter().any(|it| name.starts_with(it)) {
            let (hits, yardstick_hits) = run();
            println!("{name} {hits} {yardstick_hits}");
        }
    }
    Ok(())
}
