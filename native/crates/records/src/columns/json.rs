//! Reads one JSON object into the columns of a table. A value that does not fit becomes null.

use std::mem;

use foldhash::HashMap;
use jiter::{Jiter, JiterError, Peek};

use super::CELL_BYTES;
use super::column::{Column, Kind};
use super::scalars::{push_number, push_text};

/// Why a whole value was not read.
#[derive(Debug, thiserror::Error)]
pub(super) enum Stop {
    #[error("the value is not valid JSON: {0}")]
    Syntax(JiterError),
    #[error("the value is not UTF-8")]
    Encoding,
    #[error("the value is too large to be split into columns")]
    Full,
}

impl From<JiterError> for Stop {
    fn from(error: JiterError) -> Self {
        Self::Syntax(error)
    }
}

/// A value that asks for a wider type or a new field.
pub(super) struct Finding<'a> {
    /// The id of the column.
    pub column: i32,
    /// For a new field of a struct, its name and the number of fields in its object.
    pub field: Option<(String, usize)>,
    pub text: &'a [u8],
}

/// Reads the value of one record.
pub(super) struct Reader<'a> {
    text: &'a str,
    json: Jiter<'a>,
    /// The first misfit within the top-level field that is being read.
    misfit: Option<String>,
    /// The bytes that the columns may still take.
    pub room: usize,
    /// The name of each top-level column that lacks a value, and the reason.
    pub misfits: Vec<(String, String)>,
    pub findings: Vec<Finding<'a>>,
}

/// Returns a parser that also takes NaN and the infinities, as Python writes them.
pub(super) fn parser(text: &[u8]) -> Jiter<'_> {
    Jiter::new(text).with_allow_inf_nan()
}

impl<'a> Reader<'a> {
    pub fn new(text: &'a [u8], room: usize) -> Result<Self, Stop> {
        Ok(Self {
            text: str::from_utf8(text).map_err(|_| Stop::Encoding)?,
            json: parser(text),
            misfit: None,
            room: room.checked_sub(text.len()).ok_or(Stop::Full)?,
            misfits: Vec::new(),
            findings: Vec::new(),
        })
    }

    /// Adds a row to `fields`, and one to `extra` if some fields have no column.
    pub fn record(&mut self, fields: &mut Column, extra: &mut Column) -> Result<(), Stop> {
        self.json.peek()?;
        let others = self.fields(fields)?;
        self.json.finish()?;
        if !others.is_empty() {
            extra.resize(fields.len());
            for (name, text) in last_of_each(&others) {
                extra.children[0].push(name.as_bytes());
                extra.children[1].push(text.as_bytes());
            }
            extra.push(&[]);
        }
        fields.push(&[]);
        Ok(())
    }

    fn spend(&mut self, cells: usize) -> Result<(), Stop> {
        self.room = self
            .room
            .checked_sub(CELL_BYTES * cells)
            .ok_or(Stop::Full)?;
        Ok(())
    }

    fn note(&mut self, column: &Column, problem: impl FnOnce() -> String) {
        self.misfit
            .get_or_insert_with(|| format!("field {:?} {}", column.path, problem()));
    }

