//! Reads a JSON object into the columns of a table, and adds columns for its new fields.

use std::collections::HashSet;

use jiter::{Jiter, JiterError, Peek};

use super::column::{Column, Kind};
use super::scalars::{is_integer, push_number, push_text, widen};

/// New fields stop adding columns once a table has this many, including nested ones.
const COLUMNS_MAX: usize = 1000;
const DEPTH_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 255;
/// The columns that describe the record itself have names that start with this.
const RESERVED_PREFIX: &str = "_record_";
/// Spark or pyarrow give these names to columns of their own, and then cannot read the table.
const RESERVED_NAMES: [&str; 11] = [
    "_file",
    "_pos",
    "_partition",
    "_deleted",
    "_spec_id",
    "_row_id",
    "_last_updated_sequence_number",
    "__filename",
    "__batch_index",
    "__fragment_index",
    "__last_in_fragment",
];
/// The bytes that each value or null is charged against the size limit, on top of its text.
pub(super) const CELL_BYTES: usize = 8;

/// Why a value was not read.
pub(super) enum Misfit {
    Syntax(JiterError),
    /// The path of a field, from the inside out, and what is wrong with it.
    Field(Vec<String>, String),
    /// The columns have reached their size limit.
    Full,
}

impl From<JiterError> for Misfit {
    fn from(error: JiterError) -> Self {
        Self::Syntax(error)
    }
}

impl Misfit {
    fn of(problem: impl Into<String>) -> Self {
        Self::Field(Vec::new(), problem.into())
    }

    fn within(mut self, name: &str) -> Self {
        if let Self::Field(path, _) = &mut self {
            path.push(name.chars().take(NAME_BYTES_MAX).collect());
        }
        self
    }

    pub fn reason(self) -> String {
        match self {
            Self::Syntax(error) => format!("the value is not valid JSON: {error}"),
            Self::Field(mut path, problem) => {
                path.reverse();
                format!("field {:?} {problem}", path.join("."))
            }
            Self::Full => "the value is too large to be split into columns".to_owned(),
        }
    }
}

/// Reads the value of one record.
struct Reader<'a> {
    json: Jiter<'a>,
    record: usize,
    /// The bytes that the columns may still take.
    room: usize,
    columns: usize,
    has_new_types: bool,
}

/// Parses a JSON object into a new row of `fields`. Returns the updated `room` (bytes left) and
/// `columns` (column count). After an error, `fields` holds a partial row.
pub(super) fn read_object(
    fields: &mut Column,
    value: &[u8],
    room: usize,
    columns: usize,
) -> Result<(usize, usize), Misfit> {
    let mut reader = Reader {
        json: Jiter::new(value),
        record: fields.len(),
        room,
        columns,
        has_new_types: false,
    };
    reader.spend(value.len())?;
    let peek = reader.json.peek()?;
    reader.value(fields, peek, 0)?;
    reader.json.finish()?;
    if reader.has_new_types {
        check_names(fields, "", &mut HashSet::new())?;
    }
    Ok((reader.room, reader.columns))
}

