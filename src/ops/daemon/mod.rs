//! What the programs have in common that run until they are told to stop, `raft` and `raft-gate`:
//! the log, the exit codes, the service manager, the limit of open files, and the protection of
//! keys.

#![allow(missing_docs, reason = "this is no stable API")]

mod audit;
mod descriptors;
pub mod exit;
mod filter;
mod journald;
mod levels;
mod line;
mod logging;
mod memory;
mod pages;
mod panics;
mod queue;
mod recorder;
mod secrets;
mod supervised;
mod systemd;
mod terminal;

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

pub use audit::log_action;
pub use audit::{Throttle, log_incident};
pub use descriptors::{bound_clients, raise_file_limit};
pub use filter::Filter;
pub use journald::pass_on as pass_on_journal;
pub use levels::log_levels;
pub use line::{DETAIL_PREFIX, LogFormat, Quoted, Speaker, write_event};
pub use logging::{Log, LogOptions};
pub use memory::{resident_bytes, size_in_proc};
pub use pages::{manual_page, write_pages};
pub use panics::{applying, panicked_at};
pub use queue::Lines;
pub use recorder::Recorder;
pub use secrets::keep_secrets;
pub use supervised::supervised_history;
pub use supervised::{HISTORY_VARIABLE, SUPERVISOR_VARIABLE, is_supervised};
pub use systemd::ServiceManager;
pub use terminal::{has_colour, is_attached};

/// The target of log records that are a plain line for the operator's terminal, not an event.
pub const TO_TERMINAL: &str = "raft_node::terminal";

/// The target of events that are only recorded: the log tells people the same in other words, or has
/// just done so.
pub const TO_RECORD: &str = "raft_node::record";

/// A second signal within this time belongs to the same request: `timeout`, for example, signals
/// both the process and its group.
pub const ONE_REQUEST: Duration = Duration::from_millis(200);

/// Runs a program that returns its exit code. Everything that it writes for people goes through the
/// queue that it is given, so that a blocked reader can't block it.
pub fn run(format: LogFormat, program: impl FnOnce(&Lines) -> u8) -> ExitCode {
    if is_supervised() && !supervised::end_with_supervisor() {
        return ExitCode::from(exit::CLEAN);
    }
    let lines = match Lines::start(io::stderr(), move |count| line::gap(format, count)) {
        Ok(lines) => lines,
        Err(error) => {
            let why = format!("error: the log's thread can't be started: {error}");
            // If nobody can read this, the exit code still shows the failure.
            let _ = writeln!(io::stderr(), "{why}; nothing was started");
            return ExitCode::from(exit::UNAVAILABLE);
        }
    };
    let code = program(&lines);
    lines.finish();
    ExitCode::from(code)
}
