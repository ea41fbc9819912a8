//! Tenants share a saturated disk by weight when they write durable blocks.

use holdfast_checksum::crc32c;
use holdfast_flash::FlashConfig;
use holdfast_wire::{BlockId, TicketKind, TransportKind, Verdict};

use crate::durable::{fail, image, over_with};
use crate::support::frames::Caller;
use crate::support::rig::{BLOCK_BYTES, Rig, SPACE, sign};
use crate::support::{bytes_of, eventually, id_of};

/// The blocks that each tenant puts.
const BLOCKS: u64 = 96;

fn ids() -> Vec<BlockId> {
    (0..BLOCKS).map(id_of).collect()
}

/// Connects to a durable space of the tenant.
fn open(rig: &Rig, tenant: u32) -> Caller {
    let mut caller = rig.connect(TransportKind::Tcp);
    caller.handshake(TransportKind::Tcp, &rig.tenant_ticket(tenant));
    (caller.space, caller.deadline_ms) = (SPACE + tenant, 600_000);
    let mut ticket = rig.ticket(TicketKind::Space);
    (ticket.tenant, ticket.space, ticket.block_bytes) = (tenant, caller.space, BLOCK_BYTES);
    ticket.durable = true;
    caller.bind(&sign(&ticket));
    caller
}

/// Sends a put, and does not wait for the response.
fn begin_put(rig: &Rig, tenant: u32) -> Caller {
    let mut caller = open(rig, tenant);
    caller.prepare(1, &ids());
    let (request, verdicts) = caller.ask_put(1, ids().into_iter());
    assert_eq!(verdicts, [Verdict::Want; BLOCKS as usize]);
    let bytes = bytes_of(1, BLOCK_BYTES as usize);
    let payload = (&bytes[..], crc32c(&bytes));
    caller.send_payload(request, (0..BLOCKS).map(|_| payload));
    caller
}

#[test]
fn a_tenant_with_a_high_weight_passes_the_durable_writes_that_another_has_queued() {
    let image = image();
    let config = FlashConfig {
        writes_in_flight_max: 1,
        unresponsive_after_ms: 600_000,
        ..FlashConfig::default()
    };
    let rig = over_with(&image, 50, config);
    let flash = || rig.stats().flash.expect("flash").flash;
    rig.node.set_tenant_qos(2, 1000, 0, 0);
    image.with_faults(|faults| faults.stalled = true);
    let _writers = [1, 2].map(|tenant| {
        let caller = begin_put(&rig, tenant);
        let bytes = u64::from(tenant) * BLOCKS * u64::from(BLOCK_BYTES);
        eventually("a queued put", || flash().queued_bytes == bytes);
        caller
    });
    // The disk stops for good before it has taken both puts: a write has at most 15 blocks, and a
    // sync follows it.
    image.with_faults(|faults| (faults.stalled, faults.operations_left) = (false, Some(28)));
    eventually("140 synced blocks", || flash().counters.synced >= 140);
    let stored = [1, 2].map(|tenant| {
        let found = open(&rig, tenant).exists(&ids());
        found.into_iter().filter(|found| *found).count() as u64
    });
    assert!(stored[0] < BLOCKS && stored[1] == BLOCKS, "{stored:?}");
    fail(&image, rig, 1);
}
