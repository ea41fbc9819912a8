//! The log on disk, in TiKV's raft-engine.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_cipher::Key;
use parking_lot::Mutex;
use raft::eraftpb::Entry;
use raft_engine::env::{DefaultFileSystem, FileSystem};
use raft_engine::{Command, Engine, LogBatch, MessageExt, ReadableSize, RecoveryMode};

use super::DurableLog;
use super::encryption::{open_entry, seal_entry};
use super::region::{IndexRange, decode_start, encode_start, misuse};
use crate::core::panic_text;
use crate::{Compaction, CoreError, EntryRecord, HardStateRecord, LogError, Recovered};

/// The group id in raft-engine, which supports many Raft groups. A metadata node uses only one.
const GROUP: u64 = 1;
const START_KEY: &[u8] = b"start";
const HARD_STATE_KEY: &[u8] = b"hard_state";

struct StoredEntry;

impl MessageExt for StoredEntry {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

/// Sizes of the log's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EngineLogConfig {
    /// The size at which a log file is closed and a new one is started.
    pub file_bytes: u64,
    /// The total size above which compaction reclaims files. It is at least `file_bytes`.
    pub purge_bytes: u64,
}

impl Default for EngineLogConfig {
    fn default() -> Self {
        Self {
            file_bytes: 16 << 20,
            purge_bytes: 128 << 20,
        }
    }
}

/// One Raft group's log, stored in one directory.
///
/// Recovery drops a last record that a crash left incomplete, because that record was never
/// acknowledged. Damage to an earlier record is an error. After a failed sync, the content of the
/// disk is unknown, so the log refuses writes until it is opened again.
pub struct EngineLog<F: FileSystem = DefaultFileSystem> {
    directory: PathBuf,
    /// Encrypts the data of entries.
    key: Option<Key>,
    state: Mutex<State<F>>,
    /// The number of syncs. It is outside `state`, so that reading it never waits for a sync.
    sync_count: AtomicU64,
}

struct State<F: FileSystem> {
    engine: Option<Engine<F>>,
    /// The error of a failed sync, after which all writes are refused.
    failed: Option<String>,
    range: IndexRange,
    hard_state: HardStateRecord,
    /// Something was written since the last sync.
    dirty: bool,
}

impl EngineLog {
    /// Opens or creates the log in `directory`.
    ///
    /// # Errors
    /// [`LogError::Corrupt`], [`LogError::InUse`], [`LogError::Io`], or [`LogError::Misuse`] if the
    /// sizes in `config` are invalid.
    pub fn open(directory: &Path, config: EngineLogConfig) -> Result<Self, LogError> {
        Self::open_on(directory, config, Arc::new(DefaultFileSystem))
    }

    /// Opens or creates a log whose entries are encrypted with `key`, if there is one.
    ///
    /// # Errors
    /// As [`EngineLog::open`]. A log that was written with another key is corrupt.
    pub fn open_with_key(
        directory: &Path,
        config: EngineLogConfig,
        key: Option<Key>,
    ) -> Result<Self, LogError> {
        Self::load(directory, config, Arc::new(DefaultFileSystem), key)
    }
}

impl<F: FileSystem> EngineLog<F> {
    /// Opens the log on the given file system, so that tests can inject faults.
    ///
    /// # Errors
    /// As [`EngineLog::open`].
    pub fn open_on(
        directory: &Path,
        config: EngineLogConfig,
        file_system: Arc<F>,
    ) -> Result<Self, LogError> {
        Self::load(directory, config, file_system, None)
    }

