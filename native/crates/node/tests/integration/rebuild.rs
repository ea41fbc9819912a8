//! Lost chunks and copies are rebuilt from those of other nodes, and nothing that was deleted is.

mod durable;
mod free_memory;
mod together;

use std::collections::HashMap;
use std::net::TcpListener;

use holdfast_engine::SpaceSpec;
use holdfast_erasure::{Encoder, Run, Scheme, StripeVersion, Workspace};
use holdfast_node::{Peer, Rebuilt, SurveyRequest, Surveyed, SurveyedSpace};
use holdfast_wire::{BlockId, KeyStatus, TransportKind};

use crate::support::frames::Caller;
use crate::support::ops::Block;
use crate::support::rig::{GROUPS, Rig, SPACE, TENANT};
use crate::support::{bytes_of, id_of};

const TCP: TransportKind = TransportKind::Tcp;
const BLOCK_BYTES: usize = 15_000;
const DATA: u8 = 4;
const SHARDS: usize = 6;
const READER: u64 = 8;
const BYTES_MAX: u64 = 1 << 30;
const DEADLINE_MS: u32 = 60_000;

fn scheme() -> Scheme {
    Scheme::new(DATA, SHARDS as u8 - DATA).expect("a scheme")
}

fn chunk_bytes() -> u32 {
    scheme().shard_bytes(BLOCK_BYTES) as u32 + 32
}

/// The chunks of a block whose bytes follow from `seed`, as data nodes hold them.
fn chunks(id: BlockId, seed: u64) -> Vec<Block> {
    chunks_of(id, bytes_of(seed, BLOCK_BYTES))
}

fn chunks_of(id: BlockId, mut block: Vec<u8>) -> Vec<Block> {
    let shard_bytes = scheme().shard_bytes(BLOCK_BYTES);
    let mut parity = vec![vec![0; shard_bytes]; SHARDS - usize::from(DATA)];
    let run = Run {
        address: block.as_mut_ptr(),
        bytes: block.len(),
    };
    let mut places: Vec<&mut [u8]> = parity.iter_mut().map(Vec::as_mut_slice).collect();
    let encoder = Encoder::of(scheme());
    // SAFETY: the run is the block, which nobody else touches.
    let checksums = unsafe { encoder.encode_block(&mut Workspace::new(), [run], &mut places) };
    let version = StripeVersion {
        scheme: scheme(),
        block_bytes: BLOCK_BYTES as u32,
        block_checksum: checksums.expect("a stripe").block,
    };
    block.resize(shard_bytes * usize::from(DATA), 0);
    let shards = block.chunks(shard_bytes).map(<[u8]>::to_vec).chain(parity);
    let chunks = shards.enumerate().map(|(index, mut bytes)| {
        bytes.extend_from_slice(&version.tail(index).encode());
        Block { id, bytes }
    });
    chunks.collect()
}

/// Nodes that own every group together, in this order.
struct Owners {
    rigs: Vec<Rig>,
    up: Vec<bool>,
    space: SurveyedSpace,
}

impl Owners {
    fn new(nodes: usize, data: u8, block_bytes: u32) -> Self {
        let spec = SpaceSpec {
            tenant: TENANT,
            space: SPACE,
            block_bytes,
            ttl_s: 0,
            priority: 0,
        };
        Self {
            rigs: (0..nodes).map(empty).collect(),
            up: vec![true; nodes],
            space: SurveyedSpace {
                spec,
                owners: nodes as u8,
                data,
                write_quorum: 0,
            },
        }
    }

    fn striped() -> Self {
        Self::new(SHARDS, DATA, chunk_bytes())
    }

    fn mirrored(nodes: usize) -> Self {
        Self::new(nodes, 0, BLOCK_BYTES as u32)
    }

    fn open(&self, place: usize) -> Caller {
        let rig = &self.rigs[place];
        let mut caller = rig.connect(TCP);
        let mut hello = Caller::hello(TCP, &rig.tenant_ticket(TENANT));
        hello.node = 0;
        caller.say_hello(&hello);
        caller.bind(&rig.space_ticket(TENANT, SPACE, self.space.spec.block_bytes));
        caller
    }

    fn put(&self, place: usize, write_id: u32, block: &Block) {
        let stored = self.open(place).put(write_id, std::slice::from_ref(block));
        assert_eq!(stored, [KeyStatus::Stored]);
    }

