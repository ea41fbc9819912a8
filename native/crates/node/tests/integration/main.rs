//! Tests of a node through the block protocol, over TCP and shared memory.

mod accept;
mod ages;
mod conformance;
mod deletes;
mod durable;
mod fair_writes;
mod flash;
mod fuzz;
mod garbage;
mod hanging_disk;
mod hello;
mod limits;
mod load;
mod moves;
mod pull;
mod qos;
mod rebuild;
mod reuse;
mod revocations;
mod rights;
mod shared_memory;
mod slow_readers;
mod stalled;
mod stamps;
mod stop;
mod support;
mod tickets;
mod without_rdma;
mod write_keys;

use support::ops::Block;
use support::rig::BLOCK_BYTES;
use support::{bytes_of, id_of};

/// A block whose id and bytes follow from a number.
fn block(number: u64) -> Block {
    Block {
        id: id_of(number),
        bytes: bytes_of(number, BLOCK_BYTES as usize),
    }
}
