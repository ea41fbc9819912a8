use once_cell::race::OnceBox;

use crate::cuts::Run;
use crate::encoder::{SCHEMES, number};
use crate::kernel::Sums;
use crate::plans::{Plans, ShardSet};
use crate::workspace::Shard;
use crate::{DATA_SHARDS_MAX, ErasureError, Scheme, ShardTail, StripeVersion, Workspace};

/// The location of an available shard's bytes.
#[derive(Debug, Clone, Copy)]
pub enum Place<'a> {
    /// A data shard that was read into its place in the block already.
    InBlock,
    /// A shard in a separate buffer, including its padding.
    At(&'a [u8]),
}

/// A shard that was read and passed its checksum.
#[derive(Debug, Clone, Copy)]
pub struct PresentShard<'a> {
    /// The tail, which identifies the shard.
    pub tail: ShardTail,
    /// The CRC-32C of the shard as it was read, including the padding but not the tail.
    pub sum: u32,
    /// The location of the shard's bytes.
    pub place: Place<'a>,
}

/// Rebuilds missing shards. There is one decoder per scheme, which all threads share.
pub struct Decoder {
    scheme: Scheme,
    plans: Plans,
}

impl Decoder {
    /// The process's decoder for a scheme.
    #[must_use]
    pub fn of(scheme: Scheme) -> &'static Self {
        static DECODERS: [OnceBox<Decoder>; SCHEMES] = [const { OnceBox::new() }; SCHEMES];
        DECODERS[number(scheme)].get_or_init(|| {
            Box::new(Self {
                scheme,
                plans: Plans::of(scheme),
            })
        })
    }

    /// Rebuilds a block's missing data shards in place, and returns the checksums of all its data
    /// shards. To verify the block without reading it again, this function combines those checksums
    /// and compares the result with the checksum that the writer recorded.
    ///
    /// # Errors
    /// [`ErasureError`] if there are too few shards, their versions or sizes differ, or the result
    /// fails the block's checksum. In the last case, the block's memory has been modified.
    ///
    /// # Safety
    /// The runs must be readable and writable, must not be accessed concurrently, and must overlap
    /// neither each other nor a shard.
    pub unsafe fn rebuild_block(
        &self,
        workspace: &mut Workspace,
        version: &StripeVersion,
        block: impl IntoIterator<Item = Run>,
        present: &[PresentShard<'_>],
    ) -> Result<Vec<u32>, ErasureError> {
        self.check(version, present)?;
        let found = workspace.take_runs(block);
        if found != u64::from(version.block_bytes) {
            return Err(ErasureError::BlockBytes {
                found,
                expected: version.block_bytes.to_string(),
            });
        }
        let data = self.scheme.data();
        let block_bytes = version.block_bytes as usize;
        let mut made = ShardSet::EMPTY;
        let mut data_checksums = vec![0; data];
        for (index, sum) in data_checksums.iter_mut().enumerate() {
            match present.iter().find(|shard| shard.is_in_block(index)) {
                Some(shard) => *sum = shard.sum,
                None => made.insert(index),
            }
        }
        if made != ShardSet::EMPTY {
            let cuts = workspace.cuts(self.scheme, block_bytes);
            let from = self.choose(present)?;
            for index in from.each() {
                workspace
                    .inputs
                    .push(input(present, index, |at| Shard::Cut(cuts[at])));
            }
            let outputs = made.each().map(|index| Shard::Cut(cuts[index]));
            workspace.outputs.extend(outputs);
            let mut sums = [0; DATA_SHARDS_MAX as usize];
            let sums = &mut sums[..made.len()];
            // SAFETY: the caller guarantees that the runs are valid, and `check` verified the shard
            // sizes.
            unsafe { self.pass(workspace, from, made, version.shard_bytes(), sums) };
            for (index, sum) in made.each().zip(sums) {
                data_checksums[index] = *sum;
            }
        }
        let sum = self.scheme.block_checksum(block_bytes, &data_checksums);
        if sum != version.block_checksum {
            return Err(ErasureError::WrongBlock {
                found: sum,
                expected: version.block_checksum,
            });
        }
        Ok(data_checksums)
    }

    /// Rebuilds one padded data or parity shard from any k others in separate buffers. Returns its
    /// checksum, to which [`ShardTail::chunk_checksum`] adds the tail.
    ///
    /// # Errors
    /// [`ErasureError`] if there are too few shards, or their versions or sizes differ.
    pub fn rebuild_shard(
        &self,
        workspace: &mut Workspace,
        wanted: &ShardTail,
        present: &[PresentShard<'_>],
        shard: &mut [u8],
    ) -> Result<u32, ErasureError> {
        self.check(&wanted.version, present)?;
        let index = wanted.index;
        if usize::from(index) >= self.scheme.shards() {
            return Err(ErasureError::NoSuchShard {
                index,
                scheme: self.scheme,
            });
        }
        let expected = wanted.version.shard_bytes();
        if shard.len() != expected {
            return Err(ErasureError::ShardBytes {
                index,
                found: shard.len(),
                expected,
            });
        }
        let flat: Vec<PresentShard<'_>> = present
            .iter()
            .filter(|shard| matches!(shard.place, Place::At(_)))
            .copied()
            .collect();
        let from = self.choose(&flat)?;
        let mut made = ShardSet::EMPTY;
        made.insert(usize::from(index));
        workspace.take_runs([]);
        for index in from.each() {
            workspace.inputs.push(input(&flat, index, |_| {
                unreachable!("shards in a block were left out")
            }));
        }
        workspace.outputs.push(Shard::Flat(shard.as_mut_ptr()));
        let mut sum = [0];
        // SAFETY: all shards are borrowed slices whose sizes were checked above.
        unsafe { self.pass(workspace, from, made, expected, &mut sum) };
        Ok(sum[0])
    }

    /// # Safety
    /// The requirements of [`Workspace::pass`] apply.
    unsafe fn pass(
        &self,
        workspace: &mut Workspace,
        from: ShardSet,
        made: ShardSet,
        shard_bytes: usize,
        sums: &mut [u32],
    ) {
        let factors = self.plans.plan(from, made);
        let sums = Sums {
            inputs: None,
            outputs: Some(sums),
        };
        // SAFETY: this function has the same requirements as `Workspace::pass`.
        unsafe { workspace.pass(&factors, shard_bytes, sums) };
    }

    fn check(
        &self,
        version: &StripeVersion,
        present: &[PresentShard<'_>],
    ) -> Result<(), ErasureError> {
        let scheme = self.scheme;
        if version.scheme != scheme {
            return Err(ErasureError::UnlikeScheme {
                found: version.scheme,
                expected: scheme,
            });
        }
        let shard_bytes = version.shard_bytes();
        let mut seen = ShardSet::EMPTY;
        for shard in present {
            let index = shard.tail.index;
            if usize::from(index) >= scheme.shards() {
                return Err(ErasureError::NoSuchShard { index, scheme });
            }
            if shard.tail.version != *version {
                return Err(ErasureError::UnlikeVersion { index });
            }
            if seen.contains(index.into()) {
                return Err(ErasureError::Twice { index });
            }
            seen.insert(index.into());
            match shard.place {
                Place::InBlock if usize::from(index) >= scheme.data() => {
                    return Err(ErasureError::ParityInBlock { index, scheme });
                }
                Place::At(bytes) if bytes.len() != shard_bytes => {
                    return Err(ErasureError::ShardBytes {
                        index,
                        found: bytes.len(),
                        expected: shard_bytes,
                    });
                }
                Place::InBlock | Place::At(_) => {}
            }
        }
        Ok(())
    }

    /// Chooses k of the available shards, preferring those that are already in the block.
    fn choose(&self, present: &[PresentShard<'_>]) -> Result<ShardSet, ErasureError> {
        let needed = self.scheme.data();
        let mut chosen = ShardSet::EMPTY;
        let in_block = present.iter().filter(|shard| shard.place_is_block());
        let others = present.iter().filter(|shard| !shard.place_is_block());
        for shard in in_block.chain(others).take(needed) {
            chosen.insert(shard.tail.index.into());
        }
        if chosen.len() < needed {
            return Err(ErasureError::TooFewShards {
                found: chosen.len(),
                scheme: self.scheme,
            });
        }
        Ok(chosen)
    }
}

impl PresentShard<'_> {
    fn place_is_block(&self) -> bool {
        matches!(self.place, Place::InBlock)
    }

    fn is_in_block(&self, index: usize) -> bool {
        self.place_is_block() && usize::from(self.tail.index) == index
    }
}

/// Returns shard `index` as an input of a pass. `cut` locates a shard that lies in the block.
fn input(present: &[PresentShard<'_>], index: usize, cut: impl Fn(usize) -> Shard) -> Shard {
    let shard = present
        .iter()
        .find(|shard| usize::from(shard.tail.index) == index)
        .expect("chosen among those present");
    match shard.place {
        Place::InBlock => cut(index),
        // The cast is harmless, because a pass never writes to its inputs.
        Place::At(bytes) => Shard::Flat(bytes.as_ptr().cast_mut()),
    }
}