    /// Stores the chunks of blocks, each at its place.
    fn fill(&self, numbers: std::ops::Range<u64>, write_id: u32) {
        for number in numbers {
            let chunks = chunks(id_of(number), number);
            for (place, chunk) in chunks.iter().enumerate() {
                self.put(place, write_id, chunk);
            }
        }
    }

    fn get(&self, place: usize, number: u64) -> Vec<u8> {
        self.open(place).get(&[id_of(number)]).remove(0).1
    }

    /// Takes the node at a place away, and puts an empty one there.
    fn lose(&mut self, place: usize) {
        self.rigs[place] = empty(place);
    }

    fn request(&self) -> SurveyRequest {
        let peer = |(at, rig): (usize, &Rig)| Peer {
            node: at as u64 + 1,
            address: rig.node.tcp_address().expect("a started node").to_string(),
            ticket: rig.node_ticket(READER),
        };
        let owners: Vec<i32> = (0..self.rigs.len() as i32).collect();
        SurveyRequest {
            nodes: self.rigs.iter().enumerate().map(peer).collect(),
            up: self.up.clone(),
            width: owners.len() as u32,
            owners: owners.repeat(GROUPS as usize),
            previous: vec![-1; owners.len() * GROUPS as usize],
            groups: vec![0xFF; GROUPS as usize / 8],
            first_group: 0,
            spaces: HashMap::from([(SPACE, self.space)]),
            leftover_after_ms: 0,
            torn_after_ms: 0,
            deadline_ms: DEADLINE_MS,
        }
    }

    fn survey(&self, place: usize) -> Surveyed {
        let request = self.request();
        let surveyed = self.rigs[place].node.survey(&request).expect("a survey");
        assert_eq!(surveyed.next_group, 0);
        surveyed
    }

    fn rebuild(&self, place: usize, bytes_max: u64) -> Rebuilt {
        let rig = &self.rigs[place];
        let ticket = rig.node_ticket(READER);
        rig.node.rebuild(&ticket, bytes_max, DEADLINE_MS)
    }

    /// Surveys and rebuilds what is missing at a place; returns how much that was.
    fn restore(&self, place: usize) -> u64 {
        let missing = self.survey(place).missing;
        let rebuilt = self.rebuild(place, BYTES_MAX);
        assert_eq!(
            (rebuilt.planned, rebuilt.failed, rebuilt.no_space),
            (0, 0, 0)
        );
        assert_eq!(rebuilt.chunks, missing);
        assert!(self.rigs[place].is_at_rest());
        missing
    }
}

fn empty(place: usize) -> Rig {
    Rig::with(|config| config.identity.node = place as u64 + 1)
}

#[test]
fn a_node_that_comes_back_empty_gets_exactly_its_chunks() {
    let mut owners = Owners::striped();
    owners.fill(0..20, 5);
    // One data shard and one parity shard of each block, lost at the same time.
    for place in [1, 5] {
        owners.lose(place);
    }
    for place in [1, 5] {
        assert_eq!(owners.restore(place), 20);
        for number in 0..20 {
            let expected = &chunks(id_of(number), number)[place].bytes;
            assert!(owners.get(place, number) == *expected, "block {number}");
        }
        assert_eq!(owners.survey(place).missing, 0);
    }
    let stat = owners.open(1).stat(&[id_of(3)]);
    assert_eq!(stat[0].write_id, 5, "it is of the same write");
}

#[test]
fn the_shard_that_nobody_holds_is_made_wherever_it_belongs() {
    let owners = Owners::striped();
    let chunks = chunks(id_of(1), 1);
    // Owners were permuted, and the last one was given a shard that the first one has.
    for (place, shard) in [3, 0, 1, 2, 5, 3].into_iter().enumerate() {
        owners.put(place, 5, &chunks[shard]);
    }
    for place in 0..5 {
        assert_eq!(owners.survey(place).missing, 0);
    }
    assert_eq!(owners.restore(5), 1);
    assert!(owners.get(5, 1) == chunks[4].bytes);
    assert_eq!(owners.survey(5).missing, 0);
}

