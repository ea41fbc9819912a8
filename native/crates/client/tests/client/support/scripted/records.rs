//! What a scripted node says of its blocks. It promises every stamp, and keeps no tombstones.

use std::io;
use std::net::TcpStream;

use holdfast_wire::{
    BlockId, Content, Header, KeyStatus, KeysRequest, Kind, NodeTrust, ProbeAnswer, ProbeEntry,
    ProbeRequest, PutDone, Record, Stamp, StatEntry, SyncState,
};

use super::{Script, Served, Stored, answer, status_of};

impl Script {
    pub(super) fn promised(&self, id: &BlockId, tag: u32) -> Option<Stamp> {
        let promises = self.promises.lock().expect("lock");
        promises.get(id).copied().filter(|it| it.tag() == tag)
    }

    pub(super) fn probe(&self, stream: &mut TcpStream, header: &Header, body: &[u8]) -> Served {
        let ProbeRequest { stamp, keys } = ProbeRequest::decode(body).map_err(io::Error::other)?;
        let mut probed = ProbeAnswer::new(NodeTrust {
            sync: SyncState::Behind,
            has_lease: true,
        });
        for id in keys.ids {
            if stamp != Stamp::ZERO {
                self.promises.lock().expect("lock").insert(*id, stamp);
            }
            let blocks = self.blocks.lock().expect("lock");
            probed.entries.push(ProbeEntry {
                is_granted: true,
                record: blocks.get(id).map(record).unwrap_or_default(),
            });
        }
        let mut out = Vec::new();
        probed.encode(&mut out);
        answer(stream, Kind::ProbeAnswer, header, &out)
    }

    pub(super) fn confirm(&self, stream: &mut TcpStream, header: &Header, body: &[u8]) -> Served {
        let keys = KeysRequest::decode(body).map_err(io::Error::other)?;
        let mut out = Vec::new();
        for id in keys.ids {
            let mut blocks = self.blocks.lock().expect("lock");
            let status = match (blocks.get_mut(id), self.promised(id, keys.argument)) {
                (Some(stored), Some(stamp)) => {
                    stored.stamp = stamp;
                    KeyStatus::Present
                }
                _ => KeyStatus::Busy,
            };
            PutDone::push(&mut out, status);
        }
        answer(stream, Kind::ConfirmAnswer, header, &out)
    }
}

fn record(stored: &Stored) -> Record {
    Record {
        stamp: stored.stamp,
        content: Some(Content {
            digest: stored.digest,
            crc: stored.crc,
        }),
    }
}

pub(super) fn stat(stored: Option<&Stored>) -> StatEntry {
    StatEntry {
        status: status_of(stored.is_some()),
        position_class: 0,
        touches: 0,
        pinned: false,
        crc: stored.map_or(0, |it| it.crc),
        write_id: stored.map_or(0, |it| it.write_id),
        age_ms: 0,
    }
}
