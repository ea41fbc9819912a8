//! The data node's server, which serves the block protocol from the in-memory store and flash.
//!
//! A [`Node`] owns an engine and a few reactor threads. Each reactor polls its own connections and
//! answers a request on the thread that read it; payload moves between sockets and the arena by
//! vectored calls, never through a buffer of this crate. The frames and what they mean are in
//! `holdfast_wire` and docs/reference/formats.md.
#![warn(missing_docs)]

mod admission;
mod config;
mod connection;
mod control;
mod durable;
mod error;
mod metrics;
mod node;
mod rdma;
mod repair;
mod requests;
mod server;
mod shm;

pub use admission::denials::Denial;
pub use admission::qos::QosSettings;
pub use admission::tenant_qos::Demand;
pub use config::{Identity, NodeConfig};
pub use durable::census::{Census, CountedBlock};
pub use durable::old_image::Purged;
pub use durable::repair::{RepairNeeds, Repaired};
pub use error::NodeError;
pub use holdfast_tiers::{FlashSettings, SavedRetention, TierStats, owner_of};
pub use metrics::reuse_sampler::TenantReuse;
pub use metrics::space_traffic::SpaceTraffic;
pub use metrics::stats::{LATENCY_BUCKETS, NodeStats};
pub use metrics::traffic::TenantTraffic;
pub use node::Node;
pub use rdma::settings::RdmaSettings;
pub use repair::peer_connection::Peer;
pub use repair::pull::{PullRequest, PullResult};
pub use repair::rebuild::plan::SurveyedSpace;
pub use repair::rebuild::request::{Rebuilt, SurveyRequest, Surveyed};
pub use repair::scrub::Scrubbed;
pub use server::clock::Clock;
