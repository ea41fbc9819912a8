//! The protobuf messages of a new inline file. Field numbers are those of namespace.proto.

const KIND_FILE: u64 = 1;
const MODE: u64 = 0o644;

/// A put with nothing but a path and inline content.
#[derive(Debug)]
pub struct SmallFile<'a> {
    /// The id of its volume.
    pub volume: u64,
    /// The number of its inode.
    pub number: u64,
    /// The position of its change.
    pub position: u64,
    /// Unix time.
    pub now_ms: u64,
    /// Its path within the volume.
    pub path: &'a str,
    /// Its bytes.
    pub content: &'a [u8],
}

/// What a put stores and returns.
#[derive(Debug)]
pub struct EncodedFile {
    /// An `Inode`.
    pub inode: Vec<u8>,
    /// A `ChangeRecord`.
    pub change: Vec<u8>,
    /// A `BatchResults` with one result. Several can be concatenated.
    pub result: Vec<u8>,
}

impl SmallFile<'_> {
    /// Returns nothing if the time does not fit an inode.
    #[must_use]
    pub fn encode(&self) -> Option<EncodedFile> {
        let now_ns = self.now_ms.checked_mul(1_000_000)?;
        i64::try_from(now_ns).ok()?;
        let (etag, size) = (
            format!("{:x}-{:x}", self.volume, self.position),
            self.content.len() as u64,
        );
        let inode = |inline: &[u8]| {
            Message::new()
                .number(1, KIND_FILE)
                .number(2, size)
                .number(3, MODE)
                .number(6, now_ns)
                .number(7, now_ns)
                .number(8, now_ns)
                .number(9, 1)
                .bytes(10, etag.as_bytes())
                .bytes(14, inline)
                .number(22, self.now_ms)
        };
        let change = Message::new()
            .bytes(2, b"put")
            .bytes(3, self.path.as_bytes())
            .bytes(5, etag.as_bytes())
            .number(6, size)
            .number(7, self.now_ms)
            .number(8, self.number);
        let entry = Message::new()
            .bytes(1, self.path.as_bytes())
            .number(2, self.number)
            .bytes(3, &inode(b"").0);
        let result = Message::new().bytes(2, &entry.0);
        Some(EncodedFile {
            inode: inode(self.content).0,
            change: change.0,
            result: Message::new().bytes(1, &result.0).0,
        })
    }
}

/// Leaves out zeros and empty strings, as proto3 does.
struct Message(Vec<u8>);

impl Message {
    fn new() -> Self {
        Self(Vec::with_capacity(128))
    }

    fn number(mut self, field: u64, value: u64) -> Self {
        if value != 0 {
            self.varint(field << 3);
            self.varint(value);
        }
        self
    }

    fn bytes(mut self, field: u64, value: &[u8]) -> Self {
        if !value.is_empty() {
            self.varint(field << 3 | 2);
            self.varint(value.len() as u64);
            self.0.extend_from_slice(value);
        }
        self
    }

    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        self.0.push(value.to_le_bytes()[0]);
    }
}
