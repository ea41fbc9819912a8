use std::time::Duration;

use holdfast_transport::Stream;
use holdfast_wire::limits::REQUESTS_IN_FLIGHT_MAX;
use holdfast_wire::{
    AnswerStatus, BlockAnswer, GetAnswer, KeyStatus, PutDone, Refusal, TICKET_BYTES,
};

use super::*;
use crate::runtime::random::Random;

const CLUSTER: [u8; 16] = [4; 16];

struct Bed {
    connection: Connection,
    node: Stream,
    tenant: Credential,
}

impl Bed {
    fn new() -> Self {
        let (stream, node) = Stream::pair().expect("a pair of sockets");
        let tenant = Credential {
            ticket: [1; TICKET_BYTES],
            generation: 1,
        };
        let identity = ConnectionIdentity {
            cluster: CLUSTER,
            client: [2; 16],
            node: 9,
            transport: TransportKind::Tcp,
            features: 0,
            rdma_only: false,
        };
        let connection = Connection::new(stream, &identity, 0, &tenant, Instant::now());
        Self {
            connection,
            node,
            tenant,
        }
    }

    /// A connection that completes its handshake.
    fn ready() -> Self {
        let mut bed = Self::new();
        let mut body = Vec::new();
        Welcome {
            version: 1,
            version_min: 1,
            version_max: 1,
            features: FEATURE_STAMPS,
            cluster: CLUSTER,
            node: 9,
            incarnation: 1,
            requests_max: REQUESTS_IN_FLIGHT_MAX,
            grant_bytes_max: 1 << 20,
            text: String::new(),
            rails: Vec::new(),
        }
        .encode(&mut body);
        let events = bed
            .tell(Kind::HelloAnswer, 0, &body, 0)
            .expect("a handshake");
        assert!(matches!(events[..], [ConnectionEvent::Ready(_)]));
        bed
    }

    fn tell(
        &mut self,
        kind: Kind,
        number: u32,
        body: &[u8],
        payload_bytes: u64,
    ) -> Result<Vec<ConnectionEvent>, ConnectionFailure> {
        let mut header = Header::new(kind, number);
        header.payload_bytes = payload_bytes;
        let mut bytes = Vec::new();
        header.encode(body, &mut bytes);
        self.tell_bytes(&bytes)
    }

    fn tell_bytes(&mut self, bytes: &[u8]) -> Result<Vec<ConnectionEvent>, ConnectionFailure> {
        let sent = self.node.write(bytes).expect("room in the socket");
        assert_eq!(sent, bytes.len());
        let mut events = Vec::new();
        self.connection.readable = true;
        self.connection
            .receive(1 << 20, Bulk::Move, Instant::now(), &mut events)?;
        Ok(events)
    }

    fn ask(&mut self, kind: RequestKind, keys: u32) -> u32 {
        self.ask_for(kind, keys, 0)
    }

    fn ask_for(&mut self, kind: RequestKind, keys: u32, block_bytes: usize) -> u32 {
        let mut request = Request::own(kind, 5, Instant::now() + Duration::from_secs(9));
        request.operation = 77;
        request.block_bytes = block_bytes;
        request.keys = (0..keys).collect();
        request.ids = vec![[3; 16]; keys as usize];
        self.connection.submit(request);
        let tenant = self.tenant.clone();
        let context = ConnectionContext {
            tenant: &tenant,
            spaces: &|_| None,
            epoch: 1,
            now: Instant::now(),
            arriving_elsewhere: 0,
            window_bytes: u64::MAX,
            bounce: &BufferPool::new(0),
        };
        self.connection.pump(&context, &mut Vec::new());
        self.connection.flush(1 << 20, Bulk::Move).expect("sent");
        self.connection.number
    }
}

#[test]
fn small_reads_pass_bulk_gets_that_the_window_holds_back() {
    let mut bed = Bed::ready();
    (0..4).for_each(|_| _ = bed.ask_for(RequestKind::Get, 4, 1 << 20));
    assert_eq!(bed.connection.waiting.len(), 2);
    bed.ask(RequestKind::Exists, 3);
    (0..4).for_each(|_| _ = bed.ask_for(RequestKind::Get, 1, 64 << 10));
    assert_eq!(bed.connection.waiting.len(), 2);
    bed.ask_for(RequestKind::Get, 1, 64 << 10);
    assert_eq!(bed.connection.waiting.len(), 3, "they cannot starve it");
}

#[test]
fn a_get_behind_a_standing_queue_is_refused_only_if_the_node_responds() {
    let mut bed = Bed::ready();
    (0..20).for_each(|_| _ = bed.ask_for(RequestKind::Get, 4, 1 << 20));
    let connection = &mut bed.connection;
    let mut is_refused = |after_s, received_after_s| {
        let at = |seconds| connection.opened_at + Duration::from_secs(seconds);
        let (now, received_at) = (at(after_s), at(received_after_s));
        connection.received_at = Some(received_at);
        let get = Request::own(RequestKind::Get, 5, now + Duration::from_secs(8));
        let bulk = Request {
            ids: vec![[3; 16]],
            block_bytes: 1 << 20,
            ..get
        };
        connection.is_overloaded_for(&bulk, now)
    };
    assert!(!is_refused(1, 1), "a burst");
    assert!(is_refused(3, 3));
    assert!(!is_refused(3, 0), "an unresponsive node");
}

