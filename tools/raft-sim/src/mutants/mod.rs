//! Planted bugs: they show how good the simulator is at its job.
//!
//! Each bug is a patch in `tools/raft-sim/mutants/`, so the product's code has no trace of it. The
//! simulator builds a copy of the tree with all bugs, and sweeps with one switched on. The bug counts
//! as found if a seed finds something that the same seed doesn't find without it.

mod bench;
mod explored;
mod memory;
mod needs;
mod patch;
mod programs;
mod refresh;
mod switch;
mod table;
mod tree;

pub use self::bench::{Bench, Limits, MutantResult, Tools};
pub use self::explored::Explored;
pub use self::memory::Memory;
pub use self::needs::needs;
pub use self::patch::{DIRECTORY, Mutant, MutantError, read_all};
pub use self::refresh::{Refreshed, refresh};
pub use self::table::{Judged, as_json, as_text};
pub use self::tree::{Tree, Unfit};
