//! Infrastructure shared by the daemons `raft` and `raft-gate`: logging, exit codes, systemd
//! integration, the open file limit, and the protection of secrets in memory.

#![allow(missing_docs, reason = "not part of the stable API")]

mod arguments;
mod audit;
pub mod exit;
mod fd_limit;
mod filter;
mod journald;
mod levels;
mod line_queue;
mod log_format;
mod logging;
mod man_pages;
mod panic_context;
mod readable;
mod recorder;
mod secrets;
mod sentences;
mod signals;
mod supervised;
mod systemd;
mod terminal;

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

pub use arguments::{check_environment, exit_with_usage_error};
pub use audit::log_audit_event;
pub use audit::{AuditThrottle, log_rejection};
pub use fd_limit::{cap_max_clients, raise_fd_limit};
pub use filter::LogFilter;
pub use journald::inherit_journal_stream;
pub use levels::get_or_set_log_levels;
pub use line_queue::LineQueue;
pub use log_format::{DETAIL_PREFIX, EventSource, LogFormat, QuotedValue};
pub use log_format::{format_event_message, write_text_event};
pub use logging::{LogHandle, LogOptions};
pub use man_pages::{render_man_page, write_man_and_completions};
pub use panic_context::{explain_apply_panic, with_apply_context};
pub use readable::format_nodes;
pub use recorder::EventRecorder;
pub use secrets::disable_core_dumps;
pub use signals::{ignore_signal, ignore_user_signals, ignored_signals, reset_inherited_signals};
pub use supervised::supervisor_history_id;
pub use supervised::{HISTORY_ID_VARIABLE, SUPERVISOR_PID_VARIABLE, is_supervised};
pub use systemd::ServiceManager;
pub use terminal::{stderr_is_terminal, supports_color};

/// The log target for plain lines to the operator's terminal, as opposed to structured events.
pub const TERMINAL_TARGET: &str = "raft_node::terminal";

/// The log target for events that only go to the event recorder, because the log prints the same
/// information in another form, or has just printed it.
pub const RECORDER_TARGET: &str = "raft_node::record";

/// The log target for lines of the module `raft` that only the text log has. They sum up what the
/// JSON events already show.
pub const TEXT_ONLY_TARGET: &str = "raft_node::raft::text";

/// A second signal within this window is part of the same shutdown request: `timeout`, for example,
/// signals both the process and its group.
pub const SIGNAL_DEBOUNCE: Duration = Duration::from_millis(200);

/// Runs `program`, which returns its exit code. All its human-readable output goes through the
/// queue that it is passed, so a blocked reader can't block it.
pub fn run(format: LogFormat, program: impl FnOnce(&LineQueue) -> u8) -> ExitCode {
    if is_supervised() && !supervised::exit_with_supervisor() {
        return ExitCode::from(exit::CLEAN);
    }
    let queue = match ignore_user_signals()
        .and_then(|()| reset_inherited_signals())
        .and_then(|()| LineQueue::with_format(io::stderr(), format))
    {
        Ok(queue) => queue,
        Err(error) => {
            let message = format!("error: can't set up signals and the logging thread: {error}");
            // If nobody can read this, the exit code still shows the failure.
            let _ = writeln!(io::stderr(), "{message}; nothing was started");
            return ExitCode::from(exit::UNAVAILABLE);
        }
    };
    let exit_code = program(&queue);
    queue.finish();
    ExitCode::from(exit_code)
}
