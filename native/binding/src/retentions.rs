//! The upkeep of a data node's retentions.

use holdfast_node::SavedRetention;
use pyo3::prelude::*;

use crate::node::Node;

/// The retentions of one node. Every call releases the GIL.
#[pyclass(module = "holdfast_native", frozen)]
pub struct Retentions(pub(crate) Py<Node>);

#[pymethods]
impl Retentions {
    fn sweep(&self, py: Python<'_>) -> u64 {
        let (store, now) = self.0.get().0.store();
        py.detach(|| store.sweep_retentions(now))
    }

    fn save(&self, py: Python<'_>) -> Vec<SavedRetention> {
        let (store, now) = self.0.get().0.store();
        py.detach(|| store.save_retentions(now))
    }

    fn restore(&self, py: Python<'_>, saved: Vec<SavedRetention>, age_ms: u64) {
        let (store, now) = self.0.get().0.store();
        py.detach(|| store.restore_retentions(saved, age_ms, now));
    }

    fn pin_restored(&self, py: Python<'_>) -> bool {
        let (store, now) = self.0.get().0.store();
        py.detach(|| store.pin_restored(now))
    }
}
