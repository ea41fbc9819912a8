//! One pass of a data node over the records of its durable spaces.

use std::collections::HashMap;

use holdfast_node::{Peer, SurveyRequest, SurveyedSpace};
use holdfast_wire::TICKET_BYTES;
use pyo3::buffer::PyBuffer;
use pyo3::prelude::*;
use pyo3::types::PyMapping;

use crate::errors::{exactly, node_error};
use crate::node::{Node, surveyed_spaces};

/// The parameters and the progress of one survey pass.
#[pyclass(module = "holdfast_native")]
pub struct DurableSurvey {
    node: Py<Node>,
    request: SurveyRequest,
}

#[pymethods]
impl DurableSurvey {
    #[new]
    #[pyo3(signature = (
        node, *, nodes, width, owners, previous, groups, spaces, data_chunks, write_quorums,
        torn_after_ms, deadline_ms,
    ))]
    #[expect(clippy::too_many_arguments, reason = "keyword arguments in Python")]
    fn new(
        node: Bound<'_, Node>,
        nodes: Vec<(u64, String, bool)>,
        width: u32,
        owners: PyBuffer<i32>,
        previous: PyBuffer<i32>,
        groups: Vec<u8>,
        spaces: &Bound<'_, PyMapping>,
        data_chunks: HashMap<u32, u8>,
        write_quorums: HashMap<u32, u8>,
        torn_after_ms: u64,
        deadline_ms: u32,
    ) -> PyResult<Self> {
        let spaces = durable_spaces(spaces, &data_chunks, &write_quorums)?;
        let rows = (owners.to_vec(node.py())?, previous.to_vec(node.py())?);
        let request = SurveyRequest {
            torn_after_ms,
            ..survey_request(nodes, width, rows, groups, spaces, deadline_ms)
        };
        let node = node.unbind();
        Ok(Self { node, request })
    }

    fn step(&mut self, py: Python<'_>, ticket: Option<&[u8]>) -> PyResult<(bool, u64, u64, u64)> {
        if let Some(ticket) = ticket {
            use_ticket(&mut self.request, ticket)?;
        }
        let (node, request) = (&self.node.get().0, &self.request);
        let found = py.detach(|| node.survey_durable(request));
        let found = found.map_err(node_error)?;
        self.request.first_group = found.next_group;
        Ok((
            found.next_group == 0,
            found.missing,
            found.dropped,
            found.unheard,
        ))
    }

    fn purge_old_image(&mut self, py: Python<'_>, ticket: &[u8]) -> PyResult<(u64, u64, u64)> {
        use_ticket(&mut self.request, ticket)?;
        let (node, request) = (&self.node.get().0, &self.request);
        let purged = py.detach(|| node.purge_old_image(request));
        let purged = purged.map_err(node_error)?;
        Ok((purged.dropped, purged.unconfirmed, purged.undecided))
    }

    fn catch_up(&mut self, py: Python<'_>, ticket: &[u8], within_ms: u32) -> PyResult<u64> {
        use_ticket(&mut self.request, ticket)?;
        let (node, request) = (&self.node.get().0, &self.request);
        py.detach(|| node.catch_up_durable(request, within_ms))
            .map_err(node_error)
    }
}

/// Sets the ticket with which the survey authenticates to every node.
pub(crate) fn use_ticket(request: &mut SurveyRequest, ticket: &[u8]) -> PyResult<()> {
    let ticket = exactly("ticket", ticket)?;
    for peer in &mut request.nodes {
        peer.ticket = ticket;
    }
    Ok(())
}

/// Builds a request that starts at group 0 and has no tickets yet. Each node is (id, address, up).
pub(crate) fn survey_request(
    nodes: Vec<(u64, String, bool)>,
    width: u32,
    (owners, previous): (Vec<i32>, Vec<i32>),
    groups: Vec<u8>,
    spaces: HashMap<u32, SurveyedSpace>,
    deadline_ms: u32,
) -> SurveyRequest {
    let peer = |(node, address, _)| Peer {
        node,
        address,
        ticket: [0; TICKET_BYTES],
    };
    SurveyRequest {
        up: nodes.iter().map(|(_, _, up)| *up).collect(),
        nodes: nodes.into_iter().map(peer).collect(),
        width,
        owners,
        previous,
        groups,
        first_group: 0,
        spaces,
        leftover_after_ms: 0,
        torn_after_ms: 0,
        deadline_ms,
    }
}

/// Converts the durable spaces among `spaces`, and sets their write quorums.
pub(crate) fn durable_spaces(
    spaces: &Bound<'_, PyMapping>,
    data_chunks: &HashMap<u32, u8>,
    write_quorums: &HashMap<u32, u8>,
) -> PyResult<HashMap<u32, SurveyedSpace>> {
    let mut spaces = surveyed_spaces(spaces, data_chunks, true)?;
    for (number, space) in &mut spaces {
        space.write_quorum = write_quorums.get(number).copied().unwrap_or(space.owners);
    }
    Ok(spaces)
}
