//! Handles Ctrl-C and other signals, which stop a benchmark early but keep its result.

use std::process;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::signals;

/// By shell convention, exit code = 128 + signal number.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Signals within this time count as one: `timeout` signals both its child and the process group.
const DEBOUNCE_INTERVAL: Duration = Duration::from_millis(200);

/// Records the exit code and arrival time of the first signal.
pub(super) struct InterruptHandler(Arc<OnceLock<(i32, Instant)>>);

impl InterruptHandler {
    /// Installs the handler. The first signal is recorded, and a second one exits the process.
    pub(super) fn install() -> Result<InterruptHandler, CliError> {
        let first_signal = Arc::new(OnceLock::new());
        let interrupt = InterruptHandler(Arc::clone(&first_signal));
        signals::on_termination(move |signal| {
            let (code, received_at) =
                *first_signal.get_or_init(|| (SIGNAL_EXIT_BASE + signal, Instant::now()));
            if received_at.elapsed() > DEBOUNCE_INTERVAL {
                process::exit(code);
            }
        })?;
        Ok(interrupt)
    }

    pub(super) fn is_triggered(&self) -> bool {
        self.0.get().is_some()
    }

    pub(super) fn exit_code(&self) -> Option<Exit> {
        self.0.get().map(|(code, _)| Exit::Custom(*code as u8))
    }
}
