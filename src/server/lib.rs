//! A Raft node for any state machine: it connects consensus, wire protocol and storage to the operating system.
//!
//! [`run`] runs a node in three layers. The single-threaded mio event loop waits for sockets and
//! helper threads. The *shell*, [`Server`], manages connections and bootstraps the cluster. The
//! [`driver`] turns requests into inputs for the consensus core, and executes the core's outputs.
//! docs/architecture.md follows a write through all three.
//!
//! # Guarantees
//!
//! - A write is acknowledged only after it is committed and applied.
//! - Once the node is serving, the event loop never blocks on the log or a snapshot file.
//! - Each client and peer uses bounded memory, and a bounded share of each loop iteration.
//! - The shell reaches the operating system only through [`Io`], so the simulator runs the real code.

#![allow(missing_docs, reason = "this is not a stable API")]

mod advice;
mod bootstrap;
mod connections;
pub mod data;
pub mod driver;
mod exit;
pub mod identity;
mod io_trait;
mod memory;
mod monitoring;
mod process;
pub mod replay;
mod shell;

pub use bootstrap::BootstrapMode;
pub use bootstrap::may_be_undecided;
pub use connections::connection::{ConnectionId, DialTarget};
pub use data::custom_machine::INCONSISTENT_MACHINE_REASON;
pub use data::directory::{BlankDirectory, BootstrappedDirectory, DataDirectory, open_on_disk};
pub use data::repair::{PeerConnection, RepairFn, StartupRepair};
pub use driver::{Job, JobReport, LocalReads, MachineType};
pub use exit::ExitReason;
pub use io_trait::{
    DiskWorkers, FileWorkerFn, Io, LineageWorkerFn, LogWorkerFn, Readiness, WorkerReport,
};
pub use process::banner::StartupBanner;
pub use process::banner::durability_warnings;
pub use process::misplaced_data::holds_data;
pub use process::signals::{EmbeddedHooks, EmbeddedRequest, Signals};
pub use process::startup::find_node;
pub use process::startup::{StartOptions, run, run_with_signals};
pub use raft_ops::daemon::{SIGNAL_DEBOUNCE, TERMINAL_TARGET};
pub use shell::{NodeSettings, SendQueueStats, Server};
