//! Converts record batches and JSON values into columns.

use holdfast_records::{self as records, Column, Kind, Shape, ValueColumns};
use pyo3::buffer::PyBuffer;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyMemoryView, PyTuple};

use crate::buffers::{OwnedBytes, bytes_of};
use crate::records::raised;

/// The most input bytes for one set of columns. The output must fit 32-bit column offsets, even if
/// it triples in size because invalid UTF-8 in headers is replaced.
const BYTES_MAX: usize = 256 << 20;

/// The description of a column into which JSON values go.
#[derive(FromPyObject)]
pub struct Field {
    name: String,
    path: String,
    id: i32,
    kind: String,
    digits: (u8, u8),
    is_required: bool,
    is_inferred: bool,
    children: Vec<Field>,
}

impl From<Field> for Column {
    fn from(field: Field) -> Self {
        let kind = Kind::named(&field.kind, field.digits.0, field.digits.1);
        let children = field.children.into_iter().map(Self::from).collect();
        Self {
            path: field.path,
            id: field.id,
            is_required: field.is_required,
            is_inferred: field.is_inferred,
            ..Self::new(&field.name, kind, children)
        }
    }
}

/// Splits JSON objects into columns. `offsets` says where each of them starts in `texts`.
#[pyfunction]
pub fn split_json<'py>(
    py: Python<'py>,
    fields: Vec<Field>,
    offsets: PyBuffer<i64>,
    texts: PyBuffer<u8>,
    bytes_max: usize,
) -> PyResult<(Vec<Bound<'py, PyTuple>>, Bound<'py, PyDict>)> {
    let fields = fields.into_iter().map(Column::from).collect();
    let mut columns = ValueColumns::new(fields, bytes_max.min(BYTES_MAX));
    let (offsets, texts) = (offsets.to_vec(py)?, bytes_of(&texts)?);
    for &[start, end] in offsets.array_windows() {
        let text = texts.get(start as usize..end as usize);
        if !columns.add(text.ok_or_else(|| PyValueError::new_err("an offset is out of range"))?) {
            break;
        }
    }
    let ((columns, shapes), by_id) = (columns.finish(), PyDict::new(py));
    for (id, shape) in shapes {
        by_id.set_item(id, exported_shape(py, shape)?)?;
    }
    Ok((exported(py, columns)?, by_id))
}

fn exported_shape(py: Python<'_>, shape: Shape) -> PyResult<Bound<'_, PyTuple>> {
    let (mut fields, by_name) = (Vec::from_iter(shape.fields), PyDict::new(py));
    fields.sort_by_key(|(_, (position, _))| *position);
    for (name, (_, field)) in fields {
        by_name.set_item(name, exported_shape(py, field)?)?;
    }
    let element = shape.element.map(|it| exported_shape(py, *it));
    (shape.kinds, by_name, element.transpose()?, shape.width).into_pyobject(py)
}

/// Gathers the records of batches in columns.
#[pyclass(module = "holdfast_native")]
pub struct RecordColumns(Option<records::RecordColumns>);

#[pymethods]
impl RecordColumns {
    #[new]
    #[pyo3(signature = (bytes_max, expanded_bytes_max, rows_max=None, keeps_bad_batches=false))]
    fn new(
        bytes_max: usize,
        expanded_bytes_max: usize,
        rows_max: Option<usize>,
        keeps_bad_batches: bool,
    ) -> Self {
        let mut columns = records::RecordColumns::new(bytes_max.min(BYTES_MAX), expanded_bytes_max);
        columns.rows_max = rows_max.unwrap_or(usize::MAX);
        columns.keeps_bad_batches = keeps_bad_batches;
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
        let [valid, offsets] = [valid, offsets].map(|it| PyBytes::new(py, &it));
        let values = PyMemoryView::from(Bound::new(py, OwnedBytes(column.values))?.as_any())?;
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
