//! Fork detection, which keeps a child process away from its parent's locks and descriptors.

use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::ClientError;

/// The number of forks that led to this process. A child increments its own copy.
static FORKS: AtomicU64 = AtomicU64::new(0);
static HANDLER: Once = Once::new();

extern "C" fn count_fork() {
    FORKS.fetch_add(1, Ordering::Relaxed);
}

/// Detects, without a system call, that the process was forked since the guard was created.
pub(crate) struct ForkGuard {
    forks: u64,
    process: u32,
}

impl ForkGuard {
    pub(crate) fn new() -> Self {
        // SAFETY: the handler only increments an atomic. Registering it fails only if memory is
        // exhausted, in which case forks go undetected.
        HANDLER.call_once(|| unsafe {
            libc::pthread_atfork(None, None, Some(count_fork));
        });
        Self {
            forks: FORKS.load(Ordering::Relaxed),
            process: std::process::id(),
        }
    }

    /// Whether this is a forked child. A child must not touch the guarded object's locks, which may
    /// be held, or its descriptors, which are shared with the parent.
    pub(crate) fn forked(&self) -> bool {
        FORKS.load(Ordering::Relaxed) != self.forks
    }

    pub(crate) fn check(&self) -> Result<(), ClientError> {
        if !self.forked() {
            return Ok(());
        }
        Err(ClientError::Forked {
            parent: self.process,
            child: std::process::id(),
        })
    }
}
