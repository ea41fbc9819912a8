//! Counts the copies and shards of every durable block in the cluster. It changes nothing.

use std::io;

use holdfast_quorum::Poll;
use holdfast_transport::{Stream, TlsClient};
use holdfast_wire::{Record, RecordKey, Stamp, TICKET_BYTES};

use super::survey::Pass;
use crate::repair::peer_connection::Origin;
use crate::{Clock, NodeError, SurveyRequest};

/// A durable block that has at least one copy or shard which no delete has superseded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CountedBlock {
    /// The block's space and id.
    pub key: RecordKey,
    /// The stamp of its newest write.
    pub stamp: Stamp,
    /// The number of copies, or of distinct shards, on the holders that answered.
    pub parts: u8,
}

/// The caller of a census, which is not a data node.
struct Caller {
    cluster: [u8; 16],
    epoch: u64,
    tls: TlsClient,
    clock: Clock,
}

impl Origin for Caller {
    fn clock(&self) -> &Clock {
        &self.clock
    }

    fn secure(&self, stream: Stream, address: &str) -> io::Result<Stream> {
        self.tls.secure(stream, address)
    }

    fn ids(&self) -> ([u8; 16], [u8; 16]) {
        (self.cluster, [0xff; 16])
    }

    fn map_epoch(&self) -> u64 {
        self.epoch
    }
}

/// One pass over the records that the data nodes have of some groups.
pub struct Census {
    caller: Caller,
    request: SurveyRequest,
    pass: Pass,
}

impl Census {
    /// Creates a census. `request` describes the map of `epoch`, and `tls` verifies its nodes.
    ///
    /// # Errors
    /// The same as for [`crate::Node::survey`].
    pub fn new(
        (cluster, epoch): ([u8; 16], u64),
        tls: TlsClient,
        request: SurveyRequest,
    ) -> Result<Self, NodeError> {
        request.check()?;
        let clock = Clock::system();
        Ok(Self {
            caller: Caller {
                cluster,
                epoch,
                tls,
                clock,
            },
            pass: Pass::new(&request, u64::MAX),
            request,
        })
    }

    /// Reads one page of records from every node, authenticating with `ticket`. Returns the blocks
    /// in the key range that all pages share, in key order, or `None` at the end. Blocks the
    /// calling thread.
    pub fn step(&mut self, ticket: &[u8; TICKET_BYTES]) -> Option<Vec<CountedBlock>> {
        if self.pass.is_over() {
            return None;
        }
        for peer in &mut self.request.nodes {
            peer.ticket = *ticket;
        }
        let request = &self.request;
        let listed = self.pass.next_records(&self.caller, request, None);
        let rows = listed.chunk_by(|one, other| one.1.key == other.1.key);
        let counted = rows.filter_map(|row| {
            let key = row[0].1.key;
            let rules = request.spaces.get(&key.space)?.rules();
            let group = key.group(request.group_count());
            let holders = &self.pass.poll(request, (group, rules), row);
            let poll = Poll { rules, holders };
            // A former holder may still have a copy or shard that no current holder lists.
            let records = row.iter().map(|(_, listed)| listed.record);
            let left = records.max_by_key(Record::rank).unwrap_or_default();
            let newest = Some(poll.newest()).filter(|it| it.content.is_some());
            let newest = newest.unwrap_or(left);
            Some(CountedBlock {
                key,
                stamp: newest.stamp,
                parts: poll.parts(newest.content?) as u8,
            })
        });
        Some(counted.collect())
    }

    /// The ids of the nodes that are down or did not answer.
    #[must_use]
    pub fn absent(&self) -> Vec<u64> {
        let nodes = &self.request.nodes;
        self.pass.absent().map(|at| nodes[at].node).collect()
    }
}
