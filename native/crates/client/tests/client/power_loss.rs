//! Durable blocks of `ec:4+2` over seven real nodes whose power fails at a random moment of the
//! writes: every block that was said to be stored is read back equal.
//!
//! A failure prints its seed; `HOLDFAST_SEED=seed` runs that one alone, `HOLDFAST_ROUNDS=count`
//! more of them.

use std::env;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use crate::support::{
    CLUSTER, Memory, SIGNER, SIGNER_ID, SPACE, TENANT, call, config, entry, eventually, finish,
    keys_of, random_bytes, sized, ticket,
};
use holdfast_client::{Client, ClusterMap, Keys, NodeEntry, OperationKind, Request, SpaceOwners};
use holdfast_engine::{Engine, EngineConfig};
use holdfast_erasure::Scheme;
use holdfast_flash::{FlashConfig, FlashStore};
use holdfast_node::{Clock, Identity, Node, NodeConfig};
use holdfast_testing::CrashImage;
use holdfast_tiers::TieredStore;
use holdfast_wire::{KeyStatus, SpaceKey, Stamp, Ticket, TicketKind};

const NODES: usize = 7;
const OWNERS: usize = 6;
const BLOCK: usize = 64 << 10;
/// Blocks of one put.
const BATCH: usize = 4;
const FLASH_BYTES: u64 = 96 << 20;
const DEADLINE_MS: u64 = 60_000;
const NOW_MS: u64 = 1_700_000_000_000;

struct Random(u64);

impl Random {
    fn below(&mut self, count: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        ((self.0 >> 20) % count as u64) as usize
    }
}

/// Seven nodes, each over a disk that loses what was not synced.
struct Cluster {
    images: Vec<CrashImage>,
    nodes: Vec<Option<(Node, NodeEntry)>>,
    epoch: u64,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let image = |at| CrashImage::new(FLASH_BYTES, seed + at as u64);
        let images: Vec<CrashImage> = (0..NODES).map(image).collect();
        let nodes = images
            .iter()
            .enumerate()
            .map(|(at, it)| Some(start(at, it)));
        Self {
            nodes: nodes.collect(),
            images,
            epoch: 1,
        }
    }

    /// The power of a node fails.
    fn fail(&mut self, at: usize, seed: u64) {
        self.images[at].crash(seed);
        if let Some(node) = self.nodes[at].take() {
            // Its store waits for a disk that does not answer any more.
            thread::spawn(move || drop(node));
        }
    }

    fn restart(&mut self) {
        self.epoch += 1;
        for (at, node) in self.nodes.iter_mut().enumerate() {
            let (node, _) = node.get_or_insert_with(|| start(at, &self.images[at]));
            set_route(node, at, self.epoch);
        }
    }

    /// A client that knows which nodes are there.
    fn client(&self) -> Client {
        let gone = |at: usize| NodeEntry {
            up: false,
            ..entry(at as u64 + 1, "127.0.0.1:1")
        };
        let known = |(at, node): (usize, &Option<(Node, NodeEntry)>)| match node {
            Some((_, entry)) => entry.clone(),
            None => gone(at),
        };
        let entries = self.nodes.iter().enumerate().map(known).collect();
        let rows = (0..NODES).flat_map(|group| (0..OWNERS).map(move |place| owner(group, place)));
        let owners: Vec<i32> = rows.map(|node| node as i32).collect();
        let previous = vec![-1; owners.len()];
        let map = ClusterMap::new(self.epoch, NODES as u32, OWNERS, owners, previous, entries);
        let client = Client::new(config()).expect("client");
        let scheme = Scheme::new(4, 2).expect("a scheme");
        let owners = SpaceOwners {
            scheme: Some(scheme),
            write_quorum: OWNERS as u8,
            ..SpaceOwners::default()
        };
        let right = Ticket {
            kind: TicketKind::Space,
            key_id: SIGNER_ID,
            cluster: CLUSTER,
            tenant: TENANT,
            space: SPACE,
            block_bytes: (scheme.shard_bytes(BLOCK) + 32) as u32,
            ttl_s: 0,
            priority: 0,
            copies: OWNERS as u8,
            durable: true,
            rights: holdfast_wire::Rights::ALL,
            needs_write_keys: false,
            node: 0,
            issued_at_s: 0,
            expires_at_s: u64::MAX / 2,
        };
        client
            .set_tenant_ticket(&ticket(TicketKind::Tenant, 0))
            .expect("ticket");
        client
            .bind_space(TENANT, SPACE, BLOCK as u32, owners, &right.sign(&SIGNER))
            .expect("space");
        client.set_map(map.expect("a map")).expect("map");
        client
    }
}

/// Who stands at a place of a group's row.
fn owner(group: usize, place: usize) -> usize {
    (group + place) % NODES
}

fn set_route(node: &Node, at: usize, epoch: u64) {
    let place = |place| {
        let owned = |group: &usize| owner(*group, place) == at;
        (0..NODES)
            .filter(owned)
            .fold(0, |bits, group| bits | 1 << group)
    };
    let owned: Vec<u8> = (0..OWNERS).map(place).collect();
    node.set_route(epoch, NODES as u32, &owned)
        .expect("a route");
}

