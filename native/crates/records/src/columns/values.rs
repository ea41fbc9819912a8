//! Splits JSON values into the columns of a table, and notes what does not fit them.

use std::collections::HashMap;

use super::CELL_BYTES;
use super::column::{Column, Kind};
use super::json::{Reader, Stop, parser};
use super::shape::Shape;

const BYTE_ORDER_MARK: &[u8] = b"\xEF\xBB\xBF";
/// The bytes that each field of a shape is charged against the size limit.
const SHAPE_BYTES: usize = 512;
/// The most misfits that the error of one row describes.
const REASONS_MAX: usize = 4;
const NOT_UNICODE: &str = "the value has text that is not valid Unicode, which became U+FFFD";

/// Collects JSON objects into columns. Any other value gets a row of nulls.
///
/// Only `fields` gets each row at once. The other columns are mostly null, and are filled up later.
pub struct ValueColumns {
    fields: Column,
    /// A map of the top-level fields that have no column.
    extra: Column,
    error: Column,
    /// A list of the top-level columns that lack a value which did not fit.
    misfits: Column,
    /// The values that inferred columns could not take, and the new fields of structs, by id.
    shapes: HashMap<i32, Shape>,
    room: usize,
}

impl ValueColumns {
    /// Creates columns that hold about `bytes_max` (below 1 GiB), and always at least one row.
    pub fn new(fields: Vec<Column>, bytes_max: usize) -> Self {
        let plain = Column::plain;
        let pair = vec![plain("key", Kind::String), plain("value", Kind::Json)];
        Self {
            fields: Column::new("fields", Kind::Struct, fields),
            extra: Column::new("extra", Kind::Map, pair),
            error: plain("error", Kind::String),
            misfits: Column::new("misfits", Kind::List, vec![plain("element", Kind::String)]),
            shapes: HashMap::new(),
            room: bytes_max,
        }
    }

    /// Adds a row, unless the columns are full. Returns whether it did.
    pub fn add(&mut self, text: &[u8]) -> bool {
        let (rows, text) = (
            self.fields.len(),
            text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text),
        );
        let mut result = match text.trim_ascii_start().starts_with(b"{") {
            true => self.add_object(text, None),
            false => Ok(()),
        };
        if let Err(Stop::Syntax(_) | Stop::Encoding) = result
            && let repaired = with_valid_unicode(text)
            && repaired.as_bytes() != text
        {
            self.resize(rows);
            result = self.add_object(repaired.as_bytes(), Some(NOT_UNICODE));
        }
        if let Err(stop) = &result {
            self.resize(rows);
            self.error.push(stop.to_string().as_bytes());
        }
        if self.fields.len() == rows {
            self.room = self.room.saturating_sub(CELL_BYTES * self.fields.count());
            self.fields.push_or_null(None);
        }
        let fits = rows == 0 || (self.room > 0 && !matches!(result, Err(Stop::Full)));
        if !fits {
            self.resize(rows);
        }
        fits
    }

    /// Returns the struct of the fields, the extra fields, the errors and the misfits, and also the
    /// shapes of what did not fit. The shape with the id 0 has the new top-level fields.
    pub fn finish(mut self) -> (Vec<Column>, HashMap<i32, Shape>) {
        self.resize(self.fields.len());
        (
            vec![self.fields, self.extra, self.error, self.misfits],
            self.shapes,
        )
    }

    fn resize(&mut self, rows: usize) {
        self.fields.resize(rows);
        self.extra.resize(rows);
        self.error.resize(rows);
        self.misfits.resize(rows);
    }

    /// After an error, the columns hold a partial row.
    fn add_object(&mut self, text: &[u8], warning: Option<&str>) -> Result<(), Stop> {
        let mut reader = Reader::new(text, self.room)?;
        reader.record(&mut self.fields, &mut self.extra)?;
        // Only valid JSON may change the table's columns, so the shapes grow after the whole record.
        let mut count = 0;
        for finding in &reader.findings {
            let mut shape = self.shapes.entry(finding.column).or_default();
            if let Some((name, width)) = &finding.field {
                shape.width = shape.width.max(*width);
                shape = shape.field(name, &mut count);
            }
            shape.add(&mut parser(finding.text), 0, &mut count)?;
        }
        self.room = reader.room.saturating_sub(SHAPE_BYTES * count);
        if warning.is_some() || !reader.misfits.is_empty() {
            let reasons = reader.misfits.iter().map(|it| it.1.as_str());
            let reasons: Vec<_> = warning
                .into_iter()
                .chain(reasons)
                .take(REASONS_MAX)
                .collect();
            self.error.resize(self.fields.len() - 1);
            self.misfits.resize(self.fields.len() - 1);
            self.error.push(reasons.join("; ").as_bytes());
            for (name, _) in &reader.misfits {
                self.misfits.children[0].push(name.as_bytes());
            }
            self.misfits.push(&[]);
        }
        Ok(())
    }
}

/// Replaces bytes that are not UTF-8, and escapes of half a surrogate pair. JavaScript writes such an
/// escape for a string that was cut within an emoji.
fn with_valid_unicode(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    let unit = |at: &str| u16::from_str_radix(at.strip_prefix(r"\u")?.get(..4)?, 16).ok();
    let (mut rest, mut repaired) = (&*text, String::new());
    while let Some(at) = rest.find('\\') {
        let (before, escape) = rest.split_at(at);
        let (length, replacement) = match (unit(escape), escape.get(6..).and_then(unit)) {
            (Some(0xD800..0xDC00), Some(0xDC00..0xE000)) => (12, None),
            (Some(0xD800..0xE000), _) => (6, Some("\u{FFFD}")),
            _ => (escape.ceil_char_boundary(2), None),
        };
        repaired.extend([before, replacement.unwrap_or(&escape[..length])]);
        rest = &escape[length..];
    }
    repaired + rest
}
