use std::io;
use std::path::PathBuf;

use thiserror::Error;

use crate::ConfigError;
use crate::layout::LayoutError;

/// Why a store could not be opened or created.
#[derive(Debug, Error)]
pub enum FlashError {
    /// The configuration breaks a rule.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The file or device cannot be used.
    #[error("cannot {step} {path}: {source}; check that it exists and is writable")]
    File {
        /// The path of the file or device.
        path: PathBuf,
        /// The step that failed, as a verb for the message.
        step: &'static str,
        /// The error from the operating system.
        source: io::Error,
    },
    /// Another process uses the file or device.
    #[error(
        "{path} is in use by another process, or is mounted; each data node needs its own flash \
         file or device"
    )]
    Locked {
        /// The path of the file or device.
        path: PathBuf,
    },
    /// The file system has no room for the store's file.
    #[error(
        "not enough disk space for the {bytes} bytes of {path}: {source}; free some space or \
         configure a smaller store"
    )]
    NoSpace {
        /// Path of the file.
        path: PathBuf,
        /// The size in bytes that could not be allocated.
        bytes: u64,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The drive cannot read and write single pages.
    #[error(
        "{path} is on a drive with logical sectors of {sector_bytes} bytes, and flash needs 4096 \
         or fewer; use another drive, or reformat this one, which erases it (`nvme id-ns -H` lists \
         its formats, and `nvme format --lbaf` sets one)"
    )]
    SectorSize {
        /// The path of the file or device.
        path: PathBuf,
        /// The drive's logical sector size.
        sector_bytes: usize,
    },
    /// The kernel refuses io_uring.
    #[error("cannot create an io_uring: {source}; use threaded disk I/O instead")]
    Ring {
        /// The error from the operating system.
        source: io::Error,
    },
    /// The kernel refuses a thread.
    #[error("cannot start a thread for the flash store: {source}; raise the limit on threads")]
    Thread {
        /// The error from the operating system.
        source: io::Error,
    },
    /// The disk is too small for the minimum number of flash segments.
    #[error(
        "the disk has {disk_bytes} bytes, but the store needs {needed_bytes}; enlarge it or use \
         smaller segments"
    )]
    DiskTooSmall {
        /// The disk's size in bytes.
        disk_bytes: u64,
        /// The smallest usable size in bytes.
        needed_bytes: u64,
    },
    /// A read or write failed while the store was being opened.
    #[error("cannot {step} at byte {offset} of the disk: {source}; the device may be failing")]
    Io {
        /// The step that failed, as a verb for the message.
        step: &'static str,
        /// The byte offset on the disk.
        offset: u64,
        /// The error that the disk reported.
        source: io::Error,
    },
    /// The disk failed earlier, and stopped responding while its blocks were being verified.
    #[error(
        "{path} failed when it was last in use, and cannot be read completely; replace the device"
    )]
    Unchecked {
        /// Path of the file or device.
        path: PathBuf,
    },
    /// The disk holds something that is not a store.
    #[error(
        "the disk does not contain a Holdfast flash store ({source}); check that this is the \
         right disk, and see docs/operations/data-nodes.md; the disk was not changed"
    )]
    NotAStore {
        /// What is wrong with the superblock.
        source: LayoutError,
    },
    /// The disk holds a store of another version of this program.
    #[error("{source}; use the release that wrote it; the store was not changed")]
    Version {
        /// The error that names the version found and the newest one supported.
        source: LayoutError,
    },
    /// The disk holds the store of another cluster or node.
    #[error(
        "the flash store belongs to {what} {found}, not to {what} {expected}; attach the right \
         disk; the store was not changed"
    )]
    Foreign {
        /// Which id differs: `cluster` or `node`.
        what: &'static str,
        /// The id that is recorded in the store.
        found: String,
        /// The id that this node is configured with.
        expected: String,
    },
    /// The store is encrypted, and no master key was given.
    #[error(
        "the flash store is encrypted, but no key is configured: set encryption.key_file or \
         encryption.key_command; the store was not changed"
    )]
    KeyMissing,
    /// No master key unwraps the store's data key.
    #[error(
        "none of the configured encryption keys opens the flash store: add the key with which \
         this node last ran; the store was not changed"
    )]
    KeyWrong,
    /// A master key was given for a store that is not encrypted.
    #[error(
        "the flash store was created without encryption: remove [encryption], or see \
         docs/operations/encryption.md for how to migrate; the store was not changed"
    )]
    NotEncrypted,
    /// The store was created with another segment size.
    #[error(
        "segment_bytes is {configured}, but the store was created with {found}; use that value"
    )]
    SegmentBytes {
        /// The configured segment size in bytes.
        configured: u64,
        /// The segment size that the store was created with, in bytes.
        found: u64,
    },
    /// The index has no room for a durable block that is on the disk.
    #[error(
        "the flash store has durable blocks of more spaces than its index holds; restore the file \
         `cluster-map` of the data directory, which lists the spaces that were not deleted"
    )]
    IndexFull,
    /// The index could not be reserved.
    #[error("cannot reserve address space for the index: {source}; lower blocks_max")]
    Index {
        /// The error from the operating system.
        source: io::Error,
    },
}
