//! The `log` backend, which prints the messages of the commands and the client library to standard
//! error.

use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use log::{Level, LevelFilter, Log, Metadata, Record};
use raft_ctl_args::OutputFormat;
use raft_model::log_target;
use raft_ops::daemon::{LineQueue, supports_color};
use raft_ops::secrets::redact_urls;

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

static QUEUE: OnceLock<LineQueue> = OnceLock::new();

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

/// Sends all further messages to `queue`, with timestamps. This is for a service, which must not wait
/// for the reader of its log.
pub(crate) fn redirect(queue: LineQueue) {
    QUEUE.get_or_init(|| queue);
}

/// Whether writing directly to standard error, which may block, must be avoided.
pub(crate) fn is_redirected() -> bool {
    QUEUE.get().is_some()
}

fn print(level: Level, text: &str) {
    let Some(queue) = QUEUE.get() else { return output::print_note(text) };
    let time = humantime::format_rfc3339_millis(SystemTime::now());
    let mut text = output::sanitize(text);
    if !supports_color() {
        text = anstream::adapter::strip_str(&text).to_string();
    }
    queue.print_with_level(level, &format!("{time} {text}\n"));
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
        let message = redact_urls(&record.args().to_string()).into_owned();
        let mut last_printed = self.last_printed.lock().expect("the logger mutex is not poisoned");
        last_printed.retain(|_, printed_at| printed_at.elapsed() < REPEAT_INTERVAL);
        if !last_printed.contains_key(&message) {
            last_printed.insert(message.clone(), Instant::now());
            let text = match record.level() {
                Level::Error | Level::Warn => {
                    format!("{} {message}", styled(WARNING_STYLE, "warning:"))
                }
                _ => message,
            };
            print(record.level(), &text);
        }
    }

    fn flush(&self) {}
}
