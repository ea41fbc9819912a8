//! The bytes of every message of protocol version 1, as they were drawn. A change that breaks
//! this test breaks clusters that run two versions at once.
//!
//! `UPDATE_GOLDEN=1 cargo test -p holdfast-wire golden` regenerates the file, for a
//! message that is added; lines that are there must not change.

use std::fmt::Write;
use std::path::PathBuf;

use holdfast_wire::{
    AnswerStatus, BindRequest, BlockAnswer, Content, Endpoint, FEATURE_RAILS, GetAnswer, Header,
    Hello, KeyStatus, KeysRequest, Kind, LIST_DELETED, ListAnswer, ListRequest, ListedBlock,
    ListedRecord, LocatedAnswer, LocatedBlock, NodeTrust, OfferedEntry, OfferedGet, OfferedKey,
    OfferedPut, Piece, ProbeAnswer, ProbeEntry, ProbeRequest, PutDone, PutEntry, PutGrant,
    PutRequest, RdmaRegion, Record, RecordKey, RecordsAnswer, RecordsRequest, Refusal, RegionOffer,
    SpaceKey, Stamp, StatAnswer, StatEntry, SyncState, Ticket, TicketKind, TicketVerifier,
    TransportKind, Verdict, ViewAnnounce, Welcome, group_of,
};

const CLUSTER: [u8; 16] = *b"cluster-of-tests";
const ID: [u8; 16] = *b"0123456789abcdef";
const OTHER: [u8; 16] = *b"fedcba9876543210";
const PRIVATE_KEY: [u8; 32] = [3; 32];

fn body(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(&mut bytes);
    bytes
}

fn ticket() -> Ticket {
    Ticket {
        kind: TicketKind::Space,
        key_id: 0x0102_0304_0506_0708,
        cluster: CLUSTER,
        tenant: 5,
        space: 9,
        block_bytes: 1 << 20,
        ttl_s: 3600,
        priority: 2,
        copies: 1,
        durable: false,
        rights: holdfast_wire::Rights::ALL,
        needs_write_keys: false,
        node: 0,
        issued_at_s: 1_700_000_000,
        expires_at_s: 1_700_000_600,
    }
}

fn hello() -> Hello {
    Hello {
        version_min: 1,
        version_max: 2,
        features: 0x8000_0000_0000_0001,
        cluster: CLUSTER,
        node: 3,
        client: [0xC1; 16],
        transport: TransportKind::SharedMemory,
        ticket: ticket().sign(&PRIVATE_KEY),
    }
}

fn welcome() -> Welcome {
    Welcome {
        version: 1,
        version_min: 1,
        version_max: 1,
        features: 0,
        cluster: CLUSTER,
        node: 3,
        incarnation: 77,
        requests_max: 256,
        grant_bytes_max: 256 << 20,
        text: "why".to_owned(),
        rails: Vec::new(),
    }
}

fn put() -> PutRequest {
    PutRequest {
        space: 9,
        write_id: 0xAABB_CCDD,
        entries: [ID, OTHER]
            .into_iter()
            .zip([0, 7])
            .map(|(id, position)| PutEntry { id, position })
            .collect(),
    }
}

fn offered_put() -> OfferedPut {
    let piece = |offset| Piece {
        region: 4,
        bytes: 4096,
        offset,
    };
    OfferedPut {
        space: 9,
        write_id: 1,
        entries: vec![OfferedEntry {
            id: ID,
            position: 6,
            crc: 0x1234_5678,
            pieces: 2,
        }],
        pieces: vec![piece(0), piece(1 << 33)],
    }
}

fn list_answer() -> ListAnswer {
    ListAnswer {
        next: 99,
        blocks: vec![ListedBlock {
            id: ID,
            tenant: 5,
            space: 9,
            block_bytes: 1 << 20,
            crc: 0x1234_5678,
            write_id: 0xAABB_CCDD,
            position: 31,
            idle_ms: 0,
            ttl_left_ms: 1000,
        }],
    }
}

