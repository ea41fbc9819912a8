//! Durable spaces: what is answered as stored is on stable storage.

use std::time::{Duration, Instant};

use holdfast_engine::{Engine, EngineConfig};
use holdfast_flash::{FlashConfig, FlashStore};
use holdfast_testing::CrashImage;
use holdfast_tiers::TieredStore;
use holdfast_wire::{
    AnswerStatus, BlockId, KeyStatus, Kind, PutDone, TicketKind, TransportKind, Verdict,
};

use crate::block;
use crate::support::frames::Caller;
use crate::support::ops::{keys_body, put_body};
use crate::support::rig::{BLOCK_BYTES, CLUSTER, NODE, Rig, SPACE, TENANT, sign};
use crate::support::{eventually, id_of};

const TCP: TransportKind = TransportKind::Tcp;
const FLASH_BYTES: u64 = 64 << 20;
const NOW_MS: u64 = 1_700_000_000_000;

pub fn over(image: &CrashImage, durable_percent: u8) -> Rig {
    over_with(image, durable_percent, patient())
}

/// Settings under which an overloaded machine is not taken for an unresponsive disk.
fn patient() -> FlashConfig {
    FlashConfig {
        unresponsive_after_ms: 120_000,
        ..FlashConfig::default()
    }
}

/// A node over flash with some settings of the test's own.
pub fn over_with(image: &CrashImage, durable_percent: u8, config: FlashConfig) -> Rig {
    Rig::over(store_with(image, durable_percent, config), |_| {})
}

/// Memory of 16 MiB over this disk.
pub fn store(image: &CrashImage, durable_percent: u8) -> TieredStore {
    store_with(image, durable_percent, patient())
}

fn store_with(image: &CrashImage, durable_percent: u8, config: FlashConfig) -> TieredStore {
    let flash = FlashConfig {
        cluster: CLUSTER,
        node: NODE,
        segment_bytes: 4 << 20,
        batch_bytes_max: 1 << 20,
        durable_percent,
        ..config
    };
    let now_ms = NOW_MS + holdfast_node::Clock::system().monotonic_ms();
    let (flash, _) = FlashStore::open(flash, Box::new(image.disk()), now_ms).expect("a store");
    let memory = Engine::new(EngineConfig {
        arena_bytes: 16 << 20,
        extent_bytes: 4 << 20,
        prefault: false,
        huge_pages: false,
        page_slots: true,
        ..EngineConfig::default()
    });
    let store = TieredStore::over_flash(memory.expect("memory"), flash, NOW_MS);
    store.expect("a thread")
}

pub fn image() -> CrashImage {
    CrashImage::new(FLASH_BYTES, 1)
}

/// A connection to the space as a durable one.
pub fn open(rig: &Rig, transport: TransportKind) -> Caller {
    let mut caller = rig.connect(transport);
    caller.handshake(transport, &rig.tenant_ticket(TENANT));
    let mut ticket = rig.ticket(TicketKind::Space);
    (ticket.tenant, ticket.space, ticket.block_bytes) = (TENANT, SPACE, BLOCK_BYTES);
    ticket.durable = true;
    caller.bind(&sign(&ticket));
    caller
}

/// The power of a node fails.
pub fn fail(image: &CrashImage, rig: Rig, seed: u64) {
    image.crash(seed);
    // Its store waits for a disk that does not answer any more.
    std::thread::spawn(move || drop(rig));
}

fn ids(numbers: std::ops::Range<u64>) -> Vec<BlockId> {
    numbers.map(id_of).collect()
}

#[test]
fn a_stored_block_outlives_a_power_failure() {
    let image = image();
    let rig = over(&image, 50);
    let blocks: Vec<_> = (0..40).map(block).collect();
    let mut caller = open(&rig, TCP);
    assert_eq!(caller.put_stamped(1, &blocks), [KeyStatus::Stored; 40]);
    caller.prepare(2, &ids(0..40));
    let confirmed = caller.statuses(Kind::Confirm, Kind::ConfirmAnswer, 2, &ids(0..40));
    assert_eq!(confirmed, [KeyStatus::Present; 40]);
    assert_eq!(caller.delete_stamped(3, &ids(30..40)), [KeyStatus::Hit; 10]);
    fail(&image, rig, 7);
    let rig = over(&image, 50);
    let mut caller = open(&rig, TCP);
    let found = caller.get(&ids(0..40));
    for (block, (status, bytes)) in blocks.iter().zip(&found).take(30) {
        assert_eq!(*status, KeyStatus::Hit);
        assert!(*bytes == block.bytes);
    }
    assert!(
        found[30..]
            .iter()
            .all(|(status, _)| *status == KeyStatus::Miss)
    );
}

#[test]
fn nothing_is_stored_or_visible_before_the_disk_has_synced() {
    let image = image();
    let rig = over(&image, 50);
    let mut caller = open(&rig, TCP);
    let wanted = block(1);
    caller.prepare(1, &[wanted.id]);
    image.with_faults(|faults| faults.stalled = true);
    let header = caller.header(Kind::Put);
    let number = header.request;
    caller.send_frame(&header, &put_body(1, std::iter::once(wanted.id)));
    let grant = caller.answer(Kind::PutGrant, number);
    assert_eq!(grant.body, [Verdict::Want as u8]);
    let checksum = holdfast_checksum::crc32c(&wanted.bytes);
    caller.send_payload(number, std::iter::once((wanted.bytes.as_slice(), checksum)));
    // Requests behind it are served meanwhile.
    assert_eq!(caller.exists(&[wanted.id]), [false]);
    rig.hold_up_ms(caller.deadline_ms.into());
    let done = caller.answer(Kind::PutDone, number);
    let statuses = PutDone::decode(&done.body, 1).expect("a status");
    assert_eq!(statuses, [KeyStatus::Unknown]);
    // Its memory is in use for as long as the disk may read it.
    assert_eq!(rig.stats().granted_bytes, u64::from(BLOCK_BYTES));
    image.with_faults(|faults| faults.stalled = false);
    eventually("the block is synced after all", || {
        caller.exists(&[wanted.id])[0]
    });
    eventually("nothing held", || rig.is_at_rest());
}

