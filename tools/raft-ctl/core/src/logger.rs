//! The `log` backend, which prints the messages of the commands and the client library to standard
//! error.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use log::{Level, LevelFilter, Log, Metadata, Record};
use raft_ctl_args::OutputFormat;
use raft_model::log_target;

use crate::output::{self, WARNING_STYLE, styled};

/// A logger that suppresses repeated messages.
struct StderrLogger {
    /// When each message was last printed.
    last_printed: Mutex<BTreeMap<String, Instant>>,
}

/// How long a duplicate message is suppressed. It must reappear eventually, since a command may run
/// for days.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

static LOGGER: StderrLogger = StderrLogger { last_printed: Mutex::new(BTreeMap::new()) };

/// Installs the logger.
pub fn init(format: OutputFormat) {
    log::set_logger(&LOGGER).expect("this is the only logger");
    set_level_for(format);
}

/// Sets the log level for an output format. With JSON output, only warnings and errors are printed.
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
        let mut last_printed = self.last_printed.lock().expect("the logger mutex is not poisoned");
        last_printed.retain(|_, printed_at| printed_at.elapsed() < REPEAT_INTERVAL);
        if !last_printed.contains_key(&message) {
            last_printed.insert(message.clone(), Instant::now());
            output::print_note(&match record.level() {
                Level::Error | Level::Warn => {
                    format!("{} {message}", styled(WARNING_STYLE, "warning:"))
                }
                _ => message,
            });
        }
    }

    fn flush(&self) {}
}
