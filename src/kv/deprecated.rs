//! The names of earlier versions.

#[deprecated = "use `CheckpointVerdict`"]
pub use super::CheckpointVerdict as PointVerdict;
pub use PointVerdict as Verdict;

#[deprecated = "use `Checkpoint`"]
pub type Point = super::Checkpoint;
#[deprecated = "use `CheckpointReport`"]
pub type PointReport = super::CheckpointReport;
#[deprecated = "use `CheckpointKeeper`"]
pub type PointKeeper = super::CheckpointKeeper;
#[deprecated = "use `KEPT_CHECKPOINTS`"]
pub const KEPT_POINTS: usize = super::KEPT_CHECKPOINTS;
