//! Progress bars and spinners. They are drawn on standard error, and only if it is a terminal.

use std::io::{self, IsTerminal};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// A one-line progress indicator, which is cleared on drop.
pub struct Progress {
    bar: ProgressBar,
}

/// The maximum refresh rate.
const DRAWS_PER_SECOND: u8 = 10;

impl Progress {
    /// Shows progress through a known number of bytes.
    pub fn bytes(total: u64) -> Progress {
        let template = "{wide_bar} {bytes}/{total_bytes}  {bytes_per_sec}  {msg}";
        Progress::new(ProgressBar::new(total), template)
    }

    /// Shows a running count whose total is unknown.
    pub fn counter(unit: &str) -> Progress {
        let template = format!("{{spinner}} {{human_pos}} {unit}  {{per_sec}}  {{msg}}");
        Progress::new(ProgressBar::no_length(), &template)
    }

    /// Shows nothing.
    pub fn hidden() -> Progress {
        Progress { bar: ProgressBar::hidden() }
    }

    /// Shows progress through a known duration.
    pub fn time(total: Duration) -> Progress {
        Progress::steps(total.as_millis() as u64)
    }

    /// Shows progress through a known number of steps.
    pub fn steps(total: u64) -> Progress {
        Progress::new(ProgressBar::new(total), "{wide_bar} {msg}")
    }

    /// Shows a spinner with a fixed label and the elapsed time.
    pub fn spinner(label: &str) -> Progress {
        Progress::with_steady_tick(&format!("{{spinner}} {label}  {{elapsed}}"))
    }

    /// Shows a spinner with an updatable message and the elapsed time.
    pub fn message_spinner() -> Progress {
        Progress::with_steady_tick("{spinner} {msg}  {elapsed}")
    }

    fn with_steady_tick(template: &str) -> Progress {
        let progress = Progress::new(ProgressBar::no_length(), template);
        if !progress.bar.is_hidden() {
            progress.bar.enable_steady_tick(Duration::from_secs(1) / u32::from(DRAWS_PER_SECOND));
        }
        progress
    }

    /// Shows how many keys a read benchmark has preloaded.
    pub fn preload(total: u64) -> Progress {
        let template = "{wide_bar} {human_pos}/{human_len} keys preloaded";
        Progress::new(ProgressBar::new(total), template)
    }

    /// Shows progress in percent.
    pub fn percent(label: &str) -> Progress {
        let template = format!("{label} {{wide_bar}} {{percent}}%  {{elapsed}}");
        Progress::new(ProgressBar::no_length(), &template)
    }

    /// Shows progress through a known number of keys.
    pub fn keys(label: &str, total: u64) -> Progress {
        let template =
            format!("{label} {{wide_bar}} {{human_pos}}/{{human_len}} keys  {{eta}} left");
        Progress::new(ProgressBar::new(total), &template)
    }

    fn new(bar: ProgressBar, template: &str) -> Progress {
        let target = if io::stderr().is_terminal() && !crate::logger::is_redirected() {
            ProgressDrawTarget::stderr_with_hz(DRAWS_PER_SECOND)
        } else {
            ProgressDrawTarget::hidden()
        };
        bar.set_draw_target(target);
        let style = ProgressStyle::with_template(template);
        bar.set_style(style.expect("the templates are valid"));
        Progress { bar }
    }

    pub fn set_position(&mut self, position: u64) {
        self.bar.set_position(position);
    }

    /// Sets the position, and updates the total if it has changed.
    pub fn set_position_and_total(&mut self, position: u64, total: u64) {
        if self.bar.length() != Some(total) {
            self.bar.set_length(total);
        }
        self.set_position(position);
    }

    pub fn is_visible(&self) -> bool {
        !self.bar.is_hidden()
    }

    /// Hides the progress line while `print` runs.
    pub fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.bar.suspend(print)
    }

    /// Prints a note above the progress line.
    pub fn print_note(&self, text: &str) {
        self.suspend(|| crate::output::print_note(text));
    }

    /// Sets the message of the progress line.
    pub fn set_message(&mut self, message: String) {
        self.bar.set_message(crate::output::sanitize(&message));
    }

    /// Clears the progress line, for example before printing an error.
    pub fn clear(&mut self) {
        self.bar.finish_and_clear();
    }

    /// Clears the progress line, and prints `message` if standard error is a terminal.
    pub fn finish(&mut self, message: &str) {
        let was_visible = self.is_visible();
        self.clear();
        if was_visible {
            crate::output::print_note(message);
        }
    }
}
