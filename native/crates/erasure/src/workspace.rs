use crate::cuts::{Cut, Run};
use crate::kernel::{Factors, Piece, Sums, apply};
use crate::{DATA_SHARDS_MAX, SHARD_ALIGNMENT, Scheme};

/// The bytes of each shard that one step processes, few enough to keep copies in the L2 cache.
const PIECE_BYTES: usize = 16 << 10;
/// If a shard has fewer contiguous bytes than this, its runs are first copied into a buffer.
const DIRECT_BYTES_MIN: usize = 4 << 10;

static ZEROS: Line = Line([0; PIECE_BYTES]);

#[repr(align(64))]
struct Line([u8; PIECE_BYTES]);

/// The current position in an input or output shard of a pass.
#[derive(Clone, Copy)]
pub(crate) enum Shard {
    /// The shard lies in the block's runs.
    Cut(Cut),
    /// The shard lies in a contiguous buffer of its own.
    Flat(*mut u8),
}

/// Scratch memory for encoding and decoding. Each thread needs its own, and can reuse it across
/// calls.
#[derive(Default)]
pub struct Workspace {
    pub(crate) runs: Vec<Run>,
    pub(crate) inputs: Vec<Shard>,
    pub(crate) outputs: Vec<Shard>,
    room: Vec<Line>,
}

// SAFETY: the pointers in a workspace are used only during the call that stored them.
unsafe impl Send for Workspace {}

impl Workspace {
    /// Creates an empty workspace. It grows to 16 KiB per shard of the largest scheme used.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Resets the workspace for a block with these runs, and returns their total length.
    pub(crate) fn take_runs(&mut self, runs: impl IntoIterator<Item = Run>) -> u64 {
        self.inputs.clear();
        self.outputs.clear();
        self.runs.clear();
        self.runs
            .extend(runs.into_iter().filter(|run| run.bytes > 0));
        self.runs.iter().map(|run| run.bytes as u64).sum()
    }

    /// Returns a cursor at the start of each data shard of the current block.
    pub(crate) fn cuts(
        &self,
        scheme: Scheme,
        block_bytes: usize,
    ) -> [Cut; DATA_SHARDS_MAX as usize] {
        let shard_bytes = scheme.shard_bytes(block_bytes);
        let mut cuts = [Cut::default(); DATA_SHARDS_MAX as usize];
        let mut before = None;
        for (index, cut) in cuts.iter_mut().take(scheme.data()).enumerate() {
            let begin = index * shard_bytes;
            *cut = Cut::at(
                &self.runs,
                before,
                begin,
                scheme.used_bytes(block_bytes, index),
            );
            before = Some((*cut, begin));
        }
        cuts
    }

    /// Computes the output shards from the input shards, and updates the checksums.
    ///
    /// # Safety
    /// Inputs must be readable and outputs writable for `shard_bytes`. No output may overlap
    /// another shard.
    pub(crate) unsafe fn pass(
        &mut self,
        factors: &Factors,
        shard_bytes: usize,
        mut sums: Sums<'_>,
    ) {
        let shards = self.inputs.len() + self.outputs.len();
        if self.room.len() < shards {
            self.room.resize_with(shards, || Line([0; PIECE_BYTES]));
        }
        let mut inputs = [std::ptr::null::<u8>(); DATA_SHARDS_MAX as usize];
        let mut outputs = [std::ptr::null_mut::<u8>(); DATA_SHARDS_MAX as usize];
        let mut done = 0;
        while done < shard_bytes {
            let bytes = self.piece_bytes(shard_bytes - done);
            let (input_room, output_room) = self.room.split_at_mut(self.inputs.len());
            for ((shard, room), place) in self.inputs.iter_mut().zip(input_room).zip(&mut inputs) {
                // SAFETY: the caller guarantees that every input shard is readable.
                *place = unsafe { shard.readable(&self.runs, room, bytes) };
            }
            for ((shard, room), place) in self
                .outputs
                .iter()
                .zip(output_room.iter_mut())
                .zip(&mut outputs)
            {
                *place = shard
                    .in_place(&self.runs, bytes)
                    .unwrap_or(room.0.as_mut_ptr());
            }
            let piece = Piece {
                inputs: &inputs[..self.inputs.len()],
                outputs: &outputs[..self.outputs.len()],
                bytes,
            };
            // SAFETY: every pointer is valid for `bytes` bytes, and no output overlaps anything.
            unsafe { apply(factors, &piece, &mut sums) };
            for (shard, room) in self.outputs.iter_mut().zip(output_room) {
                // SAFETY: the caller guarantees that every output shard is writable.
                unsafe { shard.settle(&self.runs, room, bytes) };
            }
            done += bytes;
        }
    }

