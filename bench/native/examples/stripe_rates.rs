//! Single-threaded erasure coding benchmark: `cargo run --release --example stripe_rates --
//! [ROUNDS]`.
//!
//! Each round runs every measurement once, so ratios within a round hold even if the machine's
//! speed drifts. `cached` repeats one block and shows the cost of the arithmetic; `memory` exceeds
//! the caches. It prints the kernel, then each measurement's name and GB/s of block bytes per
//! round.

use std::env;
use std::error::Error;
use std::hint::black_box;
use std::time::{Duration, Instant};

use holdfast_erasure::{
    Decoder, Encoder, Place, PresentShard, Run, Scheme, StripeChecksums, StripeVersion, Workspace,
    kernel_name, measure,
};
use reed_solomon_simd::ReedSolomonEncoder;

const SHARD_BYTES: usize = 256 << 10;
/// A run length that is typical of a paged KV cache: the bytes of one model layer in a small page.
const SHORT_RUN_BYTES: usize = 4 << 10;
/// The number of blocks in the `memory` measurements, which together exceed the CPU caches.
const MEMORY_BLOCKS: usize = 96;
/// The minimum duration of one sample.
const SAMPLE: Duration = Duration::from_millis(50);
/// The minimum duration of the samples that compare this crate with `reed-solomon-simd`.
const COMPARED_SAMPLE: Duration = Duration::from_secs(1);
const COMPARED: [&str; 2] = ["cached_encode_4+2", "cached_reed_solomon_simd_4+2"];

/// Processes the block with the given index.
type Step = Box<dyn FnMut(usize)>;

/// One measurement, which applies `step` to each block in turn.
struct Measure {
    name: String,
    blocks: usize,
    block_bytes: usize,
    step: Step,
}

/// The test data: blocks, and buffers for their parity.
struct Bed {
    scheme: Scheme,
    blocks: Vec<Vec<u8>>,
    parity: Vec<Vec<Vec<u8>>>,
    workspace: Workspace,
}

fn main() -> Result<(), Box<dyn Error>> {
    let rounds: usize = env::args().nth(1).map_or(Ok(11), |text| text.parse())?;
    let mut measures = Vec::new();
    for (data, parity) in [(4, 2), (8, 3)] {
        let scheme = Scheme::new(data, parity)?;
        for (set, blocks) in [("cached", 1), ("memory", MEMORY_BLOCKS)] {
            let mut add = |name: &str, step| {
                measures.push(Measure {
                    name: format!("{set}_{name}_{scheme}"),
                    blocks,
                    block_bytes: scheme.data() * SHARD_BYTES,
                    step,
                });
            };
            add("encode", encode_without_checksums(Bed::new(scheme, blocks)));
            add("reed_solomon_simd", their_encode(Bed::new(scheme, blocks))?);
            add("floor", floor(Bed::new(scheme, blocks)));
            add("summed", encode(Bed::new(scheme, blocks), usize::MAX));
            add(
                "summed_short_runs",
                encode(Bed::new(scheme, blocks), SHORT_RUN_BYTES),
            );
            add("rebuild_1", rebuild(Bed::new(scheme, blocks), 1));
            add("rebuild_2", rebuild(Bed::new(scheme, blocks), 2));
        }
    }
    let mut rates = vec![Vec::with_capacity(rounds); measures.len()];
    for round in 0..=rounds {
        for (measure, rates) in measures.iter_mut().zip(&mut rates) {
            let rate = measure.sample();
            // The first round warms up.
            if round > 0 {
                rates.push(format!("{rate:.3}"));
            }
        }
    }
    println!("kernel {}", kernel_name());
    for (measure, rates) in measures.iter().zip(rates) {
        println!("{} {}", measure.name, rates.join(" "));
    }
    Ok(())
}

impl Measure {
    /// Runs one sample, and returns the rate in GB of block bytes per second.
    fn sample(&mut self) -> f64 {
        let time = match COMPARED.contains(&self.name.as_str()) {
            true => COMPARED_SAMPLE,
            false => SAMPLE,
        };
        let begin = Instant::now();
        let mut done = 0;
        while begin.elapsed() < time {
            (0..self.blocks).for_each(&mut self.step);
            done += self.blocks;
        }
        (done * self.block_bytes) as f64 / begin.elapsed().as_secs_f64() / 1e9
    }
}

