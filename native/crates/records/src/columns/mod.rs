//! Turns record batches into columns, and JSON values into typed columns.

mod column;
mod json;
mod scalars;
mod shape;
mod values;

use std::ops::Range;

pub use column::{Column, Kind};
pub use shape::Shape;
pub use values::ValueColumns;

use crate::Error;
use crate::batch::{Batch, Record};

/// The bytes that each value or null is charged against the size limit, on top of its text.
const CELL_BYTES: usize = 8;
/// The bytes that each record is charged for its fixed columns, on top of its own size.
const RECORD_BYTES: usize = 5 * CELL_BYTES;

/// Collects the records of any number of batches into columns.
pub struct RecordColumns {
    partition: Column,
    offset: Column,
    timestamp: Column,
    key: Column,
    value: Column,
    headers: Column,
    error: Column,
    room: usize,
    expanded_bytes_max: usize,
    /// The maximum number of records to collect.
    pub rows_max: usize,
    /// Whether a batch that cannot be decoded becomes one row, with its bytes as the value.
    pub keeps_bad_batches: bool,
}

impl RecordColumns {
    /// Creates columns that hold about `bytes_max` (below 1 GiB), and always at least one record.
    pub fn new(bytes_max: usize, expanded_bytes_max: usize) -> Self {
        let plain = Column::plain;
        let pair = vec![plain("key", Kind::String), plain("value", Kind::Binary)];
        let header = Column::new("element", Kind::Struct, pair);
        Self {
            partition: plain("partition", Kind::Int),
            offset: plain("offset", Kind::Long),
            timestamp: plain("timestamp", Kind::Long),
            key: plain("key", Kind::Binary),
            value: plain("value", Kind::Binary),
            headers: Column::new("headers", Kind::List, vec![header]),
            error: plain("error", Kind::String),
            room: bytes_max,
            expanded_bytes_max,
            rows_max: usize::MAX,
            keeps_bad_batches: false,
        }
    }

    /// Adds the records whose offsets are in `offsets`, from concatenated batches. If the columns
    /// fill up, returns the offset of the first record that was not added.
    pub fn add(
        &mut self,
        mut data: &[u8],
        partition: i32,
        offsets: Range<u64>,
    ) -> Result<Option<u64>, Error> {
        while !data.is_empty() {
            let batch = Batch::first_of(data)?;
            data = &data[batch.0.len()..];
            let last = batch
                .offset()
                .saturating_add_signed(batch.last_offset_delta().into());
            if last < offsets.start || offsets.end <= batch.offset() {
                continue;
            }
            let body = batch
                .verify()
                .and_then(|()| batch.body(self.expanded_bytes_max));
            let checked = body.and_then(|body| {
                let problem = batch.records(&body).find_map(Result::err);
                problem.map_or(Ok(body), Err)
            });
            match checked {
                Ok(body) => {
                    let records = batch.records(&body).flatten();
                    for (offset, record) in records.filter(|it| offsets.contains(&it.0)) {
                        let cells = 3 * record.headers().count();
                        if !self.take_room(record.bytes.len() + CELL_BYTES * cells) {
                            return Ok(Some(offset));
                        }
                        self.push(partition, offset, &record, None);
                    }
                }
                Err(error) if self.keeps_bad_batches => {
                    let offset = batch.offset().max(offsets.start);
                    if !self.take_room(batch.0.len()) {
                        return Ok(Some(offset));
                    }
                    let reason = format!("the value is a record batch that is not valid: {error}");
                    self.push(partition, offset, &Record::holding(batch.0), Some(&reason));
                }
                Err(error) => return Err(Error::Batch(batch.offset(), Box::new(error))),
            }
        }
        Ok(None)
    }

    /// Returns the columns of the records.
    pub fn finish(self) -> Vec<Column> {
        let place = [self.partition, self.offset, self.timestamp];
        let content = [self.key, self.value, self.headers, self.error];
        place.into_iter().chain(content).collect()
    }

    fn take_room(&mut self, bytes: usize) -> bool {
        let needed = RECORD_BYTES + bytes;
        let rows = self.offset.len();
        let has_room = (needed <= self.room && rows < self.rows_max) || rows == 0;
        self.room = self.room.saturating_sub(needed);
        has_room
    }

    fn push(&mut self, partition: i32, offset: u64, record: &Record<'_>, error: Option<&str>) {
        self.partition.push(&partition.to_le_bytes());
        self.offset.push(&offset.to_le_bytes());
        self.timestamp.push(&record.timestamp.to_le_bytes());
        self.key.push_or_null(record.key);
        self.value.push_or_null(record.value);
        self.error.push_or_null(error.map(str::as_bytes));
        let header = &mut self.headers.children[0];
        for (name, value) in record.headers() {
            header.children[0].push(String::from_utf8_lossy(name).as_bytes());
            header.children[1].push_or_null(value);
            header.push(&[]);
        }
        self.headers.push(&[]);
    }
}
