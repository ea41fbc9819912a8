//! Tests of the flash store, on simulated disks and real files.

mod admission;
mod batches;
mod capacity;
mod conformance;
mod crashes;
mod disks;
mod drawn;
mod encryption;
mod fair_writes;
mod faults;
mod files;
mod layout;
mod quota;
mod races;
mod reclaim;
mod records;
mod rot;
mod spaces;
mod store;
mod support;
mod tiers;
