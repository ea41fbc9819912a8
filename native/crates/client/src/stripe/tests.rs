//! An operation that waits for a map, and what is made of it under the client's lock.

use std::time::Instant;

use holdfast_erasure::Scheme;
use holdfast_wire::{KeyStatus, TICKET_BYTES};

use crate::connection::CopyBlock;
use crate::ops::batches::Target;
use crate::ops::kind::OperationKind;
use crate::ops::operation::CopyBatch;
use crate::{Client, ClientConfig, Keys, Operation, Request, SpaceOwners};

/// A client without a map, and a call that asks it for one block.
fn waiting() -> (Client, Operation) {
    let client = Client::new(ClientConfig::new([4; 16], [2; 16], 1)).expect("a client");
    let owners = SpaceOwners {
        scheme: Some(Scheme::new(2, 1).expect("a scheme")),
        ..SpaceOwners::default()
    };
    client
        .bind_space(1, 1, 4096, owners, &[1; TICKET_BYTES])
        .expect("a space");
    let operation = client.start(Request {
        kind: OperationKind::Exists,
        space: 1,
        keys: Keys::Packed {
            bytes: &[0; 32],
            key_bytes: 32,
        },
        segments: None,
        holder: 0,
        first_position: 0,
        argument: 0,
        deadline_ms: 60_000,
        notify: false,
    });
    (client, operation.expect("started"))
}

#[test]
fn hedge_checks_continue_until_the_deadline() {
    let (client, operation) = waiting();
    let state = &mut *client.lock().expect("open");
    let mut running = state.operations.take(operation.token()).expect("it waits");
    for check in 0..1000 {
        running.hedge_at = None;
        running.schedule_hedge(&state.pool, &mut state.operations, Instant::now());
        assert!(running.hedge_at.is_some(), "none after {check}");
    }
    state.operations.insert(running);
}

#[test]
fn a_finished_operation_leaves_no_copies_queued() {
    let (client, operation) = waiting();
    let mut state = client.lock().expect("open");
    let mut running = state.operations.take(operation.token()).expect("it waits");
    let request = Box::new(running.request((Target::new(1, None), vec![0]).into()));
    state.operations.insert(running);
    let block = CopyBlock {
        at: 0,
        source: None,
        crc: 0,
        write_id: 0,
    };
    state
        .operations
        .queue_copy(CopyBatch::new(1, request, vec![block]));
    assert!(state.operations.has_jobs());
    let mut running = state.operations.take(operation.token()).expect("it waits");
    running.deferred.clear();
    running.decide(0, KeyStatus::Hit);
    state.put_back(running);
    assert!(!state.operations.has_jobs());
}
