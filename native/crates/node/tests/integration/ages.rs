//! A block's age survives a move to a node that has just started, a read from that node's flash
//! and its restart.

use std::collections::HashMap;
use std::path::Path;

use crate::support::frames::Caller;
use crate::support::ops::Block;
use crate::support::rig::{BLOCK_BYTES, GROUPS, NODE, Rig, SPACE, TENANT, sign};
use crate::support::{bytes_of, id_of};
use holdfast_engine::SpaceSpec;
use holdfast_node::{FlashSettings, PullRequest};
use holdfast_wire::{KeyStatus, TicketKind, TransportKind};

/// Long enough that the time which the test itself takes does not matter.
const TTL_S: u32 = 6400;
const AGE_AT_MOVE_MS: u64 = 4_000_000;
const LEFT_MS: u64 = TTL_S as u64 * 1000 - AGE_AT_MOVE_MS;

fn open(rig: &Rig) -> Caller {
    let mut ticket = rig.ticket(TicketKind::Space);
    (ticket.tenant, ticket.space) = (TENANT, SPACE);
    (ticket.block_bytes, ticket.ttl_s) = (BLOCK_BYTES, TTL_S);
    let mut caller = rig.connect(TransportKind::Tcp);
    caller.handshake(TransportKind::Tcp, &rig.tenant_ticket(TENANT));
    caller.bind(&sign(&ticket));
    caller
}

fn node_over(path: &Path) -> Rig {
    Rig::with(|config| {
        config.flash = Some(FlashSettings {
            path: path.to_owned(),
            bytes: 32 << 20,
            write_bytes_per_s: 0,
            durable_percent: 0,
            durable_only: false,
            distrusted: false,
            failed_file: None,
            known_spaces: Vec::new(),
            master_keys: Vec::new(),
        });
    })
}

/// Copies one block, which is `AGE_AT_MOVE_MS` old, to the target.
fn move_old_block(target: &Rig) {
    let source = Rig::new();
    let block = Block {
        id: id_of(0),
        bytes: bytes_of(0, BLOCK_BYTES as usize),
    };
    assert_eq!(open(&source).put(1, &[block]), [KeyStatus::Stored]);
    source.hold_up_ms(AGE_AT_MOVE_MS);
    let spec = SpaceSpec {
        tenant: TENANT,
        space: SPACE,
        block_bytes: BLOCK_BYTES,
        ttl_s: TTL_S,
        priority: 0,
    };
    let request = PullRequest {
        peer_address: source.node.tcp_address().expect("an address").to_string(),
        peer_node: NODE,
        ticket: source.node_ticket(8),
        group_count: GROUPS,
        groups: vec![0xFF; GROUPS as usize / 8],
        cursor: 0,
        bytes_max: 1 << 30,
        deadline_ms: 60_000,
        spaces: HashMap::from([(SPACE, spec)]),
    };
    assert_eq!(target.node.pull(&request).expect("a pull").blocks, 1);
}

#[test]
fn a_block_that_is_older_than_its_new_node_expires_on_time() {
    let path = std::env::temp_dir().join(format!("holdfast-ages-{}", std::process::id()));
    let target = node_over(&path);
    move_old_block(&target);
    drop(target);
    let target = node_over(&path);
    std::fs::remove_file(&path).expect("the flash file");
    let status = || open(&target).get(&[id_of(0)])[0].0;
    target.hold_up_ms(LEFT_MS / 2);
    assert_eq!(status(), KeyStatus::Hit, "read back from flash");
    target.hold_up_ms(LEFT_MS / 2);
    assert_eq!(status(), KeyStatus::Miss, "expired in memory and on flash");
}