#[test]
fn a_delete_that_the_disk_may_forget_is_not_acknowledged() {
    let image = image();
    let rig = over(&image, 50);
    let mut caller = open(&rig, TCP);
    assert_eq!(caller.put_stamped(1, &[block(1)]), [KeyStatus::Stored]);
    image.with_faults(|faults| faults.syncs_failing = u32::MAX);
    assert_eq!(caller.delete_stamped(2, &ids(1..2)), [KeyStatus::Busy]);
    assert_eq!(caller.exists(&ids(1..2)), [false]);
}

#[test]
fn a_request_that_waits_for_a_disk_is_answered_in_time_by_an_idle_node() {
    let image = image();
    let rig = over(&image, 50);
    let mut caller = open(&rig, TCP);
    assert_eq!(caller.put_stamped(1, &[block(1)]), [KeyStatus::Stored]);
    image.with_faults(|faults| faults.stalled = true);
    let mut counter = 1;
    // A busy machine may be late many times; a node that misses its wake-up is late every time.
    eventually("an answer in time", || {
        counter += 1;
        caller.prepare(counter, &ids(1..2));
        // Not to wait for anything: a node that was idle for a while looks around once a second.
        std::thread::sleep(Duration::from_millis(120));
        let begun = Instant::now();
        let mut header = caller.header(Kind::Delete);
        header.deadline_ms = 300;
        caller.send_frame(&header, &keys_body(SPACE, counter, &ids(1..2)));
        caller.answer(Kind::DeleteAnswer, header.request);
        begun.elapsed() < Duration::from_millis(300 + 400)
    });
    image.with_faults(|faults| faults.stalled = false);
}

#[test]
fn a_node_that_was_held_up_answers_late_and_cuts_nobody() {
    let image = image();
    let rig = over(&image, 50);
    let mut caller = open(&rig, TCP);
    assert_eq!(caller.put_stamped(1, &[block(1)]), [KeyStatus::Stored]);
    caller.prepare(2, &ids(1..2));
    image.with_faults(|faults| faults.stalled = true);
    let delete = caller.send(Kind::Delete, &keys_body(SPACE, 2, &ids(1..2)));
    // Answered before the delete, which waits for the disk.
    let ping = caller.send(Kind::Ping, &[]);
    caller.answer(Kind::PingAnswer, ping);
    rig.hold_up_ms(u64::from(caller.deadline_ms) + 5_000);
    caller.answer(Kind::DeleteAnswer, delete);
    assert_eq!(rig.counter("readers_cut"), 0);
    image.with_faults(|faults| faults.stalled = false);
}

#[test]
fn nodes_without_room_on_flash_refuse_with_the_figures() {
    let refusal = |rig: &Rig, number| {
        let mut caller = open(rig, TCP);
        let request = caller.send(Kind::Put, &put_body(1, std::iter::once(id_of(number))));
        let answer = caller.answer(Kind::PutGrant, request);
        match answer.header.status {
            AnswerStatus::Ok => (AnswerStatus::Ok, String::new()),
            status => (status, answer.text()),
        }
    };
    let (status, text) = refusal(&Rig::new(), 1);
    assert_eq!(status, AnswerStatus::Busy);
    assert!(text.contains("has no flash"), "{text}");
    let rig = over(&image(), 20);
    let mut caller = open(&rig, TCP);
    let mut stored = 0;
    let full = loop {
        let (status, text) = refusal(&rig, 1_000_000 + stored);
        if status != AnswerStatus::Ok {
            assert_eq!(status, AnswerStatus::Full);
            break text;
        }
        let put = caller.put_stamped(1, &[block(stored)]);
        assert!(
            matches!(put[0], KeyStatus::Stored | KeyStatus::Full),
            "{put:?}"
        );
        stored += 1;
        assert!(stored < FLASH_BYTES / u64::from(BLOCK_BYTES), "never full");
    };
    assert!(full.contains("durable blocks hold"), "{full}");
    // Nothing gives way to newer blocks.
    assert!(
        caller
            .exists(&ids(0..stored - 1))
            .iter()
            .all(|found| *found)
    );
}

#[test]
fn a_put_larger_than_the_write_queue_is_stored_whole() {
    let narrow = FlashConfig {
        write_queue_bytes_max: 1 << 20,
        ..patient()
    };
    let rig = over_with(&image(), 50, narrow);
    let blocks: Vec<_> = (0..40).map(block).collect();
    assert_eq!(
        open(&rig, TCP).put_stamped(1, &blocks),
        [KeyStatus::Stored; 40]
    );
}

#[test]
fn puts_over_shared_memory_wait_for_the_disk_too() {
    let image = image();
    let rig = over(&image, 50);
    let mut caller = open(&rig, TransportKind::SharedMemory);
    assert_eq!(caller.put_stamped(1, &[block(1)]), [KeyStatus::Stored]);
    fail(&image, rig, 3);
    let rig = over(&image, 50);
    assert_eq!(open(&rig, TCP).exists(&ids(1..2)), [true]);
}
