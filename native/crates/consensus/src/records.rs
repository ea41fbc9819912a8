//! Log entries and the hard state, in wrappers that hide their protobuf types.

use protobuf::Message as _;
use raft::eraftpb::{Entry, HardState};

use crate::CoreError;
use crate::configuration::encode_message;

/// An entry's index and term. Only both together identify the entry that was proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Position {
    /// Index in the log.
    pub index: u64,
    /// Term of the leader that appended it.
    pub term: u64,
}

/// One entry as it is stored and sent.
#[derive(Debug, Clone, PartialEq)]
pub struct EntryRecord(pub(crate) Entry);

impl EntryRecord {
    /// Returns the entry's index and term.
    #[must_use]
    pub fn position(&self) -> Position {
        Position {
            index: self.0.index,
            term: self.0.term,
        }
    }

    /// Encodes the entry as a protobuf `Entry`.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode_message(&self.0)
    }

    /// Decodes the output of [`Self::encode`].
    ///
    /// # Errors
    /// [`CoreError::Malformed`] if the bytes are not a valid entry.
    pub fn decode(bytes: &[u8]) -> Result<Self, CoreError> {
        let entry =
            Entry::parse_from_bytes(bytes).map_err(|error| CoreError::malformed("entry", error))?;
        if entry.index == 0 || entry.term == 0 {
            let reason = format!(
                "index {} and term {} must not be 0",
                entry.index, entry.term
            );
            return Err(CoreError::malformed("entry", reason));
        }
        Ok(Self(entry))
    }

    /// Returns the approximate size of the entry in memory.
    #[must_use]
    pub fn weight_bytes(&self) -> u64 {
        entry_weight_bytes(&self.0)
    }
}

pub(crate) fn entry_weight_bytes(entry: &Entry) -> u64 {
    (entry.data.len() + entry.context.len() + size_of::<Entry>()) as u64
}

/// Raft's persistent state: the term, the vote and the commit index.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct HardStateRecord(pub(crate) HardState);

impl HardStateRecord {
    /// Creates a hard state. A `vote` of 0 means that the member has not voted.
    #[must_use]
    pub fn new(term: u64, vote: u64, commit: u64) -> Self {
        let mut state = HardState::default();
        state.set_term(term);
        state.set_vote(vote);
        state.set_commit(commit);
        Self(state)
    }

    /// Highest term seen.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.0.term
    }

    /// Returns the id that this member voted for in the current term, or 0 if it has not voted.
    #[must_use]
    pub fn vote(&self) -> u64 {
        self.0.vote
    }

    /// Highest index known to be committed.
    #[must_use]
    pub fn commit(&self) -> u64 {
        self.0.commit
    }

    /// Encodes the state as a protobuf `HardState`. The default state encodes to no bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode_message(&self.0)
    }

    /// Decodes the output of [`Self::encode`].
    ///
    /// # Errors
    /// [`CoreError::Malformed`] if the bytes are not a `HardState`.
    pub fn decode(bytes: &[u8]) -> Result<Self, CoreError> {
        HardState::parse_from_bytes(bytes)
            .map(Self)
            .map_err(|error| CoreError::malformed("hard state", error))
    }
}