/// One answer a key: a hit and a miss.
fn per_key() -> [(&'static str, Vec<u8>); 5] {
    let entry = |status, crc, write_id| BlockAnswer {
        status,
        crc,
        write_id,
    };
    let get = body(|out| {
        GetAnswer::push(out, &entry(KeyStatus::Hit, 0x1234_5678, 0xAABB_CCDD));
        GetAnswer::push(out, &entry(KeyStatus::Miss, 0, 0));
    });
    let located = body(|out| {
        let block = LocatedBlock {
            status: KeyStatus::Hit,
            crc: 0x1234_5678,
            write_id: 0xAABB_CCDD,
            view: 17,
            offset: 1 << 24,
        };
        LocatedAnswer::push(out, &block);
    });
    let stat = body(|out| {
        let entry = StatEntry {
            status: KeyStatus::Hit,
            position_class: 4,
            touches: 15,
            pinned: true,
            crc: 0x1234_5678,
            write_id: 0xAABB_CCDD,
            age_ms: 123_456,
        };
        StatAnswer::push(out, &entry);
    });
    let grant = body(|out| {
        for verdict in 0..=5 {
            PutGrant::push(out, Verdict::try_from(verdict).expect("a verdict"));
        }
    });
    let done = body(|out| {
        for status in 0..=11 {
            PutDone::push(out, KeyStatus::try_from(status).expect("a status"));
        }
    });
    [
        ("get answer", get),
        ("located answer", located),
        ("stat answer", stat),
        ("put grant", grant),
        ("statuses", done),
    ]
}

/// What lets a network card move payload.
fn remote() -> [(&'static str, Vec<u8>); 5] {
    let endpoint = Endpoint {
        queue_pair: 0x0001_0203,
        first_packet: 0x0004_0506,
        gid: [0xAA; 16],
        lid: 7,
        mtu: 5,
        reads_max: 16,
        messages: 16,
        message_bytes: 16 << 10,
        ack_timeout: 0,
        traffic_class: 0,
        service_level: 0,
    };
    let patient = Endpoint {
        ack_timeout: 18,
        ..endpoint
    };
    let lossless = Endpoint {
        traffic_class: 106,
        service_level: 3,
        ..endpoint
    };
    let region = RdmaRegion {
        region: 4,
        key: 0x1122_3344,
        bytes: 1 << 30,
        address: 0x7F00_0000_1000,
    };
    let get = OfferedGet {
        space: 9,
        keys: vec![OfferedKey { id: ID, pieces: 2 }],
        pieces: offered_put().pieces,
    };
    [
        ("endpoint", body(|out| endpoint.encode(out))),
        ("remote region", body(|out| region.encode(out))),
        ("offered get", body(|out| get.encode(out))),
        ("endpoint with timeout", body(|out| patient.encode(out))),
        ("endpoint with priority", body(|out| lossless.encode(out))),
    ]
}

fn welcome_with_rails() -> Welcome {
    let rails = ["10.1.0.5:7400", "[fd00::5]:7401"];
    Welcome {
        features: FEATURE_RAILS,
        rails: rails.map(|it| it.parse().expect("an address")).into(),
        ..welcome()
    }
}

fn messages() -> Vec<(&'static str, Vec<u8>)> {
    let mut header = Header::new(Kind::GetAnswer, 0x0A0B_0C0D);
    header.status = AnswerStatus::Busy;
    header.deadline_ms = 30_000;
    header.payload_bytes = 32 << 20;
    header.epoch = 41;
    let keys = KeysRequest {
        space: 9,
        argument: 1500,
        ids: &[ID, OTHER],
    };
    let list = ListRequest {
        cursor: 98,
        limit: 1000,
        group_count: 12,
        groups: vec![0xFF, 0x0F],
    };
    let deleted = ListRequest {
        cursor: LIST_DELETED | 98,
        ..list.clone()
    };
    let deletes = ListAnswer {
        next: LIST_DELETED | 99,
        blocks: vec![ListedBlock::deleted(9, ID, 0xAABB_CCDD)],
    };
    let view = ViewAnnounce {
        view: 17,
        bytes: 16 << 20,
    };
    let offer = RegionOffer {
        region: 4,
        bytes: 1 << 30,
    };
    let bind = BindRequest {
        ticket: ticket().sign(&PRIVATE_KEY),
    };
    let mut messages = vec![
        ("frame", body(|out| header.encode(b"body", out))),
        ("ticket", ticket().sign(&PRIVATE_KEY).to_vec()),
        ("hello", body(|out| hello().encode(out))),
        ("welcome", body(|out| welcome().encode(out))),
        ("bind", body(|out| bind.encode(out))),
        ("refusal", body(|out| Refusal::encode("why", out))),
        ("keys", body(|out| keys.encode(out))),
        ("put", body(|out| put().encode(out))),
        ("offered put", body(|out| offered_put().encode(out))),
        ("list", body(|out| list.encode(out))),
        ("list answer", body(|out| list_answer().encode(out))),
        ("list of deletes", body(|out| deleted.encode(out))),
        ("deletes", body(|out| deletes.encode(out))),
        ("view", body(|out| view.encode(out))),
        ("offer", body(|out| offer.encode(out))),
        (
            "block id",
            SpaceKey::new(&CLUSTER, 5, 9).block_id(b"key").to_vec(),
        ),
        ("group of 4096", group_of(&ID, 4096).to_le_bytes().to_vec()),
    ];
    messages.extend(per_key());
    messages.extend(remote());
    messages.push(("rails", body(|out| welcome_with_rails().encode(out))));
    messages.extend(stamped());
    messages
}

/// Messages of the feature "stamps"; each is read back as it was written.
fn stamped() -> Vec<(&'static str, Vec<u8>)> {
    let stamp = Stamp {
        epoch: 7,
        counter: 0x0102_0304_0506,
    };
    let content = Some(Content { digest: 8, crc: 9 });
    let (record, key) = (Record { stamp, content }, RecordKey::new(9, &ID));
    let trust = NodeTrust {
        sync: SyncState::Current,
        has_lease: true,
    };
    let keys = KeysRequest {
        space: 9,
        argument: 0,
        ids: &[ID],
    };
    let probe = ProbeRequest { stamp, keys };
    let answer = ProbeAnswer {
        trust,
        highest: stamp.next(),
        free_blocks: 3,
        refusal: AnswerStatus::Full,
        text: "full".to_owned(),
        entries: vec![ProbeEntry {
            is_granted: true,
            record,
        }],
    };
    let list = RecordsRequest {
        from: key,
        limit: 64,
        group_count: 10,
        groups: vec![1, 2],
    };
    let page = RecordsAnswer {
        trust,
        next: Some(RecordKey::new(9, &OTHER)),
        records: vec![ListedRecord {
            key,
            record: Record::tombstone(stamp),
            age_s: 30,
        }],
    };
    let messages = vec![
        ("probe", body(|out| probe.encode(out))),
        ("probe answer", body(|out| answer.encode(out))),
        ("list records", body(|out| list.encode(out))),
        ("records", body(|out| page.encode(out))),
    ];
    assert_eq!(ProbeRequest::decode(&messages[0].1), Ok(probe));
    assert_eq!(ProbeAnswer::decode(&messages[1].1, 1), Ok(answer));
    assert_eq!(RecordsRequest::decode(&messages[2].1), Ok(list));
    assert_eq!(RecordsAnswer::decode(&messages[3].1), Ok(page));
    messages
}

#[test]
fn messages_have_the_bytes_that_were_drawn() {
    let mut found = String::new();
    for (name, bytes) in messages() {
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        writeln!(found, "{name}: {hex}").expect("a string");
    }
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden/version_1.txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &found).expect("a writable tree");
    }
    let expected = std::fs::read_to_string(&path).expect("the golden file");
    for (found, expected) in found.lines().zip(expected.lines()) {
        assert_eq!(found, expected);
    }
    assert_eq!(found.lines().count(), expected.lines().count());
}

#[test]
fn drawn_rails_are_read_back_and_never_in_part() {
    let bytes = body(|out| welcome_with_rails().encode(out));
    assert_eq!(Welcome::decode(&bytes), Ok(welcome_with_rails()));
    assert!((0..bytes.len()).all(|end| Welcome::decode(&bytes[..end]).is_err()));
}

#[test]
fn a_drawn_ticket_is_verified() {
    let verifier = TicketVerifier::new(
        CLUSTER,
        &[(ticket().key_id, Ticket::public_key(&PRIVATE_KEY))],
    );
    let bytes = ticket().sign(&PRIVATE_KEY);
    assert_eq!(verifier.verify(&bytes, 1_700_000_599), Ok(ticket()));
    assert!(verifier.verify(&bytes, 1_700_000_600).is_err());
    for at in 0..bytes.len() {
        let mut damaged = bytes;
        damaged[at] ^= 0x10;
        assert!(verifier.verify(&damaged, 0).is_err(), "byte {at}");
    }
}
