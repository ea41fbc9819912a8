use std::os::fd::AsRawFd;

use crate::Stream;
use crate::stream::set_option;
use crate::tls::READ_AHEAD_BYTES_MAX;

/// The bytes that must be buffered before a stream with a long payload counts as readable. On
/// loopback, waking the reader for every TCP segment costs the sender a third of its core. With
/// this value, the size of two reads, the reader is as fast as a blocking loop
/// (docs/decisions/0011).
const LOW_WATER_BYTES: u32 = 512 << 10;

/// Keeps a stream from being reported readable for every TCP segment of a long payload
/// (`SO_RCVLOWAT`, socket(7)). Reads still return whatever has arrived.
#[derive(Debug)]
pub struct LowWater {
    set: u32,
}

impl Default for LowWater {
    fn default() -> Self {
        Self { set: 1 }
    }
}

impl LowWater {
    /// Adjusts the low-water mark to a payload with `remaining` bytes left. Call it before waiting
    /// on the stream whenever that number has changed. The mark never exceeds `remaining`, so the
    /// reader cannot wait for bytes that will never be sent.
    pub fn follow(&mut self, stream: &Stream, remaining: u64) {
        let remaining = match stream.is_encrypted() {
            true => remaining.saturating_sub(READ_AHEAD_BYTES_MAX),
            false => remaining,
        };
        let low_water = u64::from(LOW_WATER_BYTES);
        let wanted = match self.set {
            1 if remaining >= 2 * low_water => LOW_WATER_BYTES,
            LOW_WATER_BYTES if remaining < low_water => 1,
            unchanged => unchanged,
        };
        if wanted == self.set {
            return;
        }
        let result = set_option(
            stream.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_RCVLOWAT,
            wanted as i32,
        );
        // If the kernel does not support the option, the mark stays at one byte.
        if result.is_ok() {
            self.set = wanted;
        }
    }
}