    fn load(
        directory: &Path,
        config: EngineLogConfig,
        file_system: Arc<F>,
        key: Option<Key>,
    ) -> Result<Self, LogError> {
        if config.file_bytes == 0 || config.purge_bytes < config.file_bytes {
            return Err(misuse(
                directory,
                format!(
                    "file_bytes {} must be positive and at most purge_bytes {}",
                    config.file_bytes, config.purge_bytes
                ),
            ));
        }
        create_directory(directory).map_err(|error| io(directory, "creating it", &error))?;
        let engine = open_engine(directory, config, file_system)?;
        sync_directory(directory).map_err(|error| io(directory, "syncing it", &error))?;
        let log = Self {
            directory: directory.to_path_buf(),
            key,
            state: Mutex::new(State {
                engine: Some(engine),
                failed: None,
                range: IndexRange::default(),
                hard_state: HardStateRecord::default(),
                dirty: false,
            }),
            sync_count: AtomicU64::new(0),
        };
        let recovered = log.recovered()?;
        let mut state = log.state.lock();
        state.range = IndexRange {
            start_index: recovered.start.index,
            last_index: recovered.last_index(),
        };
        state.hard_state = recovered.hard_state;
        drop(state);
        Ok(log)
    }

    fn corrupt(&self, reason: String) -> LogError {
        LogError::Corrupt {
            directory: self.directory.clone(),
            reason,
        }
    }

    fn unreadable(&self, error: &CoreError) -> LogError {
        self.corrupt(error.to_string())
    }

    fn engine_error(&self, action: &'static str, error: &raft_engine::Error) -> LogError {
        engine_error(&self.directory, action, error)
    }

    fn put(&self, batch: &mut LogBatch, key: &[u8], value: Vec<u8>) -> Result<(), LogError> {
        batch
            .put(GROUP, key.to_vec(), value)
            .map_err(|error| self.engine_error("encoding", &error))
    }

    fn require_engine<'a>(&self, state: &'a State<F>) -> Result<&'a Engine<F>, LogError> {
        if let Some(reason) = &state.failed {
            return Err(LogError::SyncFailed {
                directory: self.directory.clone(),
                reason: reason.clone(),
            });
        }
        state.engine.as_ref().ok_or_else(|| LogError::Closed {
            directory: self.directory.clone(),
        })
    }

    /// Writes one batch. raft-engine panics if a sync fails, because the disk's content is then
    /// unknown. This method catches the panic, and makes the log refuse all later calls.
    fn write_batch(
        &self,
        state: &mut State<F>,
        mut batch: LogBatch,
        sync: bool,
    ) -> Result<(), LogError> {
        let engine = self.require_engine(state)?;
        let outcome = catch_unwind(AssertUnwindSafe(|| engine.write(&mut batch, sync)));
        match outcome {
            Ok(Ok(_)) => {
                state.dirty = !sync;
                self.sync_count.fetch_add(sync.into(), Ordering::Relaxed);
                Ok(())
            }
            Ok(Err(error)) => Err(self.engine_error("writing", &error)),
            Err(panic) => {
                let reason = panic_text(panic.as_ref());
                state.failed = Some(reason.clone());
                Err(LogError::SyncFailed {
                    directory: self.directory.clone(),
                    reason,
                })
            }
        }
    }

    fn read_entries(
        &self,
        engine: &Engine<F>,
        start_index: u64,
    ) -> Result<Vec<EntryRecord>, LogError> {
        let (Some(first), Some(last)) = (engine.first_index(GROUP), engine.last_index(GROUP))
        else {
            return Ok(Vec::new());
        };
        // After a crash, raft-engine may still list entries from before the compaction point.
        let first = first.max(start_index + 1);
        let mut entries = Vec::new();
        if first <= last {
            engine
                .fetch_entries_to::<StoredEntry>(GROUP, first, last + 1, None, &mut entries)
                .map_err(|error| self.corrupt(format!("entries {first} to {last}: {error}")))?;
        }
        if let Some(key) = &self.key {
            for entry in &mut entries {
                open_entry(key, entry).map_err(|reason| self.corrupt(reason))?;
            }
        }
        Ok(entries.into_iter().map(EntryRecord).collect())
    }
}