    /// Returns the text of the next value, and moves past it.
    fn skip(&mut self) -> Result<&'a str, Stop> {
        let (peek, start) = (self.json.peek()?, self.json.current_index());
        match peek.is_num() {
            true => _ = self.json.known_number_bytes(peek)?,
            false => self.json.known_skip(peek)?,
        }
        Ok(&self.text[start..self.json.current_index()])
    }

    /// Adds the next value to a column, or null if it does not fit.
    fn value(&mut self, column: &mut Column) -> Result<(), Stop> {
        let (peek, start, rows) = (self.json.peek()?, self.json.current_index(), column.len());
        self.spend(1)?;
        if peek == Peek::Null {
            self.json.known_null()?;
            return self.null(column);
        }
        if self.push(column, peek)? {
            return Ok(());
        }
        let text = self.json.slice_to_current(start);
        if column.is_inferred {
            self.findings.push(Finding {
                column: column.id,
                field: None,
                text,
            });
        }
        let found = match peek {
            Peek::Object => "an object",
            Peek::Array => "an array",
            Peek::String => "a string",
            Peek::True | Peek::False => "a boolean",
            _ => "a number",
        };
        let kind = column.kind.name();
        self.note(column, || {
            format!("has {found} that does not fit its type {kind}")
        });
        column.resize(rows);
        self.null(column)
    }

    fn null(&mut self, column: &mut Column) -> Result<(), Stop> {
        if column.is_required {
            self.note(column, || "is required, and has no value".to_owned());
        }
        self.spend(column.count())?;
        column.push_or_null(None);
        Ok(())
    }

    /// Consumes the next value. Returns false if it does not fit, and may then leave a partial row.
    fn push(&mut self, column: &mut Column, peek: Peek) -> Result<bool, Stop> {
        let starts = column.children.first().map_or(0, Column::len);
        match (peek, column.kind) {
            (Peek::Object, Kind::Struct) => {
                if let Some((name, _)) = self.fields(column)?.first() {
                    self.note(column, || {
                        format!("cannot get the field {:?}", shortened(name))
                    });
                }
            }
            (Peek::Object, Kind::Map) if !self.entries(column)? => return Ok(false),
            (Peek::Object, Kind::Map) => {}
            (Peek::Array, Kind::List) => {
                let mut next = self.json.known_array()?;
                while next.is_some() {
                    self.value(&mut column.children[0])?;
                    next = self.json.array_step()?;
                }
            }
            (Peek::String, kind) if kind != Kind::Json => {
                return Ok(push_text(column, self.json.known_str()?).is_some());
            }
            (_, kind) => {
                let text = self.skip()?;
                match (peek, kind) {
                    (_, Kind::Json) => column.push(text.as_bytes()),
                    (_, Kind::String) if !column.is_inferred => column.push(text.as_bytes()),
                    (Peek::True | Peek::False, Kind::Boolean) => {
                        column.push(&[u8::from(peek == Peek::True)]);
                    }
                    _ => return Ok(peek.is_num() && push_number(column, text).is_some()),
                }
                return Ok(true);
            }
        }
        column.push(&[]);
        let lacks_value = |it: &Column| it.is_required && it.valid[starts..].contains(&false);
        Ok(!column.children.iter().any(lacks_value))
    }

    /// Adds a row to each child of a struct. Returns the fields that have no column.
    fn fields(&mut self, parent: &mut Column) -> Result<Vec<(String, &'a str)>, Stop> {
        let (rows, mut expected, mut width) = (parent.len(), 0, 0);
        let (mut key, mut others) = (self.json.known_object()?, Vec::new());
        while let Some(name) = key {
            let mut order = (expected..parent.children.len()).chain(0..expected);
            match order.find(|&it| parent.children[it].name == name) {
                Some(index) => {
                    self.field(parent, index)?;
                    expected = index + 1;
                }
                None => others.push((name.to_owned(), self.skip()?)),
            }
            (key, width) = (self.json.next_key()?, width + 1);
        }
        let mut left = Vec::new();
        // Query engines ignore the case of names, so a field takes a column that is still free. In a
        // sparse object, the names are more likely data, such as tokens, and their case matters.
        let ignores_case = !parent.is_inferred || 4 * width >= parent.children.len();
        for (name, text) in others.into_iter().filter(|it| it.1 != "null") {
            let is_free = |it: &Column| it.len() == rows && it.name.eq_ignore_ascii_case(&name);
            if ignores_case && let Some(index) = parent.children.iter().position(is_free) {
                self.within(text, |reader| reader.field(parent, index))?;
            } else {
                self.spend(16)?;
                let (column, field) = (parent.id, Some((name.clone(), width)));
                self.findings.push(Finding {
                    column,
                    field,
                    text: text.as_bytes(),
                });
                left.push((name, text));
            }
        }
        for child in parent.children.iter_mut().filter(|it| it.len() == rows) {
            self.null(child)?;
        }
        Ok(left)
    }

    /// Reads one field of a struct. If it occurs twice, the last value counts, as in other parsers.
    fn field(&mut self, parent: &mut Column, index: usize) -> Result<(), Stop> {
        let (rows, is_top) = (parent.len(), parent.id == 0);
        let child = &mut parent.children[index];
        if child.len() > rows {
            child.resize(rows);
        }
        self.value(child)?;
        if is_top && let Some(reason) = self.misfit.take() {
            self.misfits.push((child.name.clone(), reason));
        }
        Ok(())
    }

    /// Returns false if the map only stands in for empty objects, and this one has a value.
    fn entries(&mut self, map: &mut Column) -> Result<bool, Stop> {
        let (mut key, mut entries) = (self.json.known_object()?, Vec::new());
        while let Some(name) = key {
            entries.push((name.to_owned(), self.skip()?));
            key = self.json.next_key()?;
        }
        if map.children[1].kind == Kind::Unknown && entries.iter().any(|it| it.1 != "null") {
            return Ok(false);
        }
        for (name, text) in last_of_each(&entries) {
            match push_text(&mut map.children[0], name) {
                Some(()) => self.within(text, |reader| reader.value(&mut map.children[1]))?,
                None => self.note(map, || format!("cannot take the key {:?}", shortened(name))),
            }
        }
        Ok(true)
    }

    /// Reads a value that was skipped.
    fn within(
        &mut self,
        text: &'a str,
        read: impl FnOnce(&mut Self) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let json = mem::replace(&mut self.json, parser(text.as_bytes()));
        let outer = (mem::replace(&mut self.text, text), json);
        read(self)?;
        (self.text, self.json) = outer;
        Ok(())
    }
}

/// Yields the last of the entries that have the same name.
fn last_of_each<T>(entries: &[(String, T)]) -> impl Iterator<Item = &(String, T)> {
    let last: HashMap<_, usize> = entries.iter().map(|it| &it.0).zip(0..).collect();
    let numbered = entries.iter().enumerate();
    numbered.filter_map(move |(at, it)| (last[&it.0] == at).then_some(it))
}

fn shortened(name: &str) -> &str {
    &name[..name.floor_char_boundary(80)]
}
