use std::io::Result;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use super::Waiting;
use super::peer::{ORDER_BYTES, Order, encode};
use super::tuning::{Reader, Splicer, read_stream};

/// The client side of the baseline measurements: one connection to a [`super::Peer`].
pub struct Probe {
    stream: TcpStream,
}

impl Probe {
    /// Connects to the peer at `address`.
    ///
    /// # Errors
    /// Returns the socket's error.
    pub fn connect(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        Ok(Self { stream })
    }

    fn order(&mut self, order: Order, waiting: Waiting, chunk: usize, total: usize) -> Result<()> {
        self.stream.set_nonblocking(false)?;
        Waiting::Blocking.write_all(&mut self.stream, &encode(order, waiting, chunk, total))?;
        self.stream.set_nonblocking(waiting == Waiting::Spinning)
    }

    /// Returns the time that it takes to receive `total` bytes into `destination`, which is used as
    /// a ring. The probe reads `read_bytes` at a time, and the peer writes `write_bytes`. `tuned`
    /// sets a low-water mark on the socket.
    ///
    /// # Errors
    /// Returns the socket's error.
    pub fn receive(
        &mut self,
        destination: &mut [u8],
        total: usize,
        read_bytes: usize,
        write_bytes: usize,
        tuned: bool,
    ) -> Result<Duration> {
        self.order(Order::Send, Waiting::Blocking, write_bytes, total)?;
        let start = Instant::now();
        let reader = if tuned {
            Reader::Draining
        } else {
            Reader::Plain
        };
        read_stream(&mut self.stream, destination, total, read_bytes, reader)?;
        Ok(start.elapsed())
    }

    /// Returns the time until the peer has read `total` bytes, sent from `source` in writes of
    /// `write_bytes`. `tuned` sends pages by reference, and sets the peer's low-water mark.
    ///
    /// # Errors
    /// Returns the socket's error.
    pub fn send(
        &mut self,
        source: &[u8],
        total: usize,
        read_bytes: usize,
        write_bytes: usize,
        tuned: bool,
    ) -> Result<Duration> {
        let order = if tuned {
            Order::ReceiveTuned
        } else {
            Order::Receive
        };
        self.order(order, Waiting::Blocking, read_bytes, total)?;
        let mut stream = self.stream.try_clone()?;
        let splicer = tuned.then(|| Splicer::new(&self.stream)).transpose()?;
        let start = Instant::now();
        let (mut left, mut at) = (total, 0);
        while left > 0 {
            let bytes = write_bytes.min(left);
            if at + bytes > source.len() {
                at = 0;
            }
            match &splicer {
                Some(splicer) => splicer.write_all(&source[at..at + bytes])?,
                None => Waiting::Blocking.write_all(&mut stream, &source[at..at + bytes])?,
            }
            at += bytes;
            left -= bytes;
        }
        Waiting::Blocking.read_exact(&mut stream, &mut [0])?;
        Ok(start.elapsed())
    }

    /// Sends `count` small requests that each fill `reply`, and returns their times in nanoseconds.
    ///
    /// # Errors
    /// Returns the socket's error.
    pub fn round_trips(
        &mut self,
        reply: &mut [u8],
        count: usize,
        waiting: Waiting,
    ) -> Result<Vec<u64>> {
        self.order(Order::RoundTrips, waiting, reply.len(), count)?;
        let request = [0; ORDER_BYTES];
        let mut times = Vec::with_capacity(count);
        for _ in 0..count {
            let start = Instant::now();
            waiting.write_all(&mut self.stream, &request)?;
            waiting.read_exact(&mut self.stream, reply)?;
            times.push(start.elapsed().as_nanos() as u64);
        }
        Ok(times)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::baseline::Peer;

    #[test]
    fn bytes_arrive_as_they_were_made() {
        let peer = Peer::bind(1 << 20, 7).expect("a loopback port");
        let address = peer.address().expect("an address");
        std::thread::spawn(move || peer.serve());
        let mut probe = Probe::connect(address).expect("a connection");
        let mut expected = vec![0; 1 << 20];
        crate::baseline::fill(&mut expected, 7);
        let mut landed = vec![0; 1 << 20];
        for tuned in [false, true] {
            landed.fill(0);
            probe
                .receive(&mut landed, 1 << 20, 65_536, 262_144, tuned)
                .expect("a stream");
            assert!(landed == expected);
            probe
                .send(&expected, 3 << 20, 65_536, 131_072, tuned)
                .expect("a stream");
        }
        for waiting in [Waiting::Blocking, Waiting::Spinning] {
            let times = probe
                .round_trips(&mut landed[..4096], 20, waiting)
                .expect("round trips");
            assert_eq!(times.len(), 20);
        }
    }
}
