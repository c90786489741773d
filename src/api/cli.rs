//! The command-line interface of `raft`, usable with any state machine.

#[doc(inline)]
pub use raft_cli::{run, run_with};