#[test]
fn shards_with_equal_bytes_are_not_taken_for_one() {
    let mut owners = Owners::striped();
    // All shards of a constant block are equal, and most data shards of one that ends in zeros.
    let mut short = bytes_of(2, BLOCK_BYTES);
    short[1_000..].fill(0);
    let blocks = [(id_of(1), vec![7; BLOCK_BYTES]), (id_of(2), short)];
    let blocks = blocks.map(|(id, block)| chunks_of(id, block));
    for chunks in &blocks {
        for (place, chunk) in chunks.iter().enumerate() {
            owners.put(place, 5, chunk);
        }
    }
    for place in 0..SHARDS {
        let surveyed = owners.survey(place);
        assert_eq!((surveyed.missing, surveyed.dropped), (0, 0), "at {place}");
    }
    owners.lose(2);
    assert_eq!(owners.restore(2), 2);
    for (number, chunks) in (1..).zip(&blocks) {
        assert!(
            owners.get(2, number) == chunks[2].bytes,
            "of block {number}"
        );
    }
}

#[test]
fn a_chunk_makes_way_only_for_one_that_can_be_made() {
    let owners = Owners::striped();
    let chunks = chunks(id_of(1), 1);
    let other = self::chunks(id_of(1), 1_000);
    // The last owner has what the first one has, and one of the others is of another write.
    for (place, shard) in [0, 1, 2].into_iter().enumerate() {
        owners.put(place, 5, &chunks[shard]);
    }
    owners.put(3, 6, &other[3]);
    owners.put(4, 6, &other[4]);
    owners.put(5, 5, &chunks[0]);
    assert_eq!(owners.survey(5).missing, 1);
    assert_eq!(owners.rebuild(5, BYTES_MAX).chunks, 0);
    assert!(owners.get(5, 1) == chunks[0].bytes, "it is still there");
}

#[test]
fn damaged_chunks_and_those_of_other_bytes_are_done_without() {
    let mut owners = Owners::striped();
    owners.fill(0..1, 5);
    owners.lose(0);
    let source = &owners.rigs[2].node;
    assert!(source.flip_bit(SPACE, &id_of(0), 99).expect("a fault"));
    for (place, chunk) in chunks(id_of(1), 1).iter().enumerate().skip(1) {
        if place != 3 {
            owners.put(place, 5, chunk);
        }
    }
    owners.put(3, 6, &chunks(id_of(1), 1_000)[3]);
    assert_eq!(owners.restore(0), 2);
    for number in 0..2 {
        assert!(owners.get(0, number) == chunks(id_of(number), number)[0].bytes);
    }
}

#[test]
fn blocks_with_fewer_chunks_left_come_first() {
    let mut owners = Owners::striped();
    owners.fill(0..12, 5);
    owners.lose(0);
    let endangered = [id_of(4), id_of(9)];
    let chunk = |number| chunks(id_of(number), number).swap_remove(5);
    owners.lose(5);
    for number in (0..12).filter(|number| !endangered.contains(&id_of(*number))) {
        owners.put(5, 5, &chunk(number));
    }
    assert_eq!(owners.survey(0).missing, 12);
    let two = 2 * u64::from(DATA) * u64::from(chunk_bytes());
    assert_eq!(owners.rebuild(0, two).planned, 10);
    assert_eq!(owners.open(0).exists(&endangered), [true, true]);
}

#[test]
fn leftovers_go_once_every_owner_was_heard() {
    let mut owners = Owners::striped();
    let chunks = chunks(id_of(1), 1);
    for (place, chunk) in chunks.iter().enumerate().take(3) {
        owners.put(place, 5, chunk);
    }
    owners.up[4] = false;
    assert_eq!(owners.survey(0).dropped, 0);
    assert_eq!(owners.open(0).exists(&[id_of(1)]), [true]);
    owners.up[4] = true;
    for place in 0..3 {
        assert_eq!(owners.survey(place).dropped, 1);
        assert_eq!(owners.open(place).exists(&[id_of(1)]), [false]);
    }
}

#[test]
fn a_copy_on_a_node_that_was_away_during_a_delete_does_not_come_back() {
    let mut owners = Owners::mirrored(3);
    let block = |number: u64| Block {
        id: id_of(number),
        bytes: bytes_of(number, BLOCK_BYTES),
    };
    for (place, number) in [(0, 1), (1, 1), (0, 2), (1, 2)] {
        owners.put(place, 5, &block(number));
    }
    // The node at place 1 does not hear of it.
    assert_eq!(owners.open(0).delete(&[id_of(1)]), [KeyStatus::Hit]);
    assert_eq!(owners.restore(0), 0);
    assert_eq!(owners.restore(2), 1);
    assert_eq!(owners.open(2).exists(&[id_of(1), id_of(2)]), [false, true]);
    assert_eq!(owners.survey(1).dropped, 1);
    assert_eq!(owners.open(1).exists(&[id_of(1), id_of(2)]), [false, true]);
    // The same block, put again, is another one.
    owners.put(0, 6, &block(1));
    assert_eq!(owners.restore(1), 1);
    assert_eq!(owners.survey(1).dropped, 0);
    owners.lose(0);
    assert_eq!(owners.restore(0), 2);
}

