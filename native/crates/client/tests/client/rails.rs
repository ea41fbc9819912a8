//! Nodes with several addresses, of which some may lead nowhere.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use crate::support::real::RealNode;
use crate::support::{
    BLOCK, BLOCKS, Memory, call, client, config, eventually, finish, keys_of, map, random_bytes,
    start,
};
use holdfast_client::{Client, NearSubnets, OperationKind};
use holdfast_wire::KeyStatus;

const LONG_MS: u64 = 60_000;

/// A further way to a node.
#[derive(Default)]
struct Rail {
    bytes: AtomicUsize,
    /// Whatever is sent is lost, and neither side is told.
    is_cut: AtomicBool,
}

impl Rail {
    fn serve(listener: TcpListener, node: String) -> Arc<Self> {
        let rail = Arc::new(Self::default());
        let serving = Arc::clone(&rail);
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let Ok(far) = TcpStream::connect(&node) else {
                    return;
                };
                serving.pass(&near, &far);
                serving.pass(&far, &near);
            }
        });
        rail
    }

    fn pass(self: &Arc<Self>, from: &TcpStream, to: &TcpStream) {
        let [mut from, mut to] = [from, to].map(|it| it.try_clone().expect("a descriptor"));
        let rail = Arc::clone(self);
        thread::spawn(move || {
            let mut piece = vec![0; BLOCK];
            while let Ok(bytes @ 1..) = from.read(&mut piece) {
                if !rail.is_cut.load(Ordering::SeqCst) && to.write_all(&piece[..bytes]).is_ok() {
                    rail.bytes.fetch_add(bytes, Ordering::SeqCst);
                }
            }
        });
    }

    /// Reads until it has carried a whole get; every one is a hit meanwhile.
    fn await_payload(&self, client: &Client) {
        self.bytes.store(0, Ordering::SeqCst);
        eventually("payload on the rail", || {
            assert!(two_gets_hit(client, LONG_MS));
            (self.bytes.load(Ordering::SeqCst) >= BLOCK * BLOCKS).then_some(())
        });
    }
}

fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    (listener, address)
}

/// A node with blocks whose last rail works, and a client with a lane for each.
fn with_rails(mut rails: Vec<SocketAddr>) -> (RealNode, Client, Arc<Rail>) {
    let (listener, address) = listener();
    rails.push(address);
    let mut config = config();
    config.connections_per_node = 1 + rails.len();
    config.connect_timeout_ms = 3_000;
    config.retry_backoff_ms_max = 100;
    let node = RealNode::start_with(1, 16, |config| config.rails = rails);
    let rail = Rail::serve(listener, node.entry.tcp_address.clone());
    let client = client(
        config,
        BLOCK as u32,
        1,
        map(1, std::slice::from_ref(&node.entry), &[]),
    );
    let source = Memory::of(random_bytes(BLOCK * BLOCKS, 5)).segments(BLOCKS, BLOCK);
    let stored = call(
        &client,
        OperationKind::Put,
        &keys_of(BLOCKS, 0),
        Some(&source),
        LONG_MS,
    );
    assert_eq!(stored, [KeyStatus::Stored; BLOCKS]);
    (node, client, rail)
}

/// Both at once, so that the second looks for another lane.
fn two_gets_hit(client: &Client, deadline_ms: u64) -> bool {
    let keys = keys_of(BLOCKS, 0);
    let targets = [(); 2].map(|()| Memory::new(BLOCK * BLOCKS).segments(BLOCKS, BLOCK));
    let gets = targets.map(|it| start(client, OperationKind::Get, &keys, Some(&it), deadline_ms));
    gets.map(|get| finish(&get)).concat() == [KeyStatus::Hit; 2 * BLOCKS]
}

#[test]
fn rails_that_lead_nowhere_cost_no_hit_and_keep_no_other_from_serving() {
    let (_never_accepts, silent) = listener();
    let refusing = "127.0.0.1:9".parse().expect("an address");
    let (_node, client, rail) = with_rails(vec![silent, refusing]);
    rail.await_payload(&client);
}

#[test]
fn a_rail_that_is_cut_costs_one_deadline_and_serves_again_when_it_is_mended() {
    let (_node, client, rail) = with_rails(Vec::new());
    rail.await_payload(&client);
    rail.is_cut.store(true, Ordering::SeqCst);
    eventually("a get on the cut rail", || {
        (!two_gets_hit(&client, 1_000)).then_some(())
    });
    eventually("hits", || two_gets_hit(&client, 1_000).then_some(()));
    assert!((0..8).all(|_| two_gets_hit(&client, LONG_MS)));
    rail.is_cut.store(false, Ordering::SeqCst);
    rail.await_payload(&client);
}

#[test]
fn the_rail_in_the_nearest_subnet_carries_all_payload_until_it_is_cut() {
    let listeners = ["127.0.1.1:0", "127.0.2.1:0"].map(|it| TcpListener::bind(it).expect("a port"));
    let addresses = listeners
        .each_ref()
        .map(|it| it.local_addr().expect("bound"));
    let node = RealNode::start_with(1, 16, |config| config.rails = addresses.to_vec());
    let [far, near] = listeners.map(|it| Rail::serve(it, node.entry.tcp_address.clone()));
    let mut config = config();
    let tiers = [addresses[1], addresses[0]].map(|it| vec![(it.ip(), 24)]);
    config.near_subnets = NearSubnets(tiers.to_vec());
    let nodes = std::slice::from_ref(&node.entry);
    let client = client(config, BLOCK as u32, 1, map(1, nodes, &[]));
    let source = Memory::of(random_bytes(BLOCK * BLOCKS, 5)).segments(BLOCKS, BLOCK);
    let keys = keys_of(BLOCKS, 0);
    // Both start before the first handshake has named the rails.
    let puts = [(); 2].map(|()| start(&client, OperationKind::Put, &keys, Some(&source), LONG_MS));
    for put in &puts {
        finish(put);
    }

    near.await_payload(&client);
    near.bytes.store(0, Ordering::SeqCst);
    assert!((0..4).all(|_| two_gets_hit(&client, LONG_MS)));
    eventually("all payload on the near rail", || {
        (near.bytes.load(Ordering::SeqCst) >= 8 * BLOCK * BLOCKS).then_some(())
    });
    assert_eq!(far.bytes.load(Ordering::SeqCst), 0);

    near.is_cut.store(true, Ordering::SeqCst);
    eventually("hits", || two_gets_hit(&client, 1_000).then_some(()));
    near.is_cut.store(false, Ordering::SeqCst);
    near.await_payload(&client);
}