fn start(at: usize, image: &CrashImage) -> (Node, NodeEntry) {
    let id = at as u64 + 1;
    let flash = FlashConfig {
        cluster: CLUSTER,
        node: id,
        segment_bytes: 4 << 20,
        batch_bytes_max: 1 << 20,
        durable_percent: 90,
        ..FlashConfig::default()
    };
    let (flash, _) = FlashStore::open(flash, Box::new(image.disk()), NOW_MS).expect("a store");
    let engine = EngineConfig {
        arena_bytes: 32 << 20,
        extent_bytes: 4 << 20,
        prefault: false,
        huge_pages: false,
        page_slots: true,
        ..EngineConfig::default()
    };
    let memory = Engine::new(engine).expect("memory");
    let store = TieredStore::over_flash(memory, flash, NOW_MS).expect("a thread");
    let identity = Identity {
        cluster: CLUSTER,
        node: id,
        incarnation: 1,
    };
    let node = Node::over(store, NodeConfig::new(identity), Clock::system()).expect("a node");
    node.set_ticket_keys(&[(SIGNER_ID, Ticket::public_key(&SIGNER))]);
    set_route(&node, at, 1);
    node.start("127.0.0.1:0", None).expect("started");
    let address = node.tcp_address().expect("listening").to_string();
    (node, entry(id, &address))
}

/// Writes until it is told to stop; the batches whose blocks were all stored.
fn write(client: &Client, stored: &AtomicUsize, stop: &AtomicBool, seed: u64) -> Vec<u64> {
    let mut acknowledged = Vec::new();
    for batch in (seed << 20).. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let memory = Memory::of(random_bytes(BATCH * BLOCK, batch));
        let segments = memory.segments(BATCH, BLOCK);
        let keys = keys_of(BATCH, batch);
        let put = call(client, OperationKind::Put, &keys, Some(&segments), 2_000);
        if put == [KeyStatus::Stored; BATCH] {
            acknowledged.push(batch);
            stored.fetch_add(1, Ordering::Relaxed);
        }
    }
    acknowledged
}

fn check(cluster: &Cluster, acknowledged: &[u64], when: &str) {
    let client = cluster.client();
    for batch in acknowledged {
        let target = Memory::new(BATCH * BLOCK);
        let segments = target.segments(BATCH, BLOCK);
        let keys = keys_of(BATCH, *batch);
        let got = call(
            &client,
            OperationKind::Get,
            &keys,
            Some(&segments),
            DEADLINE_MS,
        );
        assert_eq!(got, [KeyStatus::Hit; BATCH], "batch {batch} {when}");
        assert!(
            target.bytes() == random_bytes(BATCH * BLOCK, *batch),
            "{when}"
        );
    }
}

fn round(seed: u64) {
    println!("HOLDFAST_SEED={seed}");
    let mut random = Random(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1);
    let mut cluster = Cluster::new(seed);
    let mut acknowledged = Vec::new();
    // Any two nodes, then all at once.
    for (times, victims) in [2, NODES].into_iter().enumerate() {
        let (stored, stop) = (AtomicUsize::new(0), AtomicBool::new(false));
        let wanted = 1 + random.below(25);
        let client = cluster.client();
        let begin = seed * 2 + times as u64;
        let writes = thread::scope(|scope| {
            let writer = scope.spawn(|| write(&client, &stored, &stop, begin));
            eventually("enough is stored", || {
                (stored.load(Ordering::Relaxed) >= wanted).then_some(())
            });
            let mut rest: Vec<usize> = (0..NODES).collect();
            for _ in 0..victims {
                let victim = rest.swap_remove(random.below(rest.len()));
                cluster.fail(victim, seed + victim as u64);
            }
            stop.store(true, Ordering::Relaxed);
            writer.join().expect("the writer")
        });
        acknowledged.extend(writes);
        if victims < NODES {
            check(&cluster, &acknowledged, "with two nodes gone");
        }
        cluster.restart();
        check(&cluster, &acknowledged, "after the power is back");
    }
}

#[test]
fn what_was_stored_outlives_power_failures() {
    let number = |name: &str| {
        env::var(name)
            .ok()
            .and_then(|text| text.parse::<u64>().ok())
    };
    if let Some(seed) = number("HOLDFAST_SEED") {
        return round(seed);
    }
    // New ones in every run: rounds add up over the suite's life. The standard library's hasher is
    // keyed at random.
    let first = u64::from(RandomState::new().hash_one(0) as u32);
    for seed in first..first + number("HOLDFAST_ROUNDS").unwrap_or(sized(1, 3)) {
        round(seed);
    }
}

fn delete(client: &Client, keys: Keys<'_>) -> Vec<KeyStatus> {
    let request = Request {
        kind: OperationKind::Delete,
        space: SPACE,
        keys,
        segments: None,
        first_position: 0,
        argument: 0,
        holder: 0,
        deadline_ms: DEADLINE_MS,
        notify: false,
    };
    finish(&client.start(request).expect("started"))
}

#[test]
fn a_delete_by_id_spares_newer_blocks_and_needs_no_quorum_for_garbage() {
    use KeyStatus::{Hit, Miss, Refused, Stored};
    let mut cluster = Cluster::new(1);
    let (client, keys) = (cluster.client(), keys_of(2, 1));
    let memory = Memory::of(random_bytes(2 * BLOCK, 1));
    let segments = memory.segments(2, BLOCK);
    let put = call(
        &client,
        OperationKind::Put,
        &keys,
        Some(&segments),
        DEADLINE_MS,
    );
    assert_eq!(put, [Stored; 2]);
    let ids = SpaceKey::new(&CLUSTER, TENANT, SPACE).block_ids(keys.as_flattened(), 32);
    let epoch = cluster.epoch as u32;
    let seen = [1, Stamp::COUNTER_MAX].map(|counter| Stamp { epoch, counter });
    assert_eq!(delete(&client, Keys::Seen(&ids, &seen)), [Refused, Hit]);
    let found = call(&client, OperationKind::Exists, &keys, None, DEADLINE_MS);
    assert_eq!(found, [Hit, Miss]);
    for at in 2..NODES {
        cluster.fail(at, 1);
    }
    assert_eq!(delete(&cluster.client(), Keys::Garbage(&ids[..1])), [Hit]);
}