#[test]
fn an_owner_that_hangs_takes_no_time_from_those_after_it() {
    let owners = Owners::mirrored(3);
    let block = Block {
        id: id_of(1),
        bytes: bytes_of(1, BLOCK_BYTES),
    };
    owners.put(2, 5, &block);
    // Connections to it succeed, and nobody ever answers.
    let hangs = TcpListener::bind("127.0.0.1:0").expect("a port");
    let mut request = owners.request();
    request.nodes[1].address = hangs.local_addr().expect("an address").to_string();
    request.deadline_ms = 8_000;
    let surveyed = owners.rigs[0].node.survey(&request).expect("a survey");
    assert_eq!((surveyed.unheard, surveyed.missing), (1, 1));
}

#[test]
fn a_deleted_copy_that_arrives_after_the_news_of_its_delete_goes_again() {
    let owners = Owners::mirrored(2);
    let block = Block {
        id: id_of(1),
        bytes: bytes_of(1, BLOCK_BYTES),
    };
    owners.put(0, 5, &block);
    owners.open(0).delete(&[block.id]);
    assert_eq!(owners.survey(1).dropped, 0);
    // A move brings it from a node that was away during the delete.
    owners.put(1, 5, &block);
    assert_eq!(owners.survey(1).dropped, 1);
    assert_eq!(owners.open(1).exists(&[block.id]), [false]);
    owners.put(1, 6, &block);
    assert_eq!(owners.survey(1).dropped, 0, "put again it is another one");
}

#[test]
fn a_node_catches_up_on_deletes_without_a_survey() {
    let owners = Owners::mirrored(2);
    let block = Block {
        id: id_of(1),
        bytes: bytes_of(1, BLOCK_BYTES),
    };
    for place in 0..2 {
        owners.put(place, 5, &block);
    }
    owners.open(0).delete(&[block.id]);
    let peer = Peer {
        node: 1,
        address: owners.rigs[0]
            .node
            .tcp_address()
            .expect("started")
            .to_string(),
        ticket: owners.rigs[0].node_ticket(READER),
    };
    let caught_up = |expected| {
        let dropped = owners.rigs[1].node.catch_up(&peer, DEADLINE_MS);
        assert_eq!(dropped.expect("a peer that answers"), expected);
    };
    caught_up(1);
    assert_eq!(owners.open(1).exists(&[block.id]), [false]);
    caught_up(0);
}

#[test]
fn a_space_may_be_created_while_a_survey_goes_on() {
    let owners = Owners::mirrored(2);
    for number in 0..8 {
        let block = Block {
            id: id_of(number),
            bytes: bytes_of(number, BLOCK_BYTES),
        };
        owners.put(0, 5, &block);
    }
    let node = &owners.rigs[1].node;
    let mut request = owners.request();
    let spaces = std::mem::take(&mut request.spaces);
    assert_eq!(node.survey(&request).expect("a survey").missing, 0);
    (request.first_group, request.spaces) = (1, spaces);
    let missing = node.survey(&request).expect("a survey").missing;
    assert_ne!(missing, 0);
    assert_eq!(owners.rebuild(1, BYTES_MAX).chunks, missing);
}

#[test]
fn more_blocks_than_one_request_may_name_are_rebuilt_in_several() {
    const BLOCKS: u64 = 70_000;
    let owners = Owners::new(2, 0, 8);
    let block = |number: u64| Block {
        id: id_of(number),
        bytes: number.to_le_bytes().to_vec(),
    };
    let blocks: Vec<Block> = (0..BLOCKS).map(block).collect();
    let mut caller = owners.open(0);
    for part in blocks.chunks(40_000) {
        let stored = caller.put(5, part);
        assert!(stored.iter().all(|status| *status == KeyStatus::Stored));
    }
    assert_eq!(owners.restore(1), BLOCKS);
    assert_eq!(owners.get(1, BLOCKS - 1), blocks[BLOCKS as usize - 1].bytes);
}
