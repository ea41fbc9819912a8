//! Builds a running Raft node from a recovered log and the state machine's applied index.

use std::collections::BTreeMap;

use protobuf::Message as _;
use raft::RawNode;
use raft::eraftpb::{ConfChange, ConfChangeV2, Entry, EntryType, HardState};
use raft_proto::ConfChangeI as _;
use slog::{Discard, Logger, o};

use crate::window::LogWindow;
use crate::{Compaction, Configuration, CoreConfig, CoreError, Recovered};

pub(super) fn start(
    config: &CoreConfig,
    recovered: Recovered,
    applied: u64,
) -> Result<RawNode<LogWindow>, CoreError> {
    recovered.validate()?;
    if applied < recovered.start.index || applied > recovered.last_index() {
        return Err(CoreError::InconsistentState {
            reason: format!(
                "the state machine has applied {applied}, the log holds {} to {}",
                recovered.start.index + 1,
                recovered.last_index()
            ),
        });
    }
    let configurations = configurations_up_to(config, &recovered, applied)?;
    let mut hard_state = recovered.hard_state.0.clone();
    // A change of only the commit index is not synced, so the stored index can be too low after a
    // crash. Raise it to `applied`, because only committed entries are ever applied.
    hard_state.commit = hard_state.commit.max(applied);
    let window = LogWindow::new(recovered, hard_state, configurations);
    new_node(config, window, applied)
}

/// Returns the membership change that an entry holds, or `None` for a normal entry.
pub(super) fn change_in(entry: &Entry) -> Result<Option<ConfChangeV2>, CoreError> {
    let parsed = match entry.get_entry_type() {
        EntryType::EntryNormal => return Ok(None),
        EntryType::EntryConfChange => {
            ConfChange::parse_from_bytes(entry.get_data()).map(ConfChange::into_v2)
        }
        EntryType::EntryConfChangeV2 => ConfChangeV2::parse_from_bytes(entry.get_data()),
    };
    parsed.map(Some).map_err(|error| CoreError::Malformed {
        what: "configuration change",
        reason: format!("entry {}: {error}", entry.index),
    })
}

/// Returns the configurations up to `applied`, by the index at which each took effect. They are
/// derived from the log, so the host does not have to store them.
fn configurations_up_to(
    config: &CoreConfig,
    recovered: &Recovered,
    applied: u64,
) -> Result<BTreeMap<u64, Configuration>, CoreError> {
    let start = &recovered.start;
    let mut configurations = BTreeMap::from([(start.index, start.configuration.clone())]);
    let mut scratch = None;
    let applied_entries = recovered
        .entries
        .iter()
        .map(|entry| &entry.0)
        .take_while(|entry| entry.index <= applied);
    for entry in applied_entries {
        let Some(change) = change_in(entry)? else {
            continue;
        };
        let node = match &mut scratch {
            Some(node) => node,
            None => scratch.insert(scratch_node(config, start)?),
        };
        let state =
            node.apply_conf_change(&change)
                .map_err(|error| CoreError::InconsistentState {
                    reason: format!("configuration change at {}: {error}", entry.index),
                })?;
        configurations.insert(entry.index, Configuration::from_conf_state(&state));
    }
    Ok(configurations)
}

/// Creates a temporary node at the start of the log, only to replay configuration changes on it.
fn scratch_node(config: &CoreConfig, start: &Compaction) -> Result<RawNode<LogWindow>, CoreError> {
    let recovered = Recovered {
        start: start.clone(),
        ..Recovered::default()
    };
    let configurations = BTreeMap::from([(start.index, start.configuration.clone())]);
    let window = LogWindow::new(recovered, HardState::default(), configurations);
    new_node(config, window, start.index)
}

fn new_node(
    config: &CoreConfig,
    window: LogWindow,
    applied: u64,
) -> Result<RawNode<LogWindow>, CoreError> {
    let logger = Logger::root(Discard, o!());
    RawNode::new(&config.to_raft(applied), window, &logger).map_err(|error| {
        CoreError::InconsistentState {
            reason: error.to_string(),
        }
    })
}
