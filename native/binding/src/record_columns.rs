//! Converts record batches into columns.

use holdfast_records::{self as records, Column, Kind};
use pyo3::buffer::PyBuffer;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyTuple};

use crate::buffers::bytes_of;
use crate::records::raised;

/// The most input bytes for one set of columns. The output must fit 32-bit column offsets, even if
/// it triples in size because invalid UTF-8 in headers is replaced.
const BYTES_MAX: usize = 256 << 20;

/// A column's name, type, precision, scale, whether it is required, and its children.
#[derive(FromPyObject)]
struct Field(String, String, u8, u8, bool, Vec<Field>);

impl From<Field> for Column {
    fn from(Field(name, kind, precision, scale, is_required, children): Field) -> Self {
        let children = children.into_iter().map(Self::from).collect();
        let mut column = Self::new(&name, Kind::named(&kind, precision, scale), children);
        column.is_required = is_required;
        column
    }
}

/// Gathers the records of batches in columns.
#[pyclass(module = "holdfast_native")]
pub struct RecordColumns(Option<records::RecordColumns>);

#[pymethods]
impl RecordColumns {
    #[new]
    #[pyo3(signature = (fields, bytes_max, expanded_bytes_max, rows_max=None, refusal=None))]
    fn new(
        fields: Option<Field>,
        bytes_max: usize,
        expanded_bytes_max: usize,
        rows_max: Option<usize>,
        refusal: Option<String>,
    ) -> Self {
        let (fields, bytes_max) = (fields.map(Column::from), bytes_max.min(BYTES_MAX));
        let mut columns = records::RecordColumns::new(fields, bytes_max, expanded_bytes_max);
        (columns.rows_max, columns.refusal) = (rows_max.unwrap_or(usize::MAX), refusal);
        Self(Some(columns))
    }

    fn add(
        &mut self,
        py: Python<'_>,
        data: PyBuffer<u8>,
        partition: i32,
        start: u64,
        end: u64,
    ) -> PyResult<Option<u64>> {
        let (columns, data) = (self.0.as_mut().ok_or_else(finished)?, bytes_of(&data)?);
        py.detach(|| columns.add(data, partition, start..end))
            .map_err(raised)
    }

    fn finish<'py>(&mut self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyTuple>>> {
        exported(py, self.0.take().ok_or_else(finished)?.finish())
    }
}

fn finished() -> PyErr {
    PyValueError::new_err("the columns are finished")
}

fn exported(py: Python<'_>, columns: Vec<Column>) -> PyResult<Vec<Bound<'_, PyTuple>>> {
    let export = |column: Column| {
        let valid: Vec<u8> = column.valid.into_iter().map(u8::from).collect();
        let offsets: Vec<u8> = column
            .offsets
            .iter()
            .flat_map(|it| it.to_le_bytes())
            .collect();
        let [valid, offsets, values] =
            [valid, offsets, column.values].map(|it| PyBytes::new(py, &it));
        let children = exported(py, column.children)?;
        (
            column.name,
            column.kind.name(),
            valid,
            offsets,
            values,
            children,
        )
            .into_pyobject(py)
    };
    columns.into_iter().map(export).collect()
}
