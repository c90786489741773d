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
const REPEAT_TIME: Duration = Duration::from_millis(200);

/// The exit code for the first signal, and when that came.
pub(super) struct Interrupt(Arc<OnceLock<(i32, Instant)>>);

impl Interrupt {
    /// Catches the first signal from now on. A second one ends the process.
    pub(super) fn catch() -> Result<Interrupt, CliError> {
        let first = Arc::new(OnceLock::new());
        let interrupt = Interrupt(Arc::clone(&first));
        signals::before_end(move |signal| {
            let (code, at) = *first.get_or_init(|| (SIGNAL_EXIT_BASE + signal, Instant::now()));
            if at.elapsed() > REPEAT_TIME {
                process::exit(code);
            }
        })?;
        Ok(interrupt)
    }

    pub(super) fn has_come(&self) -> bool {
        self.0.get().is_some()
    }

    pub(super) fn exit(&self) -> Option<Exit> {
        self.0.get().map(|(code, _)| Exit::Of(*code as u8))
    }
}
