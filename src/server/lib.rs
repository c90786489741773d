//! A Raft node for any state machine: it connects consensus, wire protocol and storage to the operating system.
//!
//! [`run`] runs a node in three layers. The single-threaded mio event loop waits for sockets and helper threads. The
//! *shell*, [`Server`], manages connections and forms the cluster. The [`driver`] turns requests into inputs of the
//! consensus core, and carries out its outputs. docs/architecture.md follows a write through all three.
//!
//! # Guarantees
//!
//! - A write is acknowledged only after it is committed and applied.
//! - Once the node serves, the event loop never waits for the log or a snapshot file.
//! - Each client and peer takes bounded memory, and a bounded share of each loop iteration.
//! - The shell reaches the operating system only through [`Outside`], so the simulator runs the real code.

#![allow(missing_docs, reason = "this is no stable API")]

mod advice;
mod bootstrap;
mod connections;
pub mod data;
pub mod driver;
mod exit;
pub mod identity;
mod memory;
mod monitoring;
mod outside;
mod process;
pub mod repair;
pub mod replay;
mod shell;

pub use bootstrap::Begin;
pub use bootstrap::may_be_undecided;
pub use connections::connection::{Callee, ConnectionId};
pub use data::directory::{BlankStore, Formed, Store, open_on};
pub use data::own_machine::INCONSISTENT_MACHINE;
pub use driver::{Job, JobReport, MachineType};
pub use exit::Exit;
pub use outside::{FileThreadWorker, LogWorker, Outside, Readiness, Report, Workers};
pub use process::banner::Banner;
pub use process::banner::warnings;
pub use process::misplaced::holds_data;
pub use process::signals::Hooks;
pub use process::signals::Signals;
pub use process::start::find_node;
pub use process::start::{Start, run, run_with};
pub use raft_ops::daemon::{ONE_REQUEST, TO_TERMINAL};
pub use shell::{Server, Unsent};
