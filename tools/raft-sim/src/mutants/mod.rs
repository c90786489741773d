//! Planted bugs: they show how good the simulator is at its job.
//!
//! Each bug is a patch in `tools/raft-sim/mutants/`, so the product's code has no trace of it. The
//! simulator builds a copy of the tree with all bugs, and sweeps with one switched on. The bug counts
//! as found if a seed finds something that the same seed doesn't find without it.

mod cache;
mod harness;
mod model_check;
mod patch;
mod refresh;
mod report;
mod required_markers;
mod subprocess;
mod switch;
mod tree;

pub use self::cache::ResultCache;
pub use self::harness::{BuildConfig, MutantHarness, MutantLimits, MutantResult};
pub use self::model_check::ExplorationResult;
pub use self::patch::{Mutant, MutantError, PATCH_DIRECTORY, read_mutants};
pub use self::refresh::{RefreshResult, refresh};
pub use self::report::{MutantReport, format_json, format_text};
pub use self::required_markers::required_markers;
pub use self::tree::{PatchError, SourceTree};
