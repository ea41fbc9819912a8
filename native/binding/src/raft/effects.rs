//! Immutable Python classes for the outputs of the Raft core.

use holdfast_consensus::{
    CommittedEntry, Effects, EntryKind, Envelope, HardStateRecord, Snapshot, SoftState,
};
use pyo3::prelude::*;

use super::errors::core_error;
use super::values::{RaftConfiguration, StoredEntry, stored_entries};

/// One message between members.
#[pyclass(module = "holdfast_native", frozen)]
pub struct RaftMessage(Envelope);

#[pymethods]
impl RaftMessage {
    #[staticmethod]
    fn parse(data: &[u8]) -> PyResult<Self> {
        Envelope::decode(data).map(Self).map_err(core_error)
    }

    #[getter]
    fn sender(&self) -> u64 {
        self.0.sender()
    }

    #[getter]
    fn to(&self) -> u64 {
        self.0.to()
    }

    #[getter]
    fn term(&self) -> u64 {
        self.0.term()
    }

    #[getter]
    fn kind(&self) -> &'static str {
        self.0.kind().name()
    }

    #[getter]
    fn snapshot_index(&self) -> Option<u64> {
        self.0.snapshot().map(|(index, _)| index)
    }

    #[getter]
    fn snapshot_data(&self) -> Option<Vec<u8>> {
        self.0.snapshot().map(|(_, data)| data.to_vec())
    }

    #[getter]
    fn data(&self) -> Vec<u8> {
        self.0.encode()
    }
}

/// One committed entry.
#[pyclass(module = "holdfast_native", frozen, get_all)]
pub struct RaftEntry {
    index: u64,
    term: u64,
    kind: &'static str,
    context: Vec<u8>,
    data: Vec<u8>,
}

impl From<&CommittedEntry> for RaftEntry {
    fn from(entry: &CommittedEntry) -> Self {
        Self {
            index: entry.position.index,
            term: entry.position.term,
            kind: match entry.kind {
                EntryKind::Normal => "normal",
                EntryKind::Configuration => "configuration",
            },
            context: entry.context.clone(),
            data: entry.data.clone(),
        }
    }
}

/// A snapshot to install.
#[pyclass(module = "holdfast_native", frozen, get_all)]
pub struct RaftSnapshot {
    index: u64,
    term: u64,
    configuration: RaftConfiguration,
    data: Vec<u8>,
}

/// A member's role, and the leader that it knows of.
#[pyclass(module = "holdfast_native", frozen, get_all)]
pub struct RaftSoftState {
    role: &'static str,
    leader: Option<u64>,
}

/// One batch of work for the caller: state to persist, messages to send and entries to apply.
#[pyclass(module = "holdfast_native", frozen)]
pub struct RaftEffects(pub(super) Effects);

#[pymethods]
impl RaftEffects {
    #[getter]
    fn number(&self) -> u64 {
        self.0.number
    }

    #[getter]
    fn hard_state(&self) -> Option<Vec<u8>> {
        self.0.hard_state.as_ref().map(HardStateRecord::encode)
    }

    #[getter]
    fn entries(&self) -> Vec<StoredEntry> {
        stored_entries(&self.0.entries)
    }

    #[getter]
    fn entry_count(&self) -> usize {
        self.0.entries.len()
    }

    #[getter]
    fn must_sync(&self) -> bool {
        self.0.must_sync
    }

    #[getter]
    fn snapshot(&self) -> Option<RaftSnapshot> {
        let Snapshot { start, data } = self.0.snapshot.clone()?;
        Some(RaftSnapshot {
            index: start.index,
            term: start.term,
            configuration: RaftConfiguration(start.configuration),
            data,
        })
    }

    #[getter]
    fn messages(&self) -> Vec<RaftMessage> {
        self.0.messages.iter().cloned().map(RaftMessage).collect()
    }

    #[getter]
    fn messages_after_persist(&self) -> Vec<RaftMessage> {
        let messages = &self.0.messages_after_persist;
        messages.iter().cloned().map(RaftMessage).collect()
    }

    #[getter]
    fn committed(&self) -> Vec<RaftEntry> {
        self.0.committed.iter().map(RaftEntry::from).collect()
    }

    #[getter]
    fn read_states(&self) -> Vec<(Vec<u8>, u64)> {
        let points = &self.0.read_points;
        points
            .iter()
            .map(|point| (point.context.clone(), point.index))
            .collect()
    }

    #[getter]
    fn soft_state(&self) -> Option<RaftSoftState> {
        let SoftState { role, leader } = self.0.soft_state?;
        let role = role.name();
        Some(RaftSoftState { role, leader })
    }

    #[getter]
    fn snapshot_wanted(&self) -> Vec<(u64, u64)> {
        let wanted = &self.0.snapshots_wanted;
        wanted
            .iter()
            .map(|wanted| (wanted.member_id, wanted.index))
            .collect()
    }
}
