//! A column that is being built, in Arrow's layout.

/// The type of a column, as Iceberg defines it.
#[derive(Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "these are Iceberg's names")]
pub enum Kind {
    /// A column that takes only nulls.
    Unknown,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    /// A decimal with its precision and scale.
    Decimal(u8, u8),
    Date,
    Time,
    Timestamp,
    Timestamptz,
    String,
    /// A string that holds any value as JSON text.
    Json,
    Uuid,
    Binary,
    Struct,
    List,
    Map,
}

const NAMES: [(&str, Kind); 18] = [
    ("unknown", Kind::Unknown),
    ("boolean", Kind::Boolean),
    ("int", Kind::Int),
    ("long", Kind::Long),
    ("float", Kind::Float),
    ("double", Kind::Double),
    ("decimal", Kind::Decimal(0, 0)),
    ("date", Kind::Date),
    ("time", Kind::Time),
    ("timestamp", Kind::Timestamp),
    ("timestamptz", Kind::Timestamptz),
    ("string", Kind::String),
    ("json", Kind::Json),
    ("uuid", Kind::Uuid),
    ("binary", Kind::Binary),
    ("struct", Kind::Struct),
    ("list", Kind::List),
    ("map", Kind::Map),
];

impl Kind {
    /// Returns the type with this name, or `Unknown`.
    pub fn named(name: &str, precision: u8, scale: u8) -> Self {
        match NAMES.iter().find(|it| it.0 == name) {
            Some((_, Self::Decimal(..))) => Self::Decimal(precision, scale),
            found => found.map_or(Self::Unknown, |it| it.1),
        }
    }

    /// Returns the type's name, without parameters.
    pub fn name(self) -> &'static str {
        let is_same = |kind| std::mem::discriminant(&kind) == std::mem::discriminant(&self);
        NAMES.iter().find(|it| is_same(it.1)).map_or("", |it| it.0)
    }

    /// Returns the bytes of each value, or 0 if they vary or lie in other columns.
    fn width(self) -> usize {
        match self {
            Self::Boolean => 1,
            Self::Int | Self::Float | Self::Date => 4,
            Self::Long | Self::Double | Self::Time | Self::Timestamp | Self::Timestamptz => 8,
            Self::Decimal(..) | Self::Uuid => 16,
            _ => 0,
        }
    }

    fn has_offsets(self) -> bool {
        matches!(
            self,
            Self::String | Self::Json | Self::Binary | Self::List | Self::Map
        )
    }
}

/// The values of one field.
pub struct Column {
    /// The name of the field.
    pub name: String,
    /// The dotted full name of the field, for messages.
    pub path: String,
    /// The field's id in its table.
    pub id: i32,
    /// The type of the field.
    pub kind: Kind,
    /// Whether the field forbids nulls.
    pub is_required: bool,
    /// Whether the type follows the values. Such a column converts none of them.
    pub is_inferred: bool,
    /// Whether each row has a value.
    pub valid: Vec<bool>,
    /// Values end to end, little endian. A boolean takes a byte.
    pub values: Vec<u8>,
    /// Where each row starts in `values` or in the children, and where the last one ends.
    pub offsets: Vec<i32>,
    /// The fields of a struct, the elements of a list, or the keys and the values of a map.
    pub children: Vec<Column>,
}

impl Column {
    /// Returns a column without rows.
    pub fn new(name: &str, kind: Kind, children: Vec<Column>) -> Self {
        Self {
            name: name.to_owned(),
            path: String::new(),
            id: 0,
            kind,
            is_required: false,
            is_inferred: false,
            valid: Vec::new(),
            values: Vec::new(),
            offsets: vec![0],
            children,
        }
    }

    pub(super) fn plain(name: &str, kind: Kind) -> Self {
        Self::new(name, kind, Vec::new())
    }

    pub(super) fn len(&self) -> usize {
        self.valid.len()
    }

    /// Returns the number of columns in this tree, including this one.
    pub(super) fn count(&self) -> usize {
        1 + self.children.iter().map(Self::count).sum::<usize>()
    }

    /// Appends a value. For a struct, list or map, push to the children first and pass no bytes.
    pub(super) fn push(&mut self, value: &[u8]) {
        self.values.extend_from_slice(value);
        self.valid.push(true);
        if self.kind.has_offsets() {
            let end = self.children.first().map_or(self.values.len(), Self::len);
            self.offsets.push(end as i32);
        }
    }

    pub(super) fn push_or_null(&mut self, value: Option<&[u8]>) {
        match value {
            Some(value) => self.push(value),
            // This is the common case of `resize`, and much faster.
            None if self.kind.has_offsets() => {
                self.valid.push(false);
                self.offsets.push(self.offsets[self.offsets.len() - 1]);
            }
            None => self.resize(self.len() + 1),
        }
    }

    /// Removes rows, or adds nulls.
    pub(super) fn resize(&mut self, rows: usize) {
        self.valid.resize(rows, false);
        let mut end = rows;
        if self.kind.has_offsets() {
            let last = self.offsets[self.offsets.len() - 1];
            self.offsets.resize(rows + 1, last);
            end = self.offsets[rows] as usize;
        }
        match self.kind {
            Kind::String | Kind::Json | Kind::Binary => self.values.truncate(end),
            kind => self.values.resize(rows * kind.width(), 0),
        }
        self.children.iter_mut().for_each(|it| it.resize(end));
    }
}
