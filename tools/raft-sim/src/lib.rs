//! Simulates whole clusters in one thread. The product's own code runs between a network, disks and
//! clocks that fail like real ones, and a single seed decides everything.
//!
//! To test a state machine of your own, call [`simulate_with`] or [`simulate`]. They need no default features.

// Some parts serve only the worlds of the store. The default build finds what nobody uses.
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
pub mod script;
#[doc(hidden)]
pub mod simulation;

#[doc(inline)]
pub use raft_state::machine::custom::to_cbor;

#[doc(inline)]
pub use self::simulation::Violation;
#[doc(inline)]
pub use self::simulation::custom_machine::{
    Request, SimulationError, Summary, simulate, simulate_with,
};
#[doc(inline)]
pub use self::simulation::random::Random;

// The names that earlier releases used.
#[doc(hidden)]
pub use self::{SimulationError as Failure, Violation as Finding, simulation as world};
