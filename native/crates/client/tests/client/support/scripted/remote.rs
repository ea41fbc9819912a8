//! The node's network card: moves payload between its map and callers' memory, which is this
//! process's own.

use std::net::TcpStream;

use holdfast_checksum::crc32c;
use holdfast_wire::{
    BlockAnswer, Endpoint, GetAnswer, HEADER_BYTES, Header, KeyStatus, Kind, OfferedGet,
    OfferedPut, Piece, PutDone, RdmaRegion, RegionOffer,
};

use super::{Script, ScriptedNode, Served, Stored, answer};

/// One side of a queue pair, whichever.
pub fn endpoint(queue_pair: u32) -> Endpoint {
    Endpoint {
        queue_pair,
        first_packet: 5,
        gid: [1; 16],
        lid: 0,
        mtu: 5,
        reads_max: 16,
        messages: 4,
        message_bytes: 16 << 10,
        ack_timeout: 0,
        traffic_class: 0,
        service_level: 0,
    }
}

/// The node's queue pairs have the numbers of their callers' ports.
fn pair_of(stream: &TcpStream) -> Result<u32, std::io::Error> {
    Ok(u32::from(stream.peer_addr()?.port()))
}

impl ScriptedNode {
    /// What it answers to a message that came through one of its queue pairs, once its card has
    /// moved the payload.
    pub fn carry(&self, pair: u32, message: &[u8]) -> Vec<u8> {
        let head = message.first_chunk::<HEADER_BYTES>().expect("a header");
        let (header, check) = Header::decode(head).expect("a header");
        let body = &message[HEADER_BYTES..];
        Header::verify(head, check, body).expect("a whole frame");
        let (kind, body) = match header.kind {
            Kind::Ping => (Kind::PingAnswer, Vec::new()),
            Kind::GetOffered => (Kind::GetAnswer, self.script.write_blocks(pair, body)),
            Kind::PutOffered => (Kind::PutDone, self.script.read_blocks(pair, body)),
            other => panic!("{other:?} came through a queue pair"),
        };
        let mut out = Vec::new();
        Header::new(kind, header.request).encode(&body, &mut out);
        out
    }
}

impl Script {
    pub(super) fn connect(&self, stream: &mut TcpStream, header: &Header, body: &[u8]) -> Served {
        Endpoint::decode(body).map_err(std::io::Error::other)?;
        let pair = pair_of(stream)?;
        let mut regions = self.regions.lock().expect("lock");
        regions.retain(|(known, _), _| *known != pair);
        let mut out = Vec::new();
        let lid = self.id as u16;
        Endpoint {
            lid,
            ..endpoint(pair)
        }
        .encode(&mut out);
        answer(stream, Kind::ConnectAnswer, header, &out)
    }

    pub(super) fn take_offer(
        &self,
        stream: &mut TcpStream,
        header: &Header,
        body: &[u8],
    ) -> Served {
        let region = RdmaRegion::decode(body).map_err(std::io::Error::other)?;
        let mut regions = self.regions.lock().expect("lock");
        regions.insert((pair_of(stream)?, region.region), region);
        answer(stream, Kind::OfferAnswer, header, &[])
    }

    pub(super) fn forget_offer(
        &self,
        stream: &mut TcpStream,
        header: &Header,
        body: &[u8],
    ) -> Served {
        let region = RegionOffer::decode(body).map_err(std::io::Error::other)?;
        let mut regions = self.regions.lock().expect("lock");
        regions.remove(&(pair_of(stream)?, region.region));
        answer(stream, Kind::WithdrawAnswer, header, &[])
    }

    fn write_blocks(&self, pair: u32, body: &[u8]) -> Vec<u8> {
        let get = OfferedGet::decode(body).expect("an offered get");
        let (blocks, mut at) = (self.blocks.lock().expect("lock"), 0);
        let mut out = Vec::new();
        for key in &get.keys {
            let pieces = &get.pieces[at..at + key.pieces as usize];
            at += pieces.len();
            let stored = blocks.get(&key.id);
            if let Some(stored) = stored {
                let mut rest = stored.bytes.as_slice();
                for piece in pieces {
                    let (bytes, behind) = rest.split_at(piece.bytes as usize);
                    // SAFETY: memory that the test registered and keeps, and looks at only once
                    // this was answered.
                    unsafe {
                        std::ptr::copy_nonoverlapping(
                            bytes.as_ptr(),
                            self.place(pair, piece),
                            bytes.len(),
                        )
                    };
                    rest = behind;
                }
            }
            let answer = BlockAnswer {
                status: stored.map_or(KeyStatus::Miss, |_| KeyStatus::Hit),
                crc: stored.map_or(0, |it| it.crc),
                write_id: stored.map_or(0, |it| it.write_id),
            };
            GetAnswer::push(&mut out, &answer);
        }
        out
    }

    fn read_blocks(&self, pair: u32, body: &[u8]) -> Vec<u8> {
        let put = OfferedPut::decode(body).expect("an offered put");
        let mut pieces = put.pieces.iter();
        let mut out = Vec::new();
        for entry in &put.entries {
            let mut bytes = Vec::new();
            for piece in pieces.by_ref().take(entry.pieces as usize) {
                // SAFETY: as above.
                bytes.extend_from_slice(unsafe {
                    std::slice::from_raw_parts(self.place(pair, piece), piece.bytes as usize)
                });
            }
            assert_eq!(crc32c(&bytes), entry.crc);
            let stored = Stored {
                bytes,
                crc: entry.crc,
                write_id: put.write_id,
                stamp: Default::default(),
                digest: 0,
            };
            self.blocks.lock().expect("lock").insert(entry.id, stored);
            PutDone::push(&mut out, KeyStatus::Stored);
        }
        out
    }

    fn place(&self, pair: u32, piece: &Piece) -> *mut u8 {
        let regions = self.regions.lock().expect("lock");
        let region = regions[&(pair, piece.region)];
        assert!(piece.offset + u64::from(piece.bytes) <= region.bytes);
        (region.address + piece.offset) as *mut u8
    }
}
