//! The rows that the writer of the metadata store has read or changed.

use std::collections::{BTreeMap, HashMap};

use holdfast_rows::checked;
use pyo3::exceptions::PyRuntimeError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};

type Bytes = Py<PyBytes>;
type Row<'py> = (Bound<'py, PyBytes>, Bound<'py, PyBytes>);
/// Changes to write: (key, old value, new value) of each existing row, then the keys and the values
/// of the new rows.
type Unstored = (Vec<(Bytes, Bytes, Option<Bytes>)>, Vec<Bytes>, Vec<Bytes>);

/// For each key prefix of this length, the cache remembers one key range that has no rows. Keys
/// with one prefix often count upwards, as inodes do, so the next new key lies in the same range.
const GAP_PREFIX_BYTES: usize = 10;
const KEY_BYTES_MAX: usize = 511;

enum Found {
    Value(Bytes),
    /// The two keys between which the store has no row.
    Gap(Bytes, Bytes),
}

/// The open transaction.
struct Source {
    /// The store's cursor, or `None` if values are encrypted.
    cursor: Option<Py<PyAny>>,
    find: Py<PyAny>,
}

impl Source {
    /// Looks a key up with the cursor. If there is no cursor or it gives no intact result, calls
    /// the Python callback. Only the callback raises an error for a damaged row.
    fn find(&self, key: &Bound<'_, PyBytes>) -> PyResult<Found> {
        let py = key.py();
        let cursor = self.cursor.as_ref();
        if let Some(found) = cursor.and_then(|cursor| seek(cursor.bind(py), key)) {
            return Ok(found);
        }
        let found = self.find.bind(py).call1((key,))?;
        if let Ok(value) = found.cast::<PyBytes>() {
            return Ok(Found::Value(value.clone().unbind()));
        }
        let (before, after) = found.extract()?;
        Ok(Found::Gap(before, after))
    }
}

/// Returns the value of `key`, or the two neighbouring keys if `key` is absent. Returns `None` if a
/// row is damaged or the cursor cannot find both neighbours.
fn seek(cursor: &Bound<'_, PyAny>, key: &Bound<'_, PyBytes>) -> Option<Found> {
    let (py, wanted) = (key.py(), key.as_bytes());
    let row_after = |moved: PyResult<Bound<'_, PyAny>>| -> Option<Row<'_>> {
        moved.ok()?.is_truthy().ok()?.then_some(())?;
        cursor
            .call_method0(intern!(py, "item"))
            .ok()?
            .extract()
            .ok()
    };
    (1..=KEY_BYTES_MAX).contains(&wanted.len()).then_some(())?;
    let (after, row) = row_after(cursor.call_method1(intern!(py, "set_range"), (key,)))?;
    let value = checked(after.as_bytes(), row.as_bytes())?;
    if after.as_bytes() == wanted {
        return Some(Found::Value(PyBytes::new(py, value).unbind()));
    }
    let (before, row) = row_after(cursor.call_method0(intern!(py, "prev")))?;
    checked(before.as_bytes(), row.as_bytes())?;
    let encloses = before.as_bytes() < wanted && wanted < after.as_bytes();
    encloses.then(|| Found::Gap(before.unbind(), after.unbind()))
}

/// Verified values by key, and the changes of the open transaction.
#[pyclass(module = "holdfast_native")]
#[derive(Default)]
pub struct RowCache {
    source: Option<Source>,
    /// The cached rows. The value is `None` for a key that is known to be absent.
    rows: HashMap<Box<[u8]>, Option<Bytes>>,
    /// Key ranges without rows, by key prefix. They are valid until the store is written to.
    gaps: HashMap<Box<[u8]>, (Bytes, Bytes)>,
    /// The key of each change, and the value that it had before.
    journal: Vec<(Bytes, Option<Bytes>)>,
    /// The number of journal entries that have been written to the store.
    stored: usize,
    value_bytes: usize,
}