#[test]
fn requests_wait_for_the_handshake() {
    let mut bed = Bed::new();
    bed.ask(RequestKind::Exists, 3);
    assert_eq!(
        (bed.connection.requests.len(), bed.connection.waiting.len()),
        (0, 1)
    );
    let failure = bed
        .tell(Kind::ExistsAnswer, 1, &[0], 0)
        .err()
        .expect("refused");
    assert!(
        matches!(failure, ConnectionFailure::Protocol(_)),
        "{failure}"
    );
}

#[test]
fn an_answer_fills_its_request() {
    let mut bed = Bed::ready();
    let number = bed.ask(RequestKind::Exists, 10);
    let events = bed
        .tell(Kind::ExistsAnswer, number, &[0b101, 0b10], 0)
        .expect("an answer");
    let [ConnectionEvent::Finished(request, Outcome::Answered)] = &events[..] else {
        panic!("not one finished request");
    };
    let hits: Vec<usize> = (0..10)
        .filter(|key| request.results[*key] == Some(KeyStatus::Hit))
        .collect();
    assert_eq!(hits, [0, 2, 9]);
    assert_eq!(bed.connection.load(), 0);
}

#[test]
fn no_request_is_lost_when_its_answer_is_wrong() {
    let mut short = Vec::new();
    PutDone::push(&mut short, KeyStatus::Hit);
    let mut wrong_size = Vec::new();
    for _ in 0..2 {
        let answer = BlockAnswer {
            status: KeyStatus::Hit,
            crc: 0,
            write_id: 0,
        };
        GetAnswer::push(&mut wrong_size, &answer);
    }
    let lies: &[(RequestKind, Kind, &[u8], u64)] = &[
        (RequestKind::Exists, Kind::ExistsAnswer, &[0, 0], 0),
        (RequestKind::Exists, Kind::GetAnswer, &[], 0),
        (RequestKind::Delete, Kind::DeleteAnswer, &short, 0),
        (RequestKind::Delete, Kind::DeleteAnswer, &[255, 255], 0),
        (RequestKind::Stat, Kind::StatAnswer, &[1; 39], 0),
        (RequestKind::Get, Kind::GetAnswer, &wrong_size, 7),
        (RequestKind::Get, Kind::Located, &[0; 48], 0),
        (RequestKind::Put, Kind::PutGrant, &[0, 9], 0),
    ];
    for (request, answer, body, payload_bytes) in lies {
        let mut bed = Bed::ready();
        let number = bed.ask(*request, 2);
        let told = bed.tell(*answer, number, body, *payload_bytes);
        assert!(told.is_err(), "{request:?} answered by {answer:?}");
        let requests = bed.connection.into_requests();
        assert_eq!(requests.len(), 1, "{request:?} answered by {answer:?}");
    }
}

#[test]
fn any_bytes_at_all_end_the_connection_or_are_waited_for() {
    let seed = 20_261_122;
    println!("seed {seed}");
    let mut random = Random::new(seed);
    for round in 0..3000 {
        let mut bed = Bed::ready();
        let number = bed.ask(RequestKind::Exists, 40);
        let mut header = Header::new(Kind::ExistsAnswer, number);
        header.epoch = random.next();
        let mut bytes = Vec::new();
        header.encode(&[0x5A; 5], &mut bytes);
        for _ in 0..=random.next() % 3 {
            let at = (random.next() % bytes.len() as u64) as usize;
            bytes[at] ^= 1 << (random.next() % 8);
        }
        bytes.truncate(bytes.len() - (random.next() % 4) as usize);
        // Twice the same bit may give the frame back; what counts is that nothing is lost.
        let finished = bed.tell_bytes(&bytes).map_or(0, |events| events.len());
        let left = bed.connection.into_requests().len();
        assert_eq!(finished + left, 1, "round {round} of seed {seed}");
    }
}

#[test]
fn an_abandoned_request_takes_its_answer_and_nothing_else() {
    let mut bed = Bed::ready();
    let number = bed.ask(RequestKind::Exists, 8);
    let mut taken = Vec::new();
    bed.connection
        .abandon(77, &mut taken)
        .expect("nothing in mid-payload");
    assert_eq!(taken.len(), 1);
    assert!(bed.connection.asked_at(77).is_none());
    let events = bed
        .tell(Kind::ExistsAnswer, number, &[255], 0)
        .expect("an answer");
    let [ConnectionEvent::Finished(request, _)] = &events[..] else {
        panic!("not one finished request");
    };
    assert!(request.abandoned);
    bed.ask(RequestKind::Exists, 8);
    let failure = bed
        .tell(Kind::ExistsAnswer, number, &[255], 0)
        .err()
        .expect("refused");
    assert!(
        matches!(failure, ConnectionFailure::Protocol(_)),
        "{failure}"
    );
}

