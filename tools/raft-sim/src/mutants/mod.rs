//! Mutation testing, which measures how well the simulator detects bugs.
//!
//! A *mutant* is a deliberate bug, stored as a patch in `tools/raft-sim/mutants/` so that the
//! product code contains no trace of it. The simulator builds a copy of the source tree with all
//! mutants, and runs many seeds with one mutant enabled. The mutant is *killed*
//! if a seed fails with it and passes without it. Otherwise it *survives*. Reports print these
//! results as "found" and "not found".

mod cache;
mod harness;
mod model_check;
mod patch;
mod refresh;
mod report;
mod required_markers;
mod search_order;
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
