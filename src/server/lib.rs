//! A node: connects the protocol, the encoding, the storage and the state machine with the
//! operating system.
//!
//! [`run`] starts a node and runs it until it stops.
//!
//! Public only for the programs and tests of this project: any version may change it.

mod advice;
mod bootstrap;
mod connections;
pub(crate) mod data;
pub mod driver;
mod exit;
mod memory;
mod monitoring;
mod outside;
mod process;
mod server;

pub use crate::daemon::{ONE_REQUEST, TO_TERMINAL};
pub use bootstrap::Begin;
pub(crate) use bootstrap::may_be_undecided;
pub use connections::connection::{Callee, ConnectionId};
pub use data::directory::{BlankStore, Formed, Store, open_on};
pub use data::own_machine::INCONSISTENT_MACHINE;
pub use driver::{Job, JobReport, MachineType};
pub use exit::Exit;
pub use outside::{FileThreadWorker, LogWorker, Outside, Readiness, Report, Workers};
pub use process::banner::Banner;
pub(crate) use process::banner::warnings;
pub use process::misplaced::holds_data;
pub(crate) use process::signals::Hooks;
pub use process::signals::Signals;
pub(crate) use process::start::find_node;
pub use process::start::{Start, run, run_with};
pub use server::{Server, Unsent};