    /// Returns the size of the next step. It is the length that is contiguous in every shard. If
    /// that is below `DIRECT_BYTES_MIN`, the step has its full size and goes through buffers.
    fn piece_bytes(&self, left: usize) -> usize {
        let most = left.min(PIECE_BYTES);
        let shards = self.inputs.iter().chain(&self.outputs);
        let together = shards
            .map(|shard| shard.together(&self.runs))
            .fold(most, usize::min);
        let together = together - together % SHARD_ALIGNMENT;
        if together < DIRECT_BYTES_MIN {
            most
        } else {
            together
        }
    }
}

impl Shard {
    /// Returns the number of contiguous bytes ahead, or `PIECE_BYTES` in padding or a `Flat` shard.
    fn together(&self, runs: &[Run]) -> usize {
        match self {
            Self::Flat(_) => PIECE_BYTES,
            Self::Cut(cut) => match cut.next(runs) {
                (_, 0) => PIECE_BYTES,
                (_, bytes) => bytes,
            },
        }
    }

    /// Returns the address of the shard's next `bytes` bytes if they are contiguous.
    fn in_place(&self, runs: &[Run], bytes: usize) -> Option<*mut u8> {
        match self {
            Self::Flat(address) => Some(*address),
            Self::Cut(cut) => {
                let (address, together) = cut.next(runs);
                (together >= bytes).then_some(address)
            }
        }
    }

    /// Returns a pointer to the next `bytes` bytes, copied to `room` if scattered, and advances.
    ///
    /// # Safety
    /// The shard must have that many readable bytes left.
    unsafe fn readable(&mut self, runs: &[Run], room: &mut Line, bytes: usize) -> *const u8 {
        let place = self.in_place(runs, bytes);
        match (self, place) {
            (Self::Flat(address), _) => {
                let place = *address;
                *address = place.wrapping_add(bytes);
                place
            }
            (Self::Cut(cut), Some(place)) => {
                cut.skip(runs, bytes);
                place
            }
            (Self::Cut(cut), None) if cut.next(runs).1 == 0 => ZEROS.0.as_ptr(),
            (Self::Cut(cut), None) => {
                // SAFETY: the caller guarantees that the runs are readable, and `room` fits any
                // step.
                unsafe { cut.read(runs, room.0.as_mut_ptr(), bytes) };
                room.0.as_ptr()
            }
        }
    }

    /// Advances an output shard, after copying its bytes from `room` if they were computed there.
    ///
    /// # Safety
    /// The shard must have that many writable bytes left.
    unsafe fn settle(&mut self, runs: &[Run], room: &Line, bytes: usize) {
        let place = self.in_place(runs, bytes);
        match (self, place) {
            (Self::Flat(address), _) => *address = address.wrapping_add(bytes),
            (Self::Cut(cut), Some(_)) => cut.skip(runs, bytes),
            // SAFETY: the caller guarantees that the runs are writable.
            (Self::Cut(cut), None) => unsafe { cut.write(runs, room.0.as_ptr(), bytes) },
        }
    }
}
