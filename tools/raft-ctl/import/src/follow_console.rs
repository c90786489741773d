//! The user interface of `import --follow`, which keeps copying changes from the *source*, the
//! server that is being migrated. Prints the replication lag, reports when it is safe to switch
//! clients to the cluster, and stops on Ctrl-C.

use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{self, JSON_VERSION, Output, SUCCESS_STYLE, styled};
use raft_ctl_core::progress::Progress;
use raft_ctl_core::signals;
use serde_json::{Value, json};

use super::source::{FollowObserver, ReplicationLag};

/// A source without a write for this long is assumed to have no writers.
const QUIET_PERIOD: Duration = Duration::from_secs(3);

/// How often the lag is printed when no progress line displays it.
const PRINT_INTERVAL: Duration = Duration::from_secs(5);

/// By shell convention, a process killed by a signal exits with 128 + the signal number.
const SIGNAL_EXIT_BASE: i32 = 128;

const UNFINISHED_CUTOVER_WARNING: &str = "the switch is unfinished: the cluster may lack the last \
                                          changes, and TTLs are still too long; keep the \
                                          clients at the source, and import again with --follow, \
                                          --replace and its range";

/// Displays the lag that a source reports, and signals the source when to stop.
pub(super) struct FollowConsole<'a> {
    out: &'a mut Output,
    progress: Progress,
    /// Set by the first signal.
    is_stopped: Arc<AtomicBool>,
    /// How many changes were applied so far.
    pub(super) change_count: u64,
    /// When the cluster last lagged or received a change.
    last_activity: Instant,
    /// The last status line printed, or `None` before the first report.
    last_line: Option<StatusLine>,
}

#[derive(Clone, Copy)]
struct StatusLine {
    printed_at: Instant,
    /// Whether the line reported that it is safe to switch.
    was_safe: bool,
}

impl FollowConsole<'_> {
    /// Installs a signal handler: the first signal stops following, and the second exits the
    /// process. The caller sets `is_switched` once the cluster is ready for clients. Until then,
    /// the second signal also prints a warning.
    pub(super) fn new(
        out: &mut Output,
        is_switched: Arc<AtomicBool>,
    ) -> Result<FollowConsole<'_>, CliError> {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let stop_flag = Arc::clone(&is_stopped);
        signals::ignore_user_signals()?;
        signals::on_termination(move |signal| {
            let is_second_signal = stop_flag.swap(true, Ordering::Relaxed);
            if is_second_signal {
                if !is_switched.load(Ordering::Relaxed) {
                    output::print_note(UNFINISHED_CUTOVER_WARNING);
                }
                process::exit(SIGNAL_EXIT_BASE + signal);
            }
        })?;
        output::print_note(
            "following: stop the clients that write to the source, and wait for \"safe to switch\"",
        );
        Ok(FollowConsole {
            out,
            progress: Progress::message_spinner(),
            is_stopped,
            change_count: 0,
            last_activity: Instant::now(),
            last_line: None,
        })
    }

    /// The status is printed on the first report, whenever `is_safe` changes, and otherwise
    /// periodically.
    fn should_print_status(&self, is_safe: bool) -> bool {
        let Some(last_line) = self.last_line else { return true };
        if last_line.was_safe != is_safe {
            return true;
        }
        // Text output repeats the status only while switching is unsafe and no progress line is
        // displayed.
        let needs_repeating = self.out.is_json() || (!is_safe && !self.progress.is_visible());
        needs_repeating && last_line.printed_at.elapsed() >= PRINT_INTERVAL
    }
}

impl Drop for FollowConsole<'_> {
    fn drop(&mut self) {
        self.progress.clear();
    }
}

impl FollowObserver for FollowConsole<'_> {
    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    fn report_lag(&mut self, ReplicationLag { behind, unit, change_count }: ReplicationLag) {
        if behind > 0 || change_count != self.change_count {
            self.change_count = change_count;
            self.last_activity = Instant::now();
        }
        let is_safe = self.last_activity.elapsed() >= QUIET_PERIOD;
        let applied = output::pluralize(change_count, "change", "changes");
        let lag = format!("{} {unit} behind, {applied} applied", output::format_count(behind));
        self.progress.set_message(lag.clone());
        if !self.should_print_status(is_safe) {
            return;
        }

        let was_safe = self.last_line.is_some_and(|line| line.was_safe);
        self.last_line = Some(StatusLine { printed_at: Instant::now(), was_safe: is_safe });
        let text = if is_safe {
            let label = styled(SUCCESS_STYLE, "safe to switch");
            let quiet_period = output::format_duration(QUIET_PERIOD);
            format!(
                "{label}: the cluster has all changes, and there was none for {quiet_period}; \
                 press Ctrl-C"
            )
        } else if was_safe {
            format!("don't switch yet: {lag}")
        } else {
            lag
        };
        let object = json!({
            "v": JSON_VERSION, "state": "following", "behind": behind, "unit": unit,
            "changes": change_count, "safe_to_switch": is_safe,
        });
        self.progress.suspend(|| print_status(self.out, &text, Some(object)));
    }
}

/// Prints the status of a running import: `text`, or with `--json` the `object`, if there is one.
pub(super) fn print_status(out: &mut Output, text: &str, object: Option<Value>) {
    let print_result = match (out.is_json(), object) {
        (true, Some(object)) => out.print_json(&object),
        (true, None) => Ok(()),
        (false, _) => out.print_line(text),
    };
    let result = print_result.and_then(|()| out.flush());
    // Ctrl-C also kills a `tee` that reads the output, but the import must continue.
    if result.is_err() {
        output::print_note(text);
    }
}
