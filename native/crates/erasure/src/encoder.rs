use holdfast_wire::limits::BLOCK_BYTES_MAX;
use once_cell::race::OnceBox;

use crate::cuts::Run;
use crate::kernel::{Factors, Sums};
use crate::matrix::Matrix;
use crate::workspace::Shard;
use crate::{DATA_SHARDS_MAX, ErasureError, PARITY_SHARDS_MAX, Scheme, StripeChecksums, Workspace};

/// Computes parity shards. There is one encoder per scheme, which all threads share.
pub struct Encoder {
    scheme: Scheme,
    factors: Factors,
}

impl Encoder {
    /// The process's encoder for a scheme.
    #[must_use]
    pub fn of(scheme: Scheme) -> &'static Self {
        static ENCODERS: [OnceBox<Encoder>; SCHEMES] = [const { OnceBox::new() }; SCHEMES];
        ENCODERS[number(scheme)].get_or_init(|| {
            let parity: Vec<usize> = (scheme.data()..scheme.shards()).collect();
            Box::new(Self {
                scheme,
                factors: Factors::of(&Matrix::of_scheme(scheme).rows(&parity)),
            })
        })
    }

    /// Computes a block's parity shards, and the checksums of the block and its shards, in one
    /// pass.
    ///
    /// # Errors
    /// [`ErasureError`] if the block or the parity buffers have an invalid size.
    ///
    /// # Safety
    /// The runs must be readable and must not overlap `parity`. If they are written concurrently,
    /// parity and checksums will not match the stored data, which readers detect.
    pub unsafe fn encode_block(
        &self,
        workspace: &mut Workspace,
        block: impl IntoIterator<Item = Run>,
        parity: &mut [&mut [u8]],
    ) -> Result<StripeChecksums, ErasureError> {
        let (block_bytes, shard_bytes) = self.prepare(workspace, block, parity)?;
        let mut shards = vec![0; self.scheme.shards()];
        let (data_checksums, parity_sums) = shards.split_at_mut(self.scheme.data());
        let sums = Sums {
            inputs: Some(data_checksums),
            outputs: Some(parity_sums),
        };
        // SAFETY: the caller guarantees that the runs are valid; `prepare` checked the parity
        // sizes.
        unsafe { self.make(workspace, shard_bytes, sums) };
        let block = self
            .scheme
            .block_checksum(block_bytes, &shards[..self.scheme.data()]);
        Ok(StripeChecksums { block, shards })
    }

    /// Sets up the workspace to encode a block. Returns the block size and the shard size.
    pub(crate) fn prepare(
        &self,
        workspace: &mut Workspace,
        block: impl IntoIterator<Item = Run>,
        parity: &mut [&mut [u8]],
    ) -> Result<(usize, usize), ErasureError> {
        let found = workspace.take_runs(block);
        if found == 0 || found > u64::from(BLOCK_BYTES_MAX) {
            return Err(ErasureError::BlockBytes {
                found,
                expected: format!("1 to {BLOCK_BYTES_MAX}"),
            });
        }
        let block_bytes = found as usize;
        let shard_bytes = self.scheme.shard_bytes(block_bytes);
        self.check_parity(parity, shard_bytes)?;
        let cuts = workspace.cuts(self.scheme, block_bytes);
        let inputs = cuts.iter().take(self.scheme.data()).copied();
        workspace.inputs.extend(inputs.map(Shard::Cut));
        let outputs = parity
            .iter_mut()
            .map(|shard| Shard::Flat(shard.as_mut_ptr()));
        workspace.outputs.extend(outputs);
        Ok((block_bytes, shard_bytes))
    }

    /// Computes the parity of the block that [`Self::prepare`] has set up.
    ///
    /// # Safety
    /// The requirements of [`Self::encode_block`] apply, and the parity buffers must still be
    /// valid.
    pub(crate) unsafe fn make(
        &self,
        workspace: &mut Workspace,
        shard_bytes: usize,
        sums: Sums<'_>,
    ) {
        // SAFETY: the caller guarantees that the prepared runs and parity buffers are valid.
        unsafe { workspace.pass(&self.factors, shard_bytes, sums) };
    }

    fn check_parity(&self, parity: &[&mut [u8]], shard_bytes: usize) -> Result<(), ErasureError> {
        if parity.len() != self.scheme.parity() {
            return Err(ErasureError::ParityShards {
                found: parity.len(),
                scheme: self.scheme,
            });
        }
        for (number, shard) in parity.iter().enumerate() {
            if shard.len() != shard_bytes {
                return Err(ErasureError::ShardBytes {
                    index: (self.scheme.data() + number) as u8,
                    found: shard.len(),
                    expected: shard_bytes,
                });
            }
        }
        Ok(())
    }
}

pub(crate) const SCHEMES: usize = DATA_SHARDS_MAX as usize * PARITY_SHARDS_MAX as usize;

/// Returns a scheme's index, which is below [`SCHEMES`].
pub(crate) fn number(scheme: Scheme) -> usize {
    (scheme.data() - 1) * usize::from(PARITY_SHARDS_MAX) + scheme.parity() - 1
}