impl<F: FileSystem> DurableLog for EngineLog<F> {
    fn recovered(&self) -> Result<Recovered, LogError> {
        let state = self.state.lock();
        let engine = self.require_engine(&state)?;
        let start = match engine.get(GROUP, START_KEY) {
            Some(bytes) => decode_start(&bytes).map_err(|error| self.unreadable(&error))?,
            None => Compaction::default(),
        };
        let hard_state = match engine.get(GROUP, HARD_STATE_KEY) {
            Some(bytes) => {
                HardStateRecord::decode(&bytes).map_err(|error| self.unreadable(&error))?
            }
            None => HardStateRecord::default(),
        };
        let recovered = Recovered {
            entries: self.read_entries(engine, start.index)?,
            hard_state,
            start,
        };
        recovered
            .validate()
            .map_err(|error| self.unreadable(&error))?;
        Ok(recovered)
    }

    fn write(
        &self,
        start: Option<&Compaction>,
        hard_state: Option<&HardStateRecord>,
        entries: &[EntryRecord],
        sync: bool,
    ) -> Result<(), LogError> {
        let mut state = self.state.lock();
        self.require_engine(&state)?;
        let base = start.map_or(state.range, |start| IndexRange {
            start_index: start.index,
            last_index: start.index,
        });
        let range = base.append(&self.directory, entries)?;
        let hard_state_after = hard_state.unwrap_or(&state.hard_state).clone();
        let mut batch = LogBatch::default();
        if let Some(start) = start {
            batch.add_command(GROUP, Command::Clean);
            self.put(&mut batch, START_KEY, encode_start(start))?;
        }
        // Even an unchanged hard state is written in two cases: after `Command::Clean`, which drops
        // it, and to fill a batch that must be synced, because raft-engine cannot sync an empty
        // one.
        let sync_of_nothing = sync && state.dirty && entries.is_empty();
        if hard_state.is_some() || start.is_some() || sync_of_nothing {
            self.put(&mut batch, HARD_STATE_KEY, hard_state_after.encode())?;
        }
        if !entries.is_empty() {
            let mut entries: Vec<Entry> = entries.iter().map(|entry| entry.0.clone()).collect();
            if let Some(key) = &self.key {
                entries.iter_mut().for_each(|entry| seal_entry(key, entry));
            }
            batch
                .add_entries::<StoredEntry>(GROUP, &entries)
                .map_err(|error| self.engine_error("encoding entries", &error))?;
        }
        if batch.is_empty() {
            return Ok(());
        }
        self.write_batch(&mut state, batch, sync)?;
        state.range = range;
        state.hard_state = hard_state_after;
        Ok(())
    }

    fn compact_to(&self, compaction: &Compaction) -> Result<(), LogError> {
        let mut state = self.state.lock();
        self.require_engine(&state)?;
        let range = state.range.compact(&self.directory, compaction.index)?;
        if range.start_index == state.range.start_index {
            return Ok(());
        }
        let mut batch = LogBatch::default();
        self.put(&mut batch, START_KEY, encode_start(compaction))?;
        batch.add_command(
            GROUP,
            Command::Compact {
                index: compaction.index + 1,
            },
        );
        // Sync before purging, because raft-engine deletes old files even if the records that
        // supersede them are unsynced. A power failure could then lose the start or the hard state.
        self.write_batch(&mut state, batch, true)?;
        state.range = range;
        self.require_engine(&state)?
            .purge_expired_files()
            .map_err(|error| self.engine_error("reclaiming files", &error))?;
        Ok(())
    }

    fn close(&self) -> Result<(), LogError> {
        let synced = if self.state.lock().engine.is_some() {
            self.write(None, None, &[], true)
        } else {
            Ok(())
        };
        let engine = self.state.lock().engine.take();
        let dropped = catch_unwind(AssertUnwindSafe(|| drop(engine)));
        synced?;
        dropped.map_err(|panic| LogError::SyncFailed {
            directory: self.directory.clone(),
            reason: panic_text(panic.as_ref()),
        })
    }