#[test]
fn requests_beyond_the_nodes_limit_wait() {
    let mut bed = Bed::ready();
    for _ in 0..REQUESTS_IN_FLIGHT_MAX + 10 {
        bed.ask(RequestKind::Exists, 1);
    }
    assert_eq!(
        bed.connection.requests.len(),
        REQUESTS_IN_FLIGHT_MAX as usize - RESERVED_REQUESTS
    );
    assert_eq!(bed.connection.load(), REQUESTS_IN_FLIGHT_MAX as usize + 10);
}

#[test]
fn small_blocks_count_for_what_their_node_charges() {
    let mut bed = Bed::ready();
    // 600 KiB each by the node's count, of the 1 MiB that it grants.
    let first = bed.ask_for(RequestKind::Put, 600, 64);
    bed.ask_for(RequestKind::Put, 600, 64);
    assert_eq!(
        (bed.connection.requests.len(), bed.connection.waiting.len()),
        (1, 1)
    );
    let mut body = Vec::new();
    for _ in 0..600 {
        PutDone::push(&mut body, KeyStatus::Stored);
    }
    bed.tell(Kind::PutDone, first, &body, 0).expect("an answer");
    bed.ask(RequestKind::Exists, 1);
    assert_eq!(
        (bed.connection.requests.len(), bed.connection.waiting.len()),
        (2, 0)
    );
}

#[test]
fn a_node_is_asked_for_more_when_little_is_still_to_come() {
    let mut bed = Bed::ready();
    let first = bed.ask_for(RequestKind::Get, 1, 1 << 20);
    let second = bed.ask_for(RequestKind::Get, 1, 1 << 20);
    assert_eq!(bed.ask_for(RequestKind::Get, 1, 1 << 20), second);
    assert_eq!(
        (bed.connection.requests.len(), bed.connection.waiting.len()),
        (2, 1)
    );
    // What waits is as late as what the node owes.
    let (held, asked) = (&bed.connection.waiting[0], &bed.connection.requests[0]);
    let since = bed.connection.expected_since(held, Instant::now());
    assert_eq!(since, (asked.sent_at.expect("sent"), 1 << 20));
    let mut header = Header::new(Kind::GetAnswer, first);
    header.status = AnswerStatus::Busy;
    let (mut words, mut refusal) = (Vec::new(), Vec::new());
    Refusal::encode("no room", &mut words);
    header.encode(&words, &mut refusal);
    bed.tell_bytes(&refusal).expect("a refusal");
    bed.ask_for(RequestKind::Get, 1, 1 << 19);
    assert_eq!(bed.connection.waiting.len(), 1);
    let mut small = Bed::ready();
    for _ in 0..9 {
        small.ask_for(RequestKind::Get, 1, 1 << 10);
    }
    assert!(small.connection.waiting.is_empty());
}

#[test]
fn what_a_node_says_of_an_earlier_queue_pair_is_not_taken_for_the_next() {
    let mut bed = Bed::ready();
    let body = [[0; 26].as_slice(), &[5], &[0; 21]].concat();
    let endpoint = Endpoint::decode(&body).expect("an endpoint");
    let [first, second] = [1, 2].map(|pair| {
        bed.connection.end_queue_pair();
        bed.connection.queue_pair = Some(QueuePair::new(pair));
        bed.connection.rdma_opened(1, &endpoint, 1, Instant::now());
        bed.connection.number
    });
    let events = bed
        .tell(Kind::ConnectAnswer, first, &body, 0)
        .expect("an answer");
    assert!(matches!(&events[..], [ConnectionEvent::Finished(request, _)] if request.abandoned));
    let mut why = Vec::new();
    Refusal::encode("silent", &mut why);
    assert!(
        bed.tell(Kind::QueuePairEnded, 0, &why, 0)
            .expect("a word")
            .is_empty()
    );
    let events = bed
        .tell(Kind::ConnectAnswer, second, &body, 0)
        .expect("an answer");
    assert!(matches!(events[0], ConnectionEvent::Connect(2, _)));
}

#[test]
fn queue_pairs_that_fail_in_a_row_are_tried_less_and_less_often() {
    let mut backoff = Backoff::default();
    let mut now = Instant::now();
    let pauses_s = [1, 1, 1, 1, 1, 1, 1, 600].map(|lived_s| {
        now += Duration::from_secs(lived_s);
        let pause = backoff.after_failure(now);
        now += pause;
        pause.as_secs()
    });
    assert_eq!(pauses_s, [1, 2, 4, 8, 16, 30, 30, 1]);
}
