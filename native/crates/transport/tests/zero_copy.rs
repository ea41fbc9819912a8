//! Pages sent by reference. One test, because the limit on pipes and SIGPIPE are process-wide.

use std::io::Read;
use std::net::{TcpListener, TcpStream};

use holdfast_transport::{IoVector, PagePipe, Stream};

fn connected() -> (Stream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
    let caller = TcpStream::connect(listener.local_addr().expect("an address"));
    let (peer, _) = listener.accept().expect("a connection");
    (caller.expect("a connection").into(), peer)
}

fn send(pipe: &mut PagePipe, stream: &Stream, bytes: &[u8]) -> std::io::Result<()> {
    if pipe.is_empty() {
        // SAFETY: the bytes outlive the connection.
        unsafe { pipe.fill(&[IoVector::of(bytes)])? };
    }
    pipe.send(stream)
}

#[test]
fn pipes_are_limited_deliver_bytes_and_raise_no_sigpipe() {
    for (capacity, count) in [(1 << 20, 4), (256 << 10, 16)] {
        let pipes = std::iter::from_fn(|| PagePipe::open(capacity)).take(100);
        assert_eq!(pipes.collect::<Vec<_>>().len(), count);
    }
    let mut pipe = PagePipe::open(1 << 20).expect("a pipe");

    let bytes: Vec<u8> = (0..10_000u32).map(|at| (at % 251) as u8).collect();
    let (stream, mut peer) = connected();
    send(&mut pipe, &stream, &bytes).expect("sent");
    let mut received = vec![0; bytes.len()];
    peer.read_exact(&mut received).expect("received");
    assert_eq!(received, bytes);

    // SAFETY: no other thread of this process handles signals.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
    stream.shutdown_write();
    let error = send(&mut pipe, &stream, &bytes).expect_err("the stream has ended");
    assert_eq!(error.kind(), std::io::ErrorKind::BrokenPipe);
}
