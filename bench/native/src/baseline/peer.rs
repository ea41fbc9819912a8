use std::io::{Error, ErrorKind, Result};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

use super::Waiting;
use super::tuning::{Reader, huge_memory, read_stream};

/// The size of a probe's command: its kind, waiting policy, chunk size and total, 8 bytes each.
pub(crate) const ORDER_BYTES: usize = 32;

/// A command from the probe to the peer.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u64)]
pub(crate) enum Order {
    /// The peer sends `total` bytes in writes of `chunk`.
    Send = 1,
    /// The peer reads `total` bytes in reads of `chunk`, then answers one byte.
    Receive = 2,
    /// The peer answers each 32-byte request with `chunk` bytes, until `total` requests are done.
    RoundTrips = 3,
    /// Like `Receive`, but the peer sets a low-water mark on its socket.
    ReceiveTuned = 4,
}

/// The server side of the baseline measurements, which runs the commands of a probe.
pub struct Peer {
    listener: TcpListener,
    set: Arc<Vec<u8>>,
}

impl Peer {
    /// Generates `set_bytes` of incompressible source data, and listens on a free loopback port.
    ///
    /// # Errors
    /// Fails if no port can be bound.
    pub fn bind(set_bytes: usize, seed: u64) -> Result<Self> {
        let mut set = huge_memory(set_bytes);
        fill(&mut set, seed);
        Ok(Self {
            listener: TcpListener::bind(("127.0.0.1", 0))?,
            set: Arc::new(set),
        })
    }

    /// Returns the address that the peer listens on.
    ///
    /// # Errors
    /// Returns the socket's error.
    pub fn address(&self) -> Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves each connection on its own thread. A broken connection does not affect the others.
    ///
    /// # Errors
    /// Returns the error if accepting a connection fails.
    pub fn serve(&self) -> Result<()> {
        loop {
            let (stream, _) = self.listener.accept()?;
            let set = Arc::clone(&self.set);
            std::thread::spawn(move || obey(stream, &set));
        }
    }
}

fn obey(mut stream: TcpStream, set: &[u8]) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut sink = huge_memory(32 << 20);
    let (mut cursor, mut place) = (0, 0);
    loop {
        stream.set_nonblocking(false)?;
        let mut order = [0; ORDER_BYTES];
        Waiting::Blocking.read_exact(&mut stream, &mut order)?;
        let (order, waiting, chunk, total) = decode(&order, set.len())?;
        stream.set_nonblocking(waiting == Waiting::Spinning)?;
        match order {
            Order::Send => {
                let mut left = total;
                while left > 0 {
                    let bytes = next(set, &mut cursor, chunk.min(left));
                    waiting.write_all(&mut stream, bytes)?;
                    left -= bytes.len();
                }
            }
            Order::Receive | Order::ReceiveTuned => {
                let reader = match order {
                    Order::ReceiveTuned => Reader::LowWater,
                    _ => Reader::Plain,
                };
                read_stream(&mut stream, &mut sink, total, chunk, reader)?;
                waiting.write_all(&mut stream, &[1])?;
            }
            Order::RoundTrips => {
                let mut request = [0; ORDER_BYTES];
                for _ in 0..total {
                    waiting.read_exact(&mut stream, &mut request)?;
                    let block = random_block(set, &mut place, chunk);
                    waiting.write_all(&mut stream, block)?;
                }
            }
        }
    }
}

fn next<'a>(set: &'a [u8], cursor: &mut usize, bytes: usize) -> &'a [u8] {
    if *cursor + bytes > set.len() {
        *cursor = 0;
    }
    let piece = &set[*cursor..*cursor + bytes];
    *cursor += bytes;
    piece
}

/// Returns a random block of the source data. A random block is unlikely to be in the CPU cache,
/// like the blocks that a data node serves.
fn random_block<'a>(set: &'a [u8], place: &mut u64, bytes: usize) -> &'a [u8] {
    // A full-period generator (Knuth's MMIX); its upper bits are the random ones.
    *place = place
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1_442_695_040_888_963_407);
    let begin = (*place >> 33) as usize % (set.len() / bytes) * bytes;
    &set[begin..begin + bytes]
}

pub(crate) fn encode(order: Order, waiting: Waiting, chunk: usize, total: usize) -> [u8; 32] {
    let mut bytes = [0; ORDER_BYTES];
    bytes[..8].copy_from_slice(&(order as u64).to_le_bytes());
    bytes[8..16].copy_from_slice(&u64::from(waiting == Waiting::Spinning).to_le_bytes());
    bytes[16..24].copy_from_slice(&(chunk as u64).to_le_bytes());
    bytes[24..].copy_from_slice(&(total as u64).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8; ORDER_BYTES], chunk_max: usize) -> Result<(Order, Waiting, usize, usize)> {
    let field = |index: usize| {
        let mut word = [0; 8];
        word.copy_from_slice(&bytes[index * 8..index * 8 + 8]);
        u64::from_le_bytes(word)
    };
    let order = match field(0) {
        1 => Order::Send,
        2 => Order::Receive,
        3 => Order::RoundTrips,
        4 => Order::ReceiveTuned,
        other => {
            return Err(Error::new(
                ErrorKind::InvalidData,
                format!("unknown order {other}"),
            ));
        }
    };
    let waiting = if field(1) == 1 {
        Waiting::Spinning
    } else {
        Waiting::Blocking
    };
    let chunk = field(2) as usize;
    if chunk == 0 || chunk > chunk_max.min(32 << 20) {
        return Err(Error::new(
            ErrorKind::InvalidData,
            format!("chunk of {chunk} bytes"),
        ));
    }
    Ok((order, waiting, chunk, field(3) as usize))
}

/// Fills `bytes` with incompressible data that depends only on `seed`.
pub fn fill(bytes: &mut [u8], seed: u64) {
    SplitMix64::seed_from_u64(seed).fill_bytes(bytes);
}
