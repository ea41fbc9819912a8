//! The status of a Raft member.

use holdfast_consensus::{Compaction, Progress, Status};
use pyo3::prelude::*;

use super::values::RaftConfiguration;

/// A member's replication progress, as its leader sees it.
#[pyclass(module = "holdfast_native", frozen, get_all)]
#[derive(Clone)]
pub struct RaftProgress {
    member_id: u64,
    matched: u64,
    state: &'static str,
    recently_active: bool,
    learner: bool,
}

impl From<Progress> for RaftProgress {
    fn from(progress: Progress) -> Self {
        Self {
            member_id: progress.member_id,
            matched: progress.matched,
            state: progress.replication.name(),
            recently_active: progress.recently_active,
            learner: progress.learner,
        }
    }
}

/// The status of a member at one moment.
#[pyclass(module = "holdfast_native", frozen, get_all)]
pub struct RaftStatus {
    member_id: u64,
    role: &'static str,
    leader: Option<u64>,
    term: u64,
    commit: u64,
    applied: u64,
    first_index: u64,
    last_index: u64,
    election_timeout_ticks: u64,
    configuration: RaftConfiguration,
    progress: Vec<RaftProgress>,
}

impl From<Status> for RaftStatus {
    fn from(status: Status) -> Self {
        Self {
            member_id: status.member_id,
            role: status.role.name(),
            leader: status.leader,
            term: status.term,
            commit: status.commit,
            applied: status.applied,
            first_index: status.first_index,
            last_index: status.last_index,
            election_timeout_ticks: status.election_timeout_ticks,
            configuration: RaftConfiguration(status.configuration),
            progress: status.progress.into_iter().map(Into::into).collect(),
        }
    }
}

/// The position at which the log starts after a compaction.
#[pyclass(module = "holdfast_native", frozen)]
pub struct RaftCompaction(pub(super) Compaction);

#[pymethods]
impl RaftCompaction {
    #[getter]
    fn index(&self) -> u64 {
        self.0.index
    }

    #[getter]
    fn term(&self) -> u64 {
        self.0.term
    }

    #[getter]
    fn configuration(&self) -> RaftConfiguration {
        RaftConfiguration(self.0.configuration.clone())
    }
}
