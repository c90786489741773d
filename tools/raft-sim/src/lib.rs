//! A deterministic simulator that runs whole clusters in one thread. The production code runs
//! against a simulated network, disks and clocks that fail like real ones, and a single seed
//! determines the entire run.
//!
//! To test a custom state machine, call [`simulate_with`] or [`simulate`]. Neither needs the
//! default features.

// Some code is used only to simulate the key-value store. The default build still detects dead
// code.
#![cfg_attr(not(feature = "store"), allow(dead_code, unused_imports))]

#[doc(hidden)]
pub mod check;
mod disk;
#[doc(hidden)]
pub mod explore;
#[cfg(feature = "store")]
#[doc(hidden)]
pub mod mutants;
#[doc(hidden)]
pub mod simulation;

#[doc(hidden)]
pub use raft_sim_script as script;
#[doc(inline)]
pub use raft_state::machine::custom::cbor::lossy::encode_simulated_request as to_cbor;

#[doc(inline)]
pub use self::simulation::Violation;
#[doc(inline)]
pub use self::simulation::custom_machine::{
    Request, SimulationError, Summary, simulate, simulate_with,
};
#[doc(inline)]
pub use self::simulation::random::Random;