impl Reader<'_> {
    fn spend(&mut self, bytes: usize) -> Result<(), Misfit> {
        self.room = self.room.checked_sub(bytes).ok_or(Misfit::Full)?;
        Ok(())
    }

    fn value(&mut self, column: &mut Column, peek: Peek, depth: usize) -> Result<(), Misfit> {
        self.spend(CELL_BYTES)?;
        if peek == Peek::Null {
            self.json.known_null()?;
            return self.null(column);
        }
        if column.kind == Kind::Unknown {
            self.infer(column, peek, depth)?;
        }
        let (found, pushed) = match (peek, column.kind) {
            (Peek::Object, Kind::Struct) => return self.fields(column, depth),
            (Peek::Object, Kind::Map) => return self.entries(column, depth),
            (Peek::Array, Kind::List) => return self.elements(column, depth),
            (Peek::Object, _) => ("an object", None),
            (Peek::Array, _) => ("an array", None),
            (Peek::String, _) => ("a string", push_text(column, self.json.known_str()?)),
            (Peek::True | Peek::False, kind) => {
                let value = u8::from(self.json.known_bool(peek)?);
                let pushed = (kind == Kind::Boolean).then(|| column.push(&[value]));
                ("a boolean", pushed)
            }
            (_, kind) => {
                let number = self.json.known_number_bytes(peek)?;
                if kind == Kind::Long && column.typed_by.is_some() && !is_integer(number) {
                    widen(column, self.record);
                }
                ("a number", push_number(column, number))
            }
        };
        let kind = column.kind.name();
        pushed.ok_or_else(|| Misfit::of(format!("has {found} that does not fit its type {kind}")))
    }

    fn null(&mut self, column: &mut Column) -> Result<(), Misfit> {
        if column.is_required {
            return Err(Misfit::of("is required, and has no value"));
        }
        self.spend(CELL_BYTES * column.count())?;
        column.push_or_null(None);
        Ok(())
    }

    fn infer(&mut self, column: &mut Column, peek: Peek, depth: usize) -> Result<(), Misfit> {
        if depth > DEPTH_MAX {
            return Err(Misfit::of(format!("is nested deeper than {DEPTH_MAX}")));
        }
        column.kind = match peek {
            Peek::Object => Kind::Struct,
            Peek::Array => Kind::List,
            Peek::String => Kind::String,
            Peek::True | Peek::False => Kind::Boolean,
            _ => Kind::Long,
        };
        (column.typed_by, self.has_new_types) = (Some(self.record), true);
        if column.kind == Kind::List {
            self.add_child(column, "element", 0)?;
        }
        column.resize(column.len());
        Ok(())
    }

    fn add_child(&mut self, parent: &mut Column, name: &str, rows: usize) -> Result<(), Misfit> {
        self.columns += 1;
        if self.columns > COLUMNS_MAX {
            return Err(Misfit::of(format!("would exceed {COLUMNS_MAX} columns")));
        }
        self.spend(CELL_BYTES * rows)?;
        let mut child = Column::new(name, Kind::Unknown, Vec::new());
        child.added_by = Some(self.record);
        child.resize(rows);
        parent.children.push(child);
        self.has_new_types = true;
        Ok(())
    }

    fn fields(&mut self, parent: &mut Column, depth: usize) -> Result<(), Misfit> {
        let (rows, mut expected) = (parent.len(), 0);
        let mut key = self.json.known_object()?;
        while let Some(name) = key {
            let index = match position(&parent.children, name, expected) {
                Some(index) => index,
                None => {
                    let name = name.to_owned();
                    check_name(&name, depth)
                        .and_then(|()| self.add_child(parent, &name, rows))
                        .map_err(|it| it.within(&name))?;
                    parent.children.len() - 1
                }
            };
            let (child, peek) = (&mut parent.children[index], self.json.peek()?);
            match child.len() > rows {
                true => Err(Misfit::of("occurs twice")),
                false => self.value(child, peek, depth + 1),
            }
            .map_err(|it| it.within(&child.name))?;
            (key, expected) = (self.json.next_key()?, index + 1);
        }
        for child in parent.children.iter_mut().filter(|it| it.len() == rows) {
            self.null(child).map_err(|it| it.within(&child.name))?;
        }
        parent.push(&[]);
        Ok(())
    }

    fn elements(&mut self, list: &mut Column, depth: usize) -> Result<(), Misfit> {
        let mut next = self.json.known_array()?;
        while let Some(peek) = next {
            self.value(&mut list.children[0], peek, depth + 1)?;
            next = self.json.array_step()?;
        }
        list.push(&[]);
        Ok(())
    }

    fn entries(&mut self, map: &mut Column, depth: usize) -> Result<(), Misfit> {
        let (mut key, mut seen) = (self.json.known_object()?, HashSet::new());
        while let Some(name) = key {
            if !seen.insert(name.to_owned()) || push_text(&mut map.children[0], name).is_none() {
                return Err(Misfit::of("is a key that occurs twice or does not fit").within(name));
            }
            let peek = self.json.peek()?;
            self.value(&mut map.children[1], peek, depth + 1)?;
            key = self.json.next_key()?;
        }
        map.push(&[]);
        Ok(())
    }
}

/// Finds the column of a field. Query engines ignore the case of names, so this does too.
fn position(columns: &[Column], name: &str, expected: usize) -> Option<usize> {
    let mut order = (expected..columns.len()).chain(0..expected);
    let exact = order.clone().find(|&it| columns[it].name == name);
    exact.or_else(|| order.find(|&it| columns[it].name.eq_ignore_ascii_case(name)))
}

fn check_name(name: &str, depth: usize) -> Result<(), Misfit> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        let problem = format!("needs a name of 1 to {NAME_BYTES_MAX} bytes of printable text");
        return Err(Misfit::of(problem));
    }
    let name = name.to_lowercase();
    match depth == 0 && (name.starts_with(RESERVED_PREFIX) || RESERVED_NAMES.contains(&&*name)) {
        true => Err(Misfit::of("has a name that is reserved")),
        false => Ok(()),
    }
}

/// Rejects columns whose dotted full names collide, because Iceberg cannot use such a table.
fn check_names(parent: &Column, path: &str, seen: &mut HashSet<String>) -> Result<(), Misfit> {
    for child in &parent.children {
        let full = format!("{path}{}", child.name);
        let stored = format!("{path}{}", stored_name(&child.name));
        if !seen.insert(full.to_lowercase())
            || (stored != full && !seen.insert(stored.to_lowercase()))
        {
            return Err(Misfit::of("has the full name of another column").within(&full));
        }
        check_names(child, &format!("{full}."), seen)?;
    }
    Ok(())
}

/// Returns the name that Iceberg gives to a column within a data file.
fn stored_name(name: &str) -> String {
    let escape = |(at, it): (usize, char)| match it {
        _ if at == 0 && it.is_numeric() => format!("_{it}"),
        _ if it == '_' || it.is_alphanumeric() => it.to_string(),
        _ => format!("_x{:X}", u32::from(it)),
    };
    name.char_indices().map(escape).collect()
}
