use std::os::unix::net::UnixStream;

use holdfast_checksum::crc32c;
use holdfast_transport::Family;

use super::*;
use crate::memory::segments::Plane;

const HEAD: &[u8] = b"the frame's head";
/// Not a multiple of anything, and more than what goes out at a time.
const BLOCK: usize = PIECE_BYTES + 4_321;
const BLOCKS: usize = 3;
/// The kernel holds twice as much at most.
const SOCKET_BYTES: u32 = 64 << 10;

/// Blocks of `bytes` in two planes, the first of them in many runs.
fn blocks_of(bytes: &Arc<Vec<u8>>) -> Arc<Segments> {
    const RUN: usize = 1_000;
    let (address, nbytes) = (bytes.as_ptr() as usize, bytes.len());
    // SAFETY: the vector is kept by the owner and never resized.
    let region = unsafe { Region::new(address, nbytes, false, Box::new(Arc::clone(bytes)), None) };
    let region = Arc::new(region);
    let plane = |base: usize, runs: usize, run_bytes: usize| Plane {
        region: Arc::clone(&region),
        base: base as i64,
        block_stride: BLOCK as i64,
        runs,
        run_stride: 2 * RUN as i64,
        run_bytes,
    };
    // Of each pair of runs the first one is sent, and then all that lies behind the pairs.
    let planes = vec![plane(0, 7, RUN), plane(14 * RUN, 1, BLOCK - 14 * RUN)];
    let indices = (0..BLOCKS as i64).collect();
    Arc::new(Segments::new(planes, indices).expect("segments in bounds"))
}

/// What a block is on the wire, and its sum.
fn block(segments: &Segments, at: usize) -> (Vec<u8>, u32) {
    let mut bytes = Vec::new();
    let mut cursor = BlockCursor::default();
    while let Some((address, run)) = segments.next(at, &mut cursor, usize::MAX) {
        // SAFETY: the region's memory, which the test keeps.
        bytes.extend_from_slice(unsafe { std::slice::from_raw_parts(address, run) });
    }
    let sum = crc32c(&bytes);
    (bytes, sum)
}

struct Bed {
    memory: Arc<Vec<u8>>,
    sender: Sender,
    stream: Stream,
    node: Stream,
    /// What the node must receive.
    expected: Vec<u8>,
    received: Vec<u8>,
}

impl Bed {
    /// All blocks, the last one first, queued as the payload of request 1.
    fn new(with_sums: bool, zero_copy: bool) -> Self {
        let bytes = (0..BLOCK * BLOCKS).map(|at| (at.wrapping_mul(0x9E37_79B9) >> 13) as u8);
        let memory = Arc::new(bytes.collect::<Vec<u8>>());
        let segments = blocks_of(&memory);
        let order = [2, 0, 1];
        let blocks = order.map(|at| block(&segments, at));
        let mut expected = HEAD.to_vec();
        blocks
            .iter()
            .for_each(|(bytes, _)| expected.extend_from_slice(bytes));
        let sums = blocks.map(|(_, sum)| sum);
        expected.extend(sums.iter().flat_map(|sum| sum.to_le_bytes()));
        let mut sender = Sender::default();
        let known: &[u32] = if with_sums { &sums } else { &[] };
        let order = order.map(|at| at as u32).to_vec();
        sender.payload(
            1,
            HEAD.to_vec(),
            segments,
            order,
            known,
            zero_copy.then_some(1 << 20),
        );
        let (stream, node) = UnixStream::pair().expect("a pair of sockets");
        let socket = |socket: UnixStream| {
            let stream = Stream::from_descriptor(socket.into(), Family::Unix).expect("a socket");
            let (level, name, bytes) = (libc::SOL_SOCKET, libc::SO_SNDBUF, SOCKET_BYTES);
            let raw = std::os::fd::AsRawFd::as_raw_fd(&stream);
            // SAFETY: the value is a four-byte integer of this frame.
            let status =
                unsafe { libc::setsockopt(raw, level, name, (&raw const bytes).cast(), 4) };
            assert_eq!(status, 0);
            stream
        };
        Self {
            memory,
            sender,
            stream: socket(stream),
            node: socket(node),
            expected,
            received: Vec::new(),
        }
    }

    /// The node takes what is there, at most `most` bytes.
    fn take(&mut self, most: usize) {
        let mut room = vec![0; most];
        let taken = self.node.read(&mut room).expect("bytes were sent");
        self.received.extend_from_slice(&room[..taken]);
    }

    fn take_all(&mut self) {
        while self.received.len() < self.expected.len() {
            self.sender
                .flush(&self.stream, usize::MAX, Bulk::Move)
                .expect("sent");
            self.take(77_777);
        }
        assert!(self.received == self.expected, "other bytes than expected");
        assert!(self.sender.is_empty());
    }
}

#[test]
fn blocks_arrive_with_their_sums_behind_them() {
    for (with_sums, zero_copy) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut bed = Bed::new(with_sums, zero_copy);
        bed.take_all();
        assert_eq!(bed.sender.take_sent(), [1]);
    }
}

#[test]
fn a_stopped_payload_needs_the_callers_memory_no_more() {
    for left in [200_000, 500_000, BLOCK, 2 * BLOCK, BLOCKS * BLOCK - 50_000] {
        let mut bed = Bed::new(false, false);
        let taken_before = bed.expected.len() - left;
        while bed.received.len() < taken_before {
            bed.sender.flush(&bed.stream, 1, Bulk::Move).expect("sent");
            bed.take(taken_before - bed.received.len());
        }
        assert_eq!(bed.sender.stop(1, 0), Stopped::MidPayload);
        assert_eq!(bed.sender.stop(1, u64::MAX), Stopped::Copied);
        let memory = Arc::as_ptr(&bed.memory);
        // SAFETY: the vector is alive, and nobody reads it any more: that is what is tested.
        unsafe { std::ptr::write_bytes((*memory).as_ptr().cast_mut(), 0, BLOCK * BLOCKS) };
        bed.take_all();
    }
}

#[test]
fn a_payload_that_is_not_begun_is_taken_back() {
    let mut bed = Bed::new(false, true);
    assert_eq!(bed.sender.stop(2, 0), Stopped::Unknown);
    assert_eq!(bed.sender.stop(1, 0), Stopped::NotBegun);
    assert!(bed.sender.is_empty());
}

#[test]
fn a_zero_copy_payload_cannot_be_stopped_once_it_is_begun() {
    let mut bed = Bed::new(false, true);
    bed.sender
        .flush(&bed.stream, usize::MAX, Bulk::Move)
        .expect("sent");
    assert_eq!(bed.sender.stop(1, u64::MAX), Stopped::MidPayload);
}
