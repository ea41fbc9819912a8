//! Turns the keywords of a data node's constructor into the settings of its parts.

use holdfast_engine::EngineConfig;
use holdfast_node::RdmaSettings;
use holdfast_verbs::Priority;
use pyo3::prelude::*;

use crate::rdma_ports::port_choice;

pub(crate) fn engine_config(
    (arena_bytes, extent_bytes, prefault, huge_pages): (u64, u64, bool, bool),
) -> EngineConfig {
    EngineConfig {
        arena_bytes,
        extent_bytes,
        prefault,
        huge_pages,
        ..EngineConfig::default()
    }
}

pub(crate) fn rdma_settings(
    device: &str,
    (traffic_class, service_level): (u8, u8),
    pairs_max: u32,
) -> PyResult<RdmaSettings> {
    Ok(RdmaSettings {
        ports: port_choice(device)?,
        priority: Priority {
            traffic_class,
            service_level,
        },
        pairs_max,
    })
}
