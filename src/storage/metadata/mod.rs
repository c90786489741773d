//! The small files beside the log: who the node is, and what it must remember across restarts.

pub mod empty_hash;
pub(super) mod hard_state;
pub(super) mod identity;
pub(super) mod lineage;
