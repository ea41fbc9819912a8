use std::io::{Read, Write};
use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use holdfast_wire::limits::REQUESTS_IN_FLIGHT_MAX;
use holdfast_wire::{FEATURE_STAMPS, HEADER_BYTES, Header, Kind, TICKET_BYTES, Welcome};

use super::*;
use crate::{Client, ClientConfig, ClusterMap, NodeEntry, TransportChoice};

const CLUSTER: [u8; 16] = [4; 16];
const NODE: u64 = 9;
const HANDSHAKE_MS: u32 = 50;

fn handshake() -> Vec<u8> {
    let (mut body, mut frame) = (Vec::new(), Vec::new());
    Welcome {
        version: 1,
        version_min: 1,
        version_max: 1,
        features: FEATURE_STAMPS,
        cluster: CLUSTER,
        node: NODE,
        incarnation: 1,
        requests_max: REQUESTS_IN_FLIGHT_MAX,
        grant_bytes_max: 1 << 20,
        text: String::new(),
        rails: Vec::new(),
    }
    .encode(&mut body);
    Header::new(Kind::HelloAnswer, 0).encode(&body, &mut frame);
    frame
}

#[test]
fn a_handshake_that_arrived_while_the_client_was_stalled_counts() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let mut config = ClientConfig::new(CLUSTER, [2; 16], 1);
    config.transport = TransportChoice::Tcp;
    config.connect_timeout_ms = HANDSHAKE_MS;
    let client = Client::new(config).expect("a client");
    client
        .set_tenant_ticket(&[1; TICKET_BYTES])
        .expect("a ticket");
    let entry = NodeEntry {
        id: NODE,
        incarnation: 1,
        tcp_address: listener.local_addr().expect("bound").to_string(),
        unix_path: String::new(),
        boot_id: String::new(),
        up: true,
    };
    let map = ClusterMap::new(1, 1, 1, vec![0], vec![-1], vec![entry]).expect("a map");
    client.set_map(map).expect("open");

    // Whoever has the lock keeps every thread of the client from doing anything.
    let mut state = client.lock().expect("open");
    let number = state
        .pool
        .open(NODE, 0, Instant::now())
        .expect("a connection");
    state.settle();
    let (mut node, _) = listener.accept().expect("the client's connection");
    node.read_exact(&mut [0; HEADER_BYTES]).expect("its hello");
    node.write_all(&handshake()).expect("room in the socket");
    thread::sleep(2 * Duration::from_millis(HANDSHAKE_MS.into()));

    assert!(state.fire_timers(Instant::now()));
    let mut open = state.pool.connections([&number]);
    assert!(open.any(|(_, connection)| connection.ready()));
    drop(open);
    drop(state);
}
