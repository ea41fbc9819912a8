//! The PyO3 bindings of `holdfast_bench`, which Python imports as `bench.native`.
use pyo3::prelude::*;

mod baseline;
mod engine;

/// The compiled half of `bench.native`.
#[pymodule]
mod bench_native {
    #[pymodule_export]
    use crate::baseline::{RawPeer, RawProbe, raw_copy, raw_fill};
    #[pymodule_export]
    use crate::engine::{Engine, Trace};
}
