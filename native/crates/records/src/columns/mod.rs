//! Turns record batches into columns, and their JSON values into typed columns.

mod column;
mod json;
mod scalars;

use std::ops::Range;

pub use column::{Column, Kind};
use json::{CELL_BYTES, Misfit, read_object};

use crate::Error;
use crate::batch::{Batch, Record};

const BYTE_ORDER_MARK: &[u8] = b"\xEF\xBB\xBF";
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
    /// A struct with the fields of the values, if they are read as JSON.
    fields: Option<Column>,
    field_count: usize,
    room: usize,
    expanded_bytes_max: usize,
    /// The maximum number of records to collect.
    pub rows_max: usize,
    /// If set, no value is parsed as JSON, and every record gets this text as its error.
    pub refusal: Option<String>,
}

impl RecordColumns {
    /// Creates columns that hold about `bytes_max` (below 1 GiB), and always at least one record.
    ///
    /// With `fields`, a value that is a JSON object is split into those columns and into new ones.
    /// A value that does not fit them stays in `value`, and `error` has the reason.
    pub fn new(fields: Option<Column>, bytes_max: usize, expanded_bytes_max: usize) -> Self {
        let plain = |name, kind| Column::new(name, kind, Vec::new());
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
            field_count: fields.as_ref().map_or(0, |it| it.count() - 1),
            fields,
            room: bytes_max,
            expanded_bytes_max,
            rows_max: usize::MAX,
            refusal: None,
        }
    }

    /// Adds the records whose offsets are in `offsets`, from concatenated batches. If the columns
    /// fill up, returns the offset of the first record that was not added.
    ///
    /// With `fields`, a batch that cannot be decoded becomes one row, with its bytes as the value.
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
                        if !self.add_record(partition, offset, &record) {
                            return Ok(Some(offset));
                        }
                    }
                }
                Err(error) if self.fields.is_some() => {
                    let offset = batch.offset().max(offsets.start);
                    if !self.take_room(batch.0.len()) {
                        return Ok(Some(offset));
                    }
                    let reason = format!("the value is a record batch that is not valid: {error}");
                    self.end_row(partition, offset, &Record::holding(batch.0), Some(&reason));
                }
                Err(error) => return Err(Error::Batch(batch.offset(), Box::new(error))),
            }
        }
        Ok(None)
    }

    /// Returns the columns of the records. If values were parsed as JSON, the last is their struct.
    pub fn finish(self) -> Vec<Column> {
        let place = [self.partition, self.offset, self.timestamp];
        let content = [self.key, self.value, self.headers, self.error];
        place
            .into_iter()
            .chain(content)
            .chain(self.fields)
            .collect()
    }

    fn take_room(&mut self, bytes: usize) -> bool {
        let needed = RECORD_BYTES + CELL_BYTES * self.field_count + bytes;
        let rows = self.offset.len();
        let has_room = (needed <= self.room && rows < self.rows_max) || rows == 0;
        self.room = self.room.saturating_sub(needed);
        has_room
    }

    fn add_record(&mut self, partition: i32, offset: u64, record: &Record<'_>) -> bool {
        let (rows, mut reason) = (self.offset.len(), self.refusal.clone());
        let bytes = record.bytes.len() + 3 * CELL_BYTES * record.headers().count();
        if rows >= self.rows_max {
            return false;
        }
        let json = record
            .value
            .map(|it| it.strip_prefix(BYTE_ORDER_MARK).unwrap_or(it));
        let object = json.filter(|it| it.trim_ascii_start().starts_with(b"{"));
        if let (Some(fields), Some(object), None) = (&mut self.fields, object, &reason) {
            let others = RECORD_BYTES + bytes - object.len();
            let room = self.room.saturating_sub(others);
            match read_object(fields, object, room, self.field_count) {
                Ok(left) => {
                    (self.room, self.field_count) = left;
                    self.end_row(
                        partition,
                        offset,
                        &Record {
                            value: None,
                            ..*record
                        },
                        None,
                    );
                    return true;
                }
                Err(misfit) => {
                    fields.forget(rows);
                    fields.resize(rows);
                    if matches!(misfit, Misfit::Full) && rows > 0 {
                        return false;
                    }
                    reason = Some(misfit.reason());
                }
            }
        }
        let has_room = self.take_room(bytes + reason.as_ref().map_or(0, String::len));
        if has_room {
            self.end_row(partition, offset, record, reason.as_deref());
        }
        has_room
    }

    fn end_row(&mut self, partition: i32, offset: u64, record: &Record<'_>, error: Option<&str>) {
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
        if let Some(fields) = self
            .fields
            .as_mut()
            .filter(|it| it.len() < self.offset.len())
        {
            fields.push_or_null(None);
        }
    }
}
