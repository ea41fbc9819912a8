//! A count of the copies and shards of durable blocks, for the metadata leader's scan.

use std::collections::HashMap;

use pyo3::buffer::PyBuffer;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyMapping};

use crate::durable_survey::{durable_spaces, survey_request};
use crate::errors::{exactly, node_error};
use crate::tls::trusting;

/// A pass that counts the copies and shards of some groups' durable blocks on all data nodes.
#[pyclass(module = "holdfast_native")]
pub struct Census(holdfast_node::Census);

#[pymethods]
impl Census {
    #[new]
    #[pyo3(signature = (
        *, cluster, epoch, node_ca, nodes, width, owners, previous, groups, spaces, data_chunks,
        write_quorums, deadline_ms,
    ))]
    #[expect(clippy::too_many_arguments, reason = "keyword arguments in Python")]
    fn new(
        cluster: &[u8],
        epoch: u64,
        node_ca: &[u8],
        nodes: Vec<(u64, String, bool)>,
        width: u32,
        owners: PyBuffer<i32>,
        previous: PyBuffer<i32>,
        groups: Vec<u8>,
        spaces: &Bound<'_, PyMapping>,
        data_chunks: HashMap<u32, u8>,
        write_quorums: HashMap<u32, u8>,
        deadline_ms: u32,
    ) -> PyResult<Self> {
        let rows = (owners.to_vec(spaces.py())?, previous.to_vec(spaces.py())?);
        let spaces = durable_spaces(spaces, &data_chunks, &write_quorums)?;
        let request = survey_request(nodes, width, rows, groups, spaces, deadline_ms);
        let tls = match node_ca {
            [] => Default::default(),
            _ => trusting(node_ca)?,
        };
        let census =
            holdfast_node::Census::new((exactly("cluster", cluster)?, epoch), tls, request);
        census.map(Self).map_err(node_error)
    }

    fn step<'py>(
        &mut self,
        py: Python<'py>,
        ticket: &[u8],
    ) -> PyResult<Option<Bound<'py, PyBytes>>> {
        let ticket = exactly("ticket", ticket)?;
        let packed = py.detach(|| {
            let mut packed = Vec::new();
            for block in self.0.step(&ticket)? {
                packed.extend(block.key.id());
                packed.extend(block.key.space.to_le_bytes());
                packed.extend(block.stamp.to_bytes());
                packed.push(block.parts);
            }
            Some(packed)
        });
        Ok(packed.map(|packed| PyBytes::new(py, &packed)))
    }

    #[getter]
    fn absent(&self) -> Vec<u64> {
        self.0.absent()
    }
}
