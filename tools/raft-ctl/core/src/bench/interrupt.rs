//! Ctrl-C and other signals, which end a benchmark early but keep its result.

use std::process;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::error::CliError;
use crate::exit::Exit;
use crate::signals;

/// Shells add this to the number of the signal that has ended a program.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Signals within this time count as one: `timeout` signals both its child and the process group.
const DEBOUNCE_INTERVAL: Duration = Duration::from_millis(200);

/// The exit code for the first signal, and when that came.
pub(super) struct InterruptHandler(Arc<OnceLock<(i32, Instant)>>);

impl InterruptHandler {
    /// Catches the first signal from now on. A second one ends the process.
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
