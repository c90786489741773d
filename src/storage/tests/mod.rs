//! Tests of the storage layer as a whole, mostly on a simulated disk with fault injection.

mod compaction;
mod corruption;
mod crash;
mod epoch;
mod faulty_disk;
mod formats;
mod harness;
mod inspection;
mod lineage_file;
mod log_copies;
mod outlines;
mod real_disk;
mod recovery;
mod repair;
mod restore;
mod reuse;
mod snapshot_corruption;
mod snapshot_crash;
mod snapshot_harness;
mod snapshot_recovery;
mod snapshots;
mod space;
mod surplus_segments;
mod view;
mod workers;

use std::path::{Path, PathBuf};

use bytes::Bytes;
use raft_model::*;

use self::faulty_disk::{DiskFault, FaultyDisk, TestRng, crash_outcomes, failed_runs, fault_sweep};
use self::harness::*;
use self::snapshot_harness::*;
use super::*;
