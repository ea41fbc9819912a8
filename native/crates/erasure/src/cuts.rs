/// Contiguous bytes of a block in the caller's memory. A block is its runs, one after the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Run {
    /// The address of the first byte.
    pub address: *mut u8,
    /// The length in bytes.
    pub bytes: usize,
}

/// A cursor over one data shard within a block's runs. Past the block's bytes it reads as zeros.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Cut {
    run: usize,
    offset: usize,
    /// The bytes of the block that remain in this shard.
    used: usize,
}

impl Cut {
    /// Returns a cursor for the shard of `used` bytes that starts at byte `begin` of the block. To
    /// shorten the search, `from` can give an earlier cursor and its byte offset in the block.
    pub(crate) fn at(runs: &[Run], from: Option<(Self, usize)>, begin: usize, used: usize) -> Self {
        let (mut cut, before) = from.unwrap_or_default();
        cut.used = usize::MAX;
        if used > 0 {
            cut.skip(runs, begin - before);
        }
        Self { used, ..cut }
    }

    /// Returns the address and length of the next contiguous range. The length is 0 in the padding.
    pub(crate) fn next(&self, runs: &[Run]) -> (*mut u8, usize) {
        if self.used == 0 {
            return (std::ptr::null_mut(), 0);
        }
        let run = &runs[self.run];
        let address = run.address.wrapping_add(self.offset);
        (address, (run.bytes - self.offset).min(self.used))
    }

    pub(crate) fn skip(&mut self, runs: &[Run], bytes: usize) {
        self.walk(runs, bytes, |_, _, _| ());
    }

    /// Copies the shard's next bytes to `to`, with zeros for the padding.
    ///
    /// # Safety
    /// The runs must be readable, and `to` must have room for `bytes` bytes.
    pub(crate) unsafe fn read(&mut self, runs: &[Run], to: *mut u8, bytes: usize) {
        let copied = self.walk(runs, bytes, |from, at, piece| {
            // SAFETY: the piece lies within a run and within `to`, which do not overlap.
            unsafe { std::ptr::copy_nonoverlapping(from, to.add(at), piece) }
        });
        // SAFETY: this is the rest of the `bytes` bytes at `to`.
        unsafe { std::ptr::write_bytes(to.add(copied), 0, bytes - copied) };
    }

    /// Copies bytes from `from` into the shard, and discards those that fall in the padding.
    ///
    /// # Safety
    /// The runs must be writable, and `from` must have `bytes` bytes.
    pub(crate) unsafe fn write(&mut self, runs: &[Run], from: *const u8, bytes: usize) {
        self.walk(runs, bytes, |to, at, piece| {
            // SAFETY: the piece lies within a run and within `from`, which do not overlap.
            unsafe { std::ptr::copy_nonoverlapping(from.add(at), to, piece) }
        });
    }

    /// Advances by `bytes`, and calls `visit(address, offset from the start, length)` for each
    /// contiguous range on the way. Returns the number of bytes that were not padding.
    fn walk(
        &mut self,
        runs: &[Run],
        bytes: usize,
        mut visit: impl FnMut(*mut u8, usize, usize),
    ) -> usize {
        let wanted = bytes.min(self.used);
        let mut at = 0;
        while at < wanted {
            let run = &runs[self.run];
            let piece = (run.bytes - self.offset).min(wanted - at);
            visit(run.address.wrapping_add(self.offset), at, piece);
            at += piece;
            self.offset += piece;
            if self.offset == run.bytes {
                self.offset = 0;
                self.run += 1;
            }
        }
        self.used -= wanted;
        wanted
    }
}
