//! Notices on standard error while a command runs: what the client library and the commands log.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use log::{Level, LevelFilter, Log, Metadata, Record};
use raft_ctl_args::OutputFormat;
use raft_model::log_target;

use crate::output::{self, WARN, styled};

/// Prints what is logged, but not the same text again and again.
struct StderrLogger {
    /// When each text was last printed.
    last_printed: Mutex<BTreeMap<String, Instant>>,
}

/// The same text is printed again after this time: a command that runs for days may need it.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

static LOGGER: StderrLogger = StderrLogger { last_printed: Mutex::new(BTreeMap::new()) };

/// Starts to print what is logged.
pub fn init(format: OutputFormat) {
    log::set_logger(&LOGGER).expect("this is the only logger");
    set_level_for(format);
}

/// With JSON output, only warnings are printed.
pub fn set_level_for(format: OutputFormat) {
    log::set_max_level(match format {
        OutputFormat::Text => LevelFilter::Info,
        OutputFormat::Json => LevelFilter::Warn,
    });
}

impl Log for StderrLogger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        [log_target::ARCHIVE, log_target::CLIENT, "raft_ctl"]
            .iter()
            .any(|prefix| metadata.target().starts_with(prefix))
    }

    fn log(&self, record: &Record<'_>) {
        if !self.enabled(record.metadata()) {
            return;
        }
        let message = record.args().to_string();
        let mut last_printed = self.last_printed.lock().expect("nobody panics while holding it");
        last_printed.retain(|_, printed_at| printed_at.elapsed() < REPEAT_INTERVAL);
        if !last_printed.contains_key(&message) {
            last_printed.insert(message.clone(), Instant::now());
            output::print_note(&match record.level() {
                Level::Error | Level::Warn => format!("{} {message}", styled(WARN, "warning:")),
                _ => message,
            });
        }
    }

    fn flush(&self) {}
}
