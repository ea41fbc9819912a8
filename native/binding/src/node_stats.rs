//! Converts a data node's statistics into a Python dictionary.

use std::collections::BTreeMap;

use holdfast_node::{Denial, NodeStats, SpaceTraffic, TierStats};
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict, PyDict};

pub(crate) type DenialTuple = (u32, bool, String, String, String, u64);

pub(crate) fn denial_tuple((denial, count): (Denial, u64)) -> DenialTuple {
    let address = denial.address.map(|it| it.to_string()).unwrap_or_default();
    let Denial {
        tenant,
        is_authenticated,
        request,
        reason,
        ..
    } = denial;
    (tenant, is_authenticated, address, request, reason, count)
}

pub(crate) fn stats_dict<'py>(py: Python<'py>, stats: &NodeStats) -> PyResult<Bound<'py, PyDict>> {
    let dict = stats.counters.iter().into_py_dict(py)?;
    for (name, value) in &stats.requests {
        dict.set_item(format!("requests_{name}"), value)?;
    }
    dict.set_item("latency_us_log2", &stats.latency)?;
    dict.set_item("connections", stats.connections)?;
    dict.set_item("epoch", stats.epoch)?;
    dict.set_item("granted_bytes", stats.granted_bytes)?;
    dict.set_item("queued_bytes", stats.pinned_bytes)?;
    dict.set_item("chunks_to_rebuild", stats.chunks_to_rebuild)?;
    let engine = &stats.engine;
    let gauges = [
        ("capacity_bytes", engine.capacity_bytes),
        ("used_bytes", engine.used_bytes),
        ("blocks", engine.blocks),
        ("blocks_in_flight", engine.blocks_in_flight),
        ("extents", u64::from(engine.extents)),
        ("extents_free", u64::from(engine.extents_free)),
        ("hits", engine.hits),
        ("misses", engine.misses),
        ("stored", engine.stored),
        ("evictions", engine.evictions),
        ("expired", engine.expired),
        ("corrupt", engine.corrupt),
        ("deleted", engine.deleted),
        ("refused", engine.refused),
        ("busy", engine.busy),
        ("aborted", engine.aborted),
        ("extents_moved", engine.extents_moved),
        ("pins", engine.pins),
        ("timed_pin_bytes", engine.pinned_bytes),
        ("pins_ended", engine.pins_ended),
        ("index_bytes", engine.index_bytes),
    ];
    for (name, value) in gauges {
        dict.set_item(name, value)?;
    }
    let tenants = PyDict::new(py);
    for tenant in &engine.tenants {
        tenants.set_item(tenant.tenant, tenant.used_bytes)?;
    }
    dict.set_item("tenants", tenants)?;
    dict.set_item("tenant_traffic", tenant_traffic(py, stats)?)?;
    dict.set_item("tenant_reuse", tenant_reuse(py, stats)?)?;
    dict.set_item("space_traffic", space_traffic(stats))?;
    dict.set_item("spaces", space_usage(stats))?;
    if let Some(flash) = &stats.flash {
        set_flash_items(&dict, flash)?;
    }
    Ok(dict)
}

fn tenant_traffic<'py>(py: Python<'py>, stats: &NodeStats) -> PyResult<Bound<'py, PyDict>> {
    let tenants = PyDict::new(py);
    for (tenant, traffic) in &stats.tenant_traffic {
        let values = traffic.counters.into_py_dict(py)?;
        values.set_item("read_latency_us_log2", traffic.read_latency.as_slice())?;
        values.set_item("write_latency_us_log2", traffic.write_latency.as_slice())?;
        tenants.set_item(tenant, values)?;
    }
    Ok(tenants)
}

fn tenant_reuse<'py>(py: Python<'py>, stats: &NodeStats) -> PyResult<Bound<'py, PyDict>> {
    let tenants = PyDict::new(py);
    for (tenant, reuse) in &stats.tenant_reuse {
        let values = PyDict::new(py);
        values.set_item("references", reuse.references)?;
        values.set_item("sampled", reuse.sampled)?;
        values.set_item("samples", reuse.samples)?;
        values.set_item("reuses", &reuse.reuses)?;
        values.set_item("horizon_bytes", reuse.horizon_bytes)?;
        values.set_item("eviction_ages", &reuse.eviction_ages)?;
        tenants.set_item(tenant, values)?;
    }
    Ok(tenants)
}

fn space_traffic(stats: &NodeStats) -> BTreeMap<u32, BTreeMap<&'static str, u64>> {
    let counters = |traffic: &SpaceTraffic| {
        BTreeMap::from([
            ("tenant", traffic.tenant.into()),
            ("read_blocks", traffic.read_blocks),
            ("stored_blocks", traffic.stored_blocks),
            ("served_bytes", traffic.served_bytes),
            ("flash_bytes", traffic.flash_bytes),
        ])
    };
    let spaces = stats.space_traffic.iter();
    spaces.map(|it| (*it.0, counters(it.1))).collect()
}

/// The tenant, memory bytes and flash bytes of each space that holds blocks.
fn space_usage(stats: &NodeStats) -> BTreeMap<u32, (u32, u64, u64)> {
    let mut spaces = BTreeMap::new();
    for usage in &stats.engine.spaces {
        spaces.insert(usage.space, (usage.tenant, usage.used_bytes, 0));
    }
    for usage in stats.flash.iter().flat_map(|tier| &tier.flash.spaces) {
        spaces.entry(usage.space).or_insert((usage.tenant, 0, 0)).2 = usage.used_bytes;
    }
    spaces
}

fn set_flash_items(dict: &Bound<'_, PyDict>, tier: &TierStats) -> PyResult<()> {
    let (flash, counters) = (&tier.flash, &tier.flash.counters);
    let items = [
        ("capacity_bytes", flash.capacity_bytes),
        (
            "used_bytes",
            flash.cache.live_bytes + flash.durable.live_bytes,
        ),
        ("durable_used_bytes", flash.durable.live_bytes),
        ("durable_capacity_bytes", flash.durable_limit_bytes),
        ("block_bytes_max", flash.block_bytes_max),
        ("tombstones", flash.tombstones),
        ("blocks", flash.blocks),
        ("index_bytes", flash.index_bytes),
        ("failed", u64::from(flash.failed)),
        ("silent", u64::from(flash.unresponsive)),
        ("write_queue", tier.write_back),
        ("write_queue_bytes", tier.write_back_bytes),
        ("reads_waiting", tier.reads),
        ("dropped", tier.write_back_dropped),
        ("hits", tier.hits),
        ("read_bytes", counters.read_bytes),
        ("admitted_bytes", counters.admitted_bytes),
        (
            "written_bytes",
            counters.admitted_bytes
                + counters.reinserted_bytes
                + counters.padding_bytes
                + counters.footer_bytes,
        ),
        ("evictions", counters.evicted),
        ("expired", counters.expired),
        ("corrupt", counters.corrupt),
        ("read_errors", counters.read_errors),
        ("write_errors", counters.write_errors),
        ("sync_errors", counters.sync_errors),
        ("silences", counters.stalls),
        ("waiting_us", flash.waiting_us),
        ("disk_writes", counters.disk_writes),
        ("disk_write_us", counters.disk_write_us),
    ];
    for (name, value) in items {
        dict.set_item(format!("flash_{name}"), value)?;
    }
    Ok(())
}
