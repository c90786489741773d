//! Simulates whole clusters in one thread. The product's own code runs between a network, disks and
//! clocks that fail like real ones, and a single seed decides everything.
//!
//! To test a state machine of your own, call [`simulate`].

pub mod check;
mod disk;
pub mod explore;
pub mod mutants;
pub mod script;
pub mod world;

#[doc(inline)]
pub use raft_node::machine::own::to_cbor;

pub use self::world::own::{Failure, Request, Summary, simulate};
pub use self::world::random::Random;
