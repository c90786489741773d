//! What the operator sees of `--follow`, and how they end it.

use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::source::{Follower, Lag};
use crate::error::CliError;
use crate::output::{self, GOOD, Output, VERSION, styled};
use crate::progress::Progress;
use crate::signals;

/// A source without a change for this long is taken to have no writers.
const QUIET_TIME: Duration = Duration::from_secs(3);

/// How often the lag is printed where there is no line of progress.
const PRINT_INTERVAL: Duration = Duration::from_secs(5);

const UNFINISHED: &str = "the switch is unfinished: the cluster may lack the last changes, and times \
    to live are still too long; keep the clients at the source, and import again with --follow --replace";

pub(super) struct Operator<'a> {
    out: &'a mut Output,
    progress: Progress,
    is_stopped: Arc<AtomicBool>,
    pub(super) changes: u64,
    changed_at: Instant,
    /// When the last line was printed, and whether it said that the switch is safe.
    printed: Option<(Instant, bool)>,
}

impl Operator<'_> {
    /// From now on the first signal ends the following, and the second one the process.
    pub(super) fn new(
        out: &mut Output,
        is_switched: Arc<AtomicBool>,
    ) -> Result<Operator<'_>, CliError> {
        let is_stopped = Arc::<AtomicBool>::default();
        let flag = Arc::clone(&is_stopped);
        signals::before_end(move |signal| {
            if flag.swap(true, Ordering::Relaxed) {
                if !is_switched.load(Ordering::Relaxed) {
                    output::note(UNFINISHED);
                }
                process::exit(128 + signal);
            }
        })?;
        output::note(
            "following: stop the clients that write to the source, and wait for \"safe to switch\"",
        );
        let (progress, changed_at) = (Progress::waiting_for(), Instant::now());
        Ok(Operator { out, progress, is_stopped, changes: 0, changed_at, printed: None })
    }
}

impl Drop for Operator<'_> {
    fn drop(&mut self) {
        self.progress.clear();
    }
}

impl Follower for Operator<'_> {
    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    fn report(&mut self, Lag { behind, unit, changes }: Lag) {
        if behind > 0 || changes != self.changes {
            (self.changes, self.changed_at) = (changes, Instant::now());
        }
        let is_safe = self.changed_at.elapsed() >= QUIET_TIME;
        let applied = output::counted(changes, "change", "changes");
        let lag = format!("{} {unit} behind, {applied} applied", output::count(behind));
        self.progress.say(lag.clone());
        let repeats = self.out.is_json() || !(is_safe || self.progress.is_shown());
        let is_due = |(at, was_safe): (Instant, bool)| {
            was_safe != is_safe || repeats && at.elapsed() >= PRINT_INTERVAL
        };
        if !self.printed.is_none_or(is_due) {
            return;
        }
        let was_safe = self.printed.replace((Instant::now(), is_safe)).is_some_and(|it| it.1);
        let text = if is_safe {
            let (safe, quiet) = (styled(GOOD, "safe to switch"), output::duration(QUIET_TIME));
            format!(
                "{safe}: the cluster has all changes, and there was none for {quiet}; press Ctrl-C"
            )
        } else {
            format!("{}{lag}", if was_safe { "don't switch yet: " } else { "" })
        };
        let object = json!({
            "v": VERSION, "state": "following", "behind": behind, "unit": unit,
            "changes": changes, "safe_to_switch": is_safe,
        });
        self.progress.suspend(|| tell(self.out, &text, Some(object)));
    }
}

/// Prints a line of an import that is under way, or with `--json` its object. If that fails, as when
/// Ctrl-C has ended `tee`, the import must go on, so the line goes to standard error.
pub(super) fn tell(out: &mut Output, text: &str, object: Option<Value>) {
    let printed = match out.is_json() {
        true => object.map_or(Ok(()), |object| out.json(&object)),
        false => out.line(text),
    };
    if printed.and_then(|()| out.flush()).is_err() {
        output::note(text);
    }
}