impl RowCache {
    fn load(&mut self, key: &Bound<'_, PyBytes>) -> PyResult<Option<Bytes>> {
        let (py, wanted) = (key.py(), key.as_bytes());
        let prefix = &wanted[..wanted.len().min(GAP_PREFIX_BYTES)];
        let encloses =
            |gap: &(Bytes, Bytes)| gap.0.as_bytes(py) < wanted && wanted < gap.1.as_bytes(py);
        if self.gaps.get(prefix).is_some_and(encloses) {
            return Ok(None);
        }
        let source = self.source.as_ref();
        let source = source.ok_or_else(|| PyRuntimeError::new_err("no transaction is open"))?;
        Ok(match source.find(key)? {
            Found::Value(value) => {
                self.value_bytes += value.as_bytes(py).len();
                Some(value)
            }
            Found::Gap(before, after) => {
                self.gaps.insert(prefix.into(), (before, after));
                None
            }
        })
    }
}

fn shared(py: Python<'_>, value: Option<&Bytes>) -> Option<Bytes> {
    value.map(|value| value.clone_ref(py))
}

#[pymethods]
impl RowCache {
    #[new]
    fn new() -> Self {
        Self::default()
    }

    fn begin(&mut self, find: Py<PyAny>, cursor: Option<Py<PyAny>>) {
        self.source = Some(Source { cursor, find });
    }

    fn end(&mut self) {
        (self.source, self.stored) = (None, 0);
        self.journal.clear();
    }

    #[pyo3(signature = (key, /))]
    fn get(&mut self, key: &Bound<'_, PyBytes>) -> PyResult<Option<Bytes>> {
        if let Some(value) = self.rows.get(key.as_bytes()) {
            return Ok(shared(key.py(), value.as_ref()));
        }
        let value = self.load(key)?;
        let cached = shared(key.py(), value.as_ref());
        self.rows.insert(key.as_bytes().into(), cached);
        Ok(value)
    }

    #[pyo3(signature = (key, value = None, /))]
    fn put(&mut self, key: &Bound<'_, PyBytes>, value: Option<Bytes>) -> PyResult<Option<Bytes>> {
        let py = key.py();
        self.value_bytes += value.as_ref().map_or(0, |value| value.as_bytes(py).len());
        let previous = if let Some(cached) = self.rows.get_mut(key.as_bytes()) {
            std::mem::replace(cached, value)
        } else {
            let previous = self.load(key)?;
            self.rows.insert(key.as_bytes().into(), value);
            previous
        };
        let change = (key.clone().unbind(), shared(py, previous.as_ref()));
        self.journal.push(change);
        Ok(previous)
    }

    #[getter]
    fn change_count(&self) -> usize {
        self.journal.len()
    }

    fn undo(&mut self, py: Python<'_>, kept: usize) -> PyResult<()> {
        for at in (kept..self.journal.len()).rev() {
            let (key, previous) = &self.journal[at];
            let (key, previous) = (key.bind(py).clone(), shared(py, previous.as_ref()));
            self.put(&key, previous)?;
        }
        Ok(())
    }

    fn take_unstored(&mut self, changes: &Bound<'_, PyDict>) -> PyResult<Option<Unstored>> {
        let py = changes.py();
        let unstored = &self.journal[self.stored..];
        if unstored.is_empty() {
            return Ok(None);
        }
        // Iterate in reverse, so that each key ends up with its value before the first change.
        let mut firsts = BTreeMap::new();
        for change in unstored.iter().rev() {
            firsts.insert(change.0.as_bytes(py), change);
        }
        let (mut replaced, mut keys, mut values) = Unstored::default();
        for (bytes, (key, stored)) in firsts {
            let value = shared(py, self.rows[bytes].as_ref());
            changes.set_item(key, &value)?;
            match (stored, value) {
                (None, Some(value)) => {
                    keys.push(key.clone_ref(py));
                    values.push(value);
                }
                (Some(old), Some(value)) if value.as_bytes(py) == old.as_bytes(py) => {}
                (Some(old), value) => {
                    replaced.push((key.clone_ref(py), old.clone_ref(py), value));
                }
                (None, None) => {}
            }
        }
        self.stored = self.journal.len();
        self.gaps.clear();
        Ok(Some((replaced, keys, values)))
    }

    fn limit(&mut self, rows_max: usize, bytes_max: usize) {
        if self.rows.len() > rows_max || self.value_bytes > bytes_max {
            self.clear();
        }
    }

    fn clear(&mut self) {
        self.rows.clear();
        self.gaps.clear();
        self.value_bytes = 0;
    }
}
