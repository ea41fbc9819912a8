//! The PyO3 bindings. Each function converts its arguments, releases the GIL and calls one crate.
use pyo3::prelude::*;

mod buffers;
mod census;
mod cipher;
mod client;
mod durable_survey;
mod errors;
mod fuse;
mod keys;
mod node;
mod node_config;
mod node_stats;
mod operation;
mod owners;
mod raft;
mod rdma;
mod rdma_memory;
mod rdma_ports;
mod record_columns;
mod records;
mod region;
mod retentions;
mod row_cache;
mod rows;
mod segments;
mod tls;

/// The compiled half of `holdfast_native`.
#[pymodule]
mod _native {
    use pyo3::prelude::*;

    #[pymodule_export]
    use crate::census::Census;
    #[pymodule_export]
    use crate::cipher::EncryptionKey;
    #[pymodule_export]
    use crate::client::Client;
    #[pymodule_export]
    use crate::durable_survey::DurableSurvey;
    #[pymodule_export]
    use crate::errors::{
        ClientError, ClosedError, ConfigurationChangeError, ConfigurationChangePendingError,
        EntryTooLargeError, ForkedError, InFlightError, LeaderNotReadyError, MemberOutdatedError,
        NativeError, NodeError, NotLeaderError, ProposalDroppedError, RaftError,
        RaftLogClosedError, RaftLogCorruptError, RaftLogError, RaftLogInUseError, RaftLogSyncError,
        RaftMessageError, RaftStateError, RaftStoppedError, RecordsError, RecordsTooLargeError,
        RemovesLeaderError, SegmentsError,
    };
    #[pymodule_export]
    use crate::fuse::{FuseSession, request::FuseRequest};
    #[pymodule_export]
    use crate::keys::{block_ids, crc32c};
    #[pymodule_export]
    use crate::node::{Node, flash_owner};
    #[pymodule_export]
    use crate::operation::{KeyStatus, Operation, OperationKind};
    #[pymodule_export]
    use crate::raft::RaftCore;
    #[pymodule_export]
    use crate::raft::effects::{RaftEffects, RaftEntry, RaftMessage, RaftSnapshot, RaftSoftState};
    #[pymodule_export]
    use crate::raft::log::{RaftLog, RaftMemoryLog};
    #[pymodule_export]
    use crate::raft::status::{RaftCompaction, RaftProgress, RaftStatus};
    #[pymodule_export]
    use crate::raft::values::{RaftConfig, RaftConfiguration, RaftRecovered};
    #[pymodule_export]
    use crate::rdma::RdmaLink;
    #[pymodule_export]
    use crate::rdma_memory::{RdmaDomain, RdmaRegistration};
    #[pymodule_export]
    use crate::rdma_ports::{RdmaResolver, rdma_devices, rdma_ports, rdma_subnets};
    #[pymodule_export]
    use crate::record_columns::{RecordColumns, split_json};
    #[pymodule_export]
    use crate::records::{
        KeyMap, compress_records, decompress_records, inspect_batch, place_batches, read_record,
    };
    #[pymodule_export]
    use crate::region::Region;
    #[pymodule_export]
    use crate::retentions::Retentions;
    #[pymodule_export]
    use crate::row_cache::RowCache;
    #[pymodule_export]
    use crate::rows::encode_rows;
    #[pymodule_export]
    use crate::segments::Segments;
    #[pymodule_export]
    use crate::tls::NodeCertificate;

    /// Removes the generated `__all__`, because the package defines the public names.
    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        module.delattr("__all__")
    }
}
