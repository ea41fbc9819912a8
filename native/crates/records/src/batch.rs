//! The header and the records of a batch.

use std::borrow::Cow;

use holdfast_checksum::crc32c;

use crate::{Codec, Error};

// Where the fields of the header start. All are big endian.
const OFFSET: usize = 0;
pub(crate) const LENGTH: usize = 8;
const CRC: usize = 17;
const ATTRIBUTES: usize = 21;
pub(crate) const LAST_OFFSET_DELTA: usize = 23;
const FIRST_TIMESTAMP: usize = 27;
pub(crate) const TIMESTAMP_MAX: usize = 35;
pub(crate) const RECORDS: usize = 57;
pub(crate) const HEADER_BYTES: usize = 61;
/// The offset after the length field. A batch's stated length counts the bytes from here on.
pub(crate) const LENGTH_END: usize = 12;
const LOG_APPEND_TIME: u16 = 0x08;
const NO_TIMESTAMP: i64 = -1;

/// The bytes of one batch, which have a complete header and match its stated length.
#[derive(Clone, Copy)]
pub(crate) struct Batch<'a>(pub &'a [u8]);

/// One record of a batch.
pub struct Record<'a> {
    /// The whole encoded record, including its length prefix.
    pub bytes: &'a [u8],
    pub(crate) offset_delta: i32,
    /// The Unix time in milliseconds.
    pub timestamp: i64,
    /// The key, unless it is null.
    pub key: Option<&'a [u8]>,
    /// The value, unless it is null.
    pub value: Option<&'a [u8]>,
    /// The encoded headers (pairs of name and value), without their count.
    pub header_bytes: &'a [u8],
}

impl<'a> Record<'a> {
    /// Returns a record that has only a value.
    pub fn holding(value: &'a [u8]) -> Self {
        Self {
            bytes: value,
            offset_delta: 0,
            timestamp: NO_TIMESTAMP,
            key: None,
            value: Some(value),
            header_bytes: &[],
        }
    }

    /// Returns the name and the value of each header.
    pub fn headers(&self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> {
        let mut rest = Cursor(self.header_bytes);
        std::iter::from_fn(move || Some((rest.sized()??, rest.sized()?)))
    }
}

impl<'a> Batch<'a> {
    /// Returns the batch with which `data` starts.
    pub fn first_of(data: &'a [u8]) -> Result<Self, Error> {
        let header = Self(data.get(..HEADER_BYTES).ok_or(Error::Framing)?);
        let length = LENGTH_END + u32::from_be_bytes(header.field(LENGTH)) as usize;
        let is_whole = (HEADER_BYTES..=data.len()).contains(&length) && header.count() > 0;
        is_whole
            .then(|| Self(&data[..length]))
            .ok_or(Error::Framing)
    }

    fn field<const BYTES: usize>(self, start: usize) -> [u8; BYTES] {
        std::array::from_fn(|index| self.0[start + index])
    }

    pub fn offset(self) -> u64 {
        u64::from_be_bytes(self.field(OFFSET))
    }

    pub fn count(self) -> i32 {
        i32::from_be_bytes(self.field(RECORDS))
    }

    pub fn last_offset_delta(self) -> i32 {
        i32::from_be_bytes(self.field(LAST_OFFSET_DELTA))
    }

    fn attributes(self) -> u16 {
        u16::from_be_bytes(self.field(ATTRIBUTES))
    }

    pub fn codec(self) -> Result<Codec, Error> {
        Codec::of(self.attributes())
    }

    pub fn verify(self) -> Result<(), Error> {
        let is_intact = crc32c(&self.0[ATTRIBUTES..]) == u32::from_be_bytes(self.field(CRC));
        is_intact.then_some(()).ok_or(Error::Checksum)
    }

    /// Returns the batch's records, decompressed.
    pub fn body(self, expanded_bytes_max: usize) -> Result<Cow<'a, [u8]>, Error> {
        self.codec()?
            .decompress(&self.0[HEADER_BYTES..], expanded_bytes_max)
    }

    /// Returns the records of `body` with their offsets.
    pub fn records<'b>(
        self,
        mut body: &'b [u8],
    ) -> impl Iterator<Item = Result<(u64, Record<'b>), Error>> + use<'b> {
        let header = self.field(0);
        (0..self.count() as u32).map(move |index| take_record(&header, &mut body, index))
    }

    /// Calls `visit` with each record of `body`, and checks that they are in order and fill it.
    pub fn each_record<'b>(
        self,
        body: &'b [u8],
        mut visit: impl FnMut(Record<'b>),
    ) -> Result<(), Error> {
        let (count, last) = (self.count() as u32, self.last_offset_delta());
        let (mut length, mut previous) = (0, -1);
        for (index, found) in (0..).zip(self.records(body)) {
            let (_, record) = found?;
            if record.offset_delta <= previous || last < record.offset_delta {
                return Err(Error::Record(index));
            }
            (length, previous) = (length + record.bytes.len(), record.offset_delta);
            visit(record);
        }
        let is_all = length == body.len() && previous == last;
        is_all.then_some(()).ok_or(Error::Record(count - 1))
    }
}