    fn last_index(&self) -> Result<u64, LogError> {
        let state = self.state.lock();
        self.require_engine(&state)?;
        Ok(state.range.last_index)
    }

    fn sync_count(&self) -> u64 {
        self.sync_count.load(Ordering::Relaxed)
    }

    fn bytes_on_disk(&self) -> Result<u64, LogError> {
        let mut bytes = 0;
        let listing = fs::read_dir(&self.directory)
            .map_err(|error| io(&self.directory, "listing", &error))?;
        for file in listing {
            // Skip a file that was deleted since the directory was listed.
            if let Ok(metadata) = file.and_then(|file| file.metadata()) {
                bytes += metadata.blocks() * 512;
            }
        }
        Ok(bytes)
    }

    fn bootstrap(&self, voters: &[u64]) -> Result<(), LogError> {
        if !self.recovered()?.is_empty() {
            return Err(misuse(
                &self.directory,
                "bootstrap of a log that is not empty".to_owned(),
            ));
        }
        let first = Recovered::bootstrap(voters);
        self.write(Some(&first.start), Some(&first.hard_state), &[], true)
    }
}

impl<F: FileSystem> Drop for EngineLog<F> {
    /// Ignores the panic that raft-engine raises if its final sync fails. `close` reports it.
    fn drop(&mut self) {
        let engine = self.state.get_mut().engine.take();
        let _ = catch_unwind(AssertUnwindSafe(|| drop(engine)));
    }
}

impl<F: FileSystem> std::fmt::Debug for EngineLog<F> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("EngineLog")
            .field("directory", &self.directory)
            .finish_non_exhaustive()
    }
}

fn open_engine<F: FileSystem>(
    directory: &Path,
    config: EngineLogConfig,
    file_system: Arc<F>,
) -> Result<Engine<F>, LogError> {
    let engine_config = raft_engine::Config {
        dir: directory.to_string_lossy().into_owned(),
        recovery_mode: RecoveryMode::TolerateTailCorruption,
        recovery_threads: 1,
        target_file_size: ReadableSize(config.file_bytes),
        purge_threshold: ReadableSize(config.purge_bytes),
        // A recycled file keeps old records after the new ones, so the log's end is ambiguous.
        enable_log_recycle: false,
        ..raft_engine::Config::default()
    };
    let opened = catch_unwind(AssertUnwindSafe(|| {
        Engine::open_with_file_system(engine_config, file_system)
    }));
    match opened {
        Ok(Ok(engine)) => Ok(engine),
        Ok(Err(error)) => Err(engine_error(directory, "opening", &error)),
        Err(panic) => Err(LogError::Corrupt {
            directory: directory.to_path_buf(),
            reason: panic_text(panic.as_ref()),
        }),
    }
}

fn engine_error(directory: &Path, action: &'static str, error: &raft_engine::Error) -> LogError {
    let directory = directory.to_path_buf();
    let reason = error.to_string();
    match error {
        raft_engine::Error::Corruption(_)
        | raft_engine::Error::Codec(_)
        | raft_engine::Error::Protobuf(_)
        | raft_engine::Error::EntryCompacted
        | raft_engine::Error::EntryNotFound => LogError::Corrupt { directory, reason },
        // raft-engine reports a locked directory only through the text of the error.
        raft_engine::Error::Other(_) if reason.contains("Failed to lock") => {
            LogError::InUse { directory }
        }
        _ => LogError::Io {
            directory,
            action,
            reason,
        },
    }
}

fn create_directory(directory: &Path) -> std::io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(directory)?;
    match directory.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_directory(parent),
        _ => sync_directory(Path::new(".")),
    }
}

fn sync_directory(directory: &Path) -> std::io::Result<()> {
    fs::File::open(directory)?.sync_all()
}

fn io(directory: &Path, action: &'static str, error: &std::io::Error) -> LogError {
    LogError::Io {
        directory: directory.to_path_buf(),
        action,
        reason: error.to_string(),
    }
}