impl Bed {
    fn new(scheme: Scheme, blocks: usize) -> Self {
        // Incompressible bytes (xorshift).
        let mut state = 0x9E37_79B9_7F4A_7C15_u64;
        let mut next = || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state.to_le_bytes()
        };
        let words = scheme.data() * SHARD_BYTES / 8;
        Self {
            scheme,
            blocks: (0..blocks)
                .map(|_| (0..words).flat_map(|_| next()).collect())
                .collect(),
            parity: vec![vec![vec![0; SHARD_BYTES]; scheme.parity()]; blocks],
            workspace: Workspace::new(),
        }
    }

    fn encode(&mut self, block: usize, run_bytes: usize) -> StripeChecksums {
        let mut parity = places(&mut self.parity[block]);
        let runs = runs(&mut self.blocks[block], run_bytes);
        let encoder = Encoder::of(self.scheme);
        // SAFETY: `self` owns the block and the parity, which do not overlap.
        let sums = unsafe { encoder.encode_block(&mut self.workspace, runs, &mut parity) };
        sums.expect("sizes that fit")
    }
}

fn places(shards: &mut [Vec<u8>]) -> Vec<&mut [u8]> {
    shards.iter_mut().map(Vec::as_mut_slice).collect()
}

fn runs(block: &mut [u8], run_bytes: usize) -> impl Iterator<Item = Run> {
    block.chunks_mut(run_bytes).map(|run| Run {
        address: run.as_mut_ptr(),
        bytes: run.len(),
    })
}

fn encode(mut bed: Bed, run_bytes: usize) -> Step {
    Box::new(move |block| {
        black_box(bed.encode(block, run_bytes));
    })
}

fn encode_without_checksums(mut bed: Bed) -> Step {
    Box::new(move |block| {
        let mut parity = places(&mut bed.parity[block]);
        let runs = runs(&mut bed.blocks[block], usize::MAX);
        let encoder = Encoder::of(bed.scheme);
        // SAFETY: `bed` owns the block and the parity, which do not overlap.
        let made = unsafe {
            measure::encode_without_checksums(encoder, &mut bed.workspace, runs, &mut parity)
        };
        made.expect("sizes that fit");
    })
}

/// Encodes with `reed-solomon-simd`, which reuses one parity buffer and so touches less memory.
fn their_encode(bed: Bed) -> Result<Step, Box<dyn Error>> {
    let (data, parity) = (bed.scheme.data(), bed.scheme.parity());
    let mut encoder = ReedSolomonEncoder::new(data, parity, SHARD_BYTES)?;
    Ok(Box::new(move |block| {
        for shard in bed.blocks[block].chunks(SHARD_BYTES) {
            encoder
                .add_original_shard(shard)
                .expect("a shard that fits");
        }
        let made = encoder.encode().expect("all shards were given");
        black_box(made.recovery(0));
    }))
}

/// The lower bound for any encoder: it only reads the data shards and writes the parity shards.
fn floor(mut bed: Bed) -> Step {
    Box::new(move |block| {
        let words = bed.blocks[block].as_chunks::<8>().0.iter();
        let read = words.fold(0, |sum, word| sum ^ u64::from_ne_bytes(*word));
        for shard in &mut bed.parity[block] {
            shard.fill(read as u8);
        }
        black_box(&bed.parity[block]);
    })
}

/// Rebuilds the first `lost` data shards from parity, with the other data shards in place.
fn rebuild(mut bed: Bed, lost: usize) -> Step {
    let scheme = bed.scheme;
    let sums: Vec<StripeChecksums> = (0..bed.blocks.len())
        .map(|block| bed.encode(block, usize::MAX))
        .collect();
    Box::new(move |block| {
        let sums = &sums[block];
        let version = StripeVersion {
            scheme,
            block_bytes: bed.blocks[block].len() as u32,
            block_checksum: sums.block,
        };
        let present: Vec<PresentShard<'_>> = (lost..scheme.data() + lost)
            .map(|index| PresentShard {
                tail: version.tail(index),
                sum: sums.shards[index],
                place: match index.checked_sub(scheme.data()) {
                    None => Place::InBlock,
                    Some(number) => Place::At(&bed.parity[block][number]),
                },
            })
            .collect();
        let runs = runs(&mut bed.blocks[block], usize::MAX);
        let decoder = Decoder::of(scheme);
        // SAFETY: `bed` owns the block and the parity, which do not overlap.
        let rebuilt =
            unsafe { decoder.rebuild_block(&mut bed.workspace, &version, runs, &present) };
        black_box(rebuilt.expect("as it was written"));
    })
}