/// Takes record `index` of a batch from the front of `rest`, and returns it with its offset.
/// Records are numbered consecutively, unless the batch has gaps. Then their offset deltas count.
#[inline]
pub fn take_record<'a>(
    header: &[u8; HEADER_BYTES],
    rest: &mut &'a [u8],
    index: u32,
) -> Result<(u64, Record<'a>), Error> {
    let batch = Batch(header);
    let Some(mut record) = Cursor(rest).record(i64::from_be_bytes(batch.field(FIRST_TIMESTAMP)))
    else {
        return Err(Error::Record(index));
    };
    *rest = &rest[record.bytes.len()..];
    if batch.attributes() & LOG_APPEND_TIME != 0 {
        record.timestamp = i64::from_be_bytes(batch.field(TIMESTAMP_MAX));
    }
    let delta = match batch.count() <= batch.last_offset_delta() {
        true => record.offset_delta as u32,
        false => index,
    };
    Ok((batch.offset().wrapping_add(delta.into()), record))
}

struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn record(&mut self, first_timestamp: i64) -> Option<Record<'a>> {
        let start = self.0;
        let mut fields = Cursor(self.sized()??);
        fields.0.split_off_first()?; // The attributes of a record are unused.
        let mut record = Record {
            bytes: &start[..start.len() - self.0.len()],
            timestamp: first_timestamp.wrapping_add(fields.varint()?),
            offset_delta: fields.varint()?.try_into().ok()?,
            key: fields.sized()?,
            value: fields.sized()?,
            header_bytes: &[],
        };
        let headers = u32::try_from(fields.varint()?).ok()?;
        record.header_bytes = fields.0;
        for _ in 0..headers {
            fields.sized()??; // The name of a header is never null.
            fields.sized()?;
        }
        fields.0.is_empty().then_some(record)
    }

    /// Reads a length and that many bytes. The inner option is empty for a null.
    fn sized(&mut self) -> Option<Option<&'a [u8]>> {
        match usize::try_from(self.varint()?) {
            Ok(length) => self.0.split_off(..length).map(Some),
            Err(_) => Some(None),
        }
    }

    fn varint(&mut self) -> Option<i64> {
        let mut zigzag = 0u64;
        for shift in (0..70).step_by(7) {
            let byte = *self.0.split_off_first()?;
            zigzag |= u64::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Some((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
            }
        }
        None
    }
}

pub(crate) fn set(batch: &mut [u8], start: usize, value: &[u8]) {
    batch[start..start + value.len()].copy_from_slice(value);
}

pub(crate) fn seal(batch: &mut [u8]) {
    let crc = crc32c(&batch[ATTRIBUTES..]);
    set(batch, CRC, &crc.to_be_bytes());
}

/// Facts computed from a batch's records, because its header cannot be trusted for them.
pub struct Contents {
    /// The smallest timestamp of the records that have one, or `i64::MAX` if none has.
    pub timestamp_min: i64,
    /// The largest timestamp of the records, or -1 if none has one.
    pub timestamp_max: i64,
    /// Whether a record has no key.
    pub lacks_key: bool,
}

/// Checks every record of one batch.
pub fn inspect(data: &[u8], expanded_bytes_max: usize) -> Result<Contents, Error> {
    let batch = Batch::first_of(data)?;
    let mut contents = Contents {
        timestamp_min: i64::MAX,
        timestamp_max: NO_TIMESTAMP,
        lacks_key: false,
    };
    batch.each_record(&batch.body(expanded_bytes_max)?, |record| {
        if record.timestamp != NO_TIMESTAMP {
            contents.timestamp_min = contents.timestamp_min.min(record.timestamp);
        }
        contents.timestamp_max = contents.timestamp_max.max(record.timestamp);
        contents.lacks_key |= record.key.is_none();
    })?;
    Ok(contents)
}

/// The metadata of a topic segment, from which its batches get their offsets.
pub struct Placement {
    /// The offset of the segment's first batch.
    pub start_offset: u64,
    /// The offset after the segment's last record.
    pub end_offset: u64,
    /// Whether the batches already have their offsets, which may have gaps.
    pub has_offsets: bool,
    /// The log append time that replaces the records' timestamps, if any.
    pub append_time_ms: Option<i64>,
}

/// Writes offsets and the append time into the batches of a topic segment. Returns the byte
/// position and the offset at which each batch ends.
pub fn place(data: &mut [u8], segment: &Placement) -> Result<Vec<(usize, u64)>, Error> {
    let (mut position, mut next, mut ends) = (0, segment.start_offset, Vec::new());
    while position < data.len() {
        let batch = Batch::first_of(&data[position..])?;
        let (offset, span) = match segment.has_offsets {
            true => (batch.offset(), i64::from(batch.last_offset_delta()) + 1),
            false => (next, i64::from(batch.count())),
        };
        if !(next..segment.end_offset).contains(&offset) || span < 1 {
            return Err(Error::Framing);
        }
        // A damaged batch keeps its wrong checksum, so that its reader notices.
        let time_ms = segment.append_time_ms.filter(|_| batch.verify().is_ok());
        let (end, attributes) = (position + batch.0.len(), batch.attributes());
        let bytes = &mut data[position..end];
        set(bytes, OFFSET, &offset.to_be_bytes());
        if let Some(time_ms) = time_ms {
            let attributes = attributes | LOG_APPEND_TIME;
            set(bytes, ATTRIBUTES, &attributes.to_be_bytes());
            set(bytes, TIMESTAMP_MAX, &time_ms.to_be_bytes());
            seal(bytes);
        }
        (position, next) = (end, offset.saturating_add(span as u64));
        ends.push((position, next));
    }
    (next == segment.end_offset)
        .then_some(ends)
        .ok_or(Error::Framing)
}
