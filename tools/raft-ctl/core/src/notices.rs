//! Notices on standard error while a command runs: what the client library and the commands log.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use log::{Level, LevelFilter, Log, Metadata, Record};
use raft_ctl_args::Format;
use raft_model::log_target;

use crate::output::{self, WARN, styled};

/// Prints what is logged, but not the same text again and again.
struct Notices {
    /// When each text was last printed.
    shown: Mutex<BTreeMap<String, Instant>>,
}

/// The same text is printed again after this time: a command that runs for days may need it.
const REPEAT: Duration = Duration::from_secs(60);

static NOTICES: Notices = Notices { shown: Mutex::new(BTreeMap::new()) };

/// Starts to print what is logged.
pub fn show(format: Format) {
    log::set_logger(&NOTICES).expect("this is the only logger");
    limit(format);
}

/// With JSON output, only warnings are printed.
pub fn limit(format: Format) {
    log::set_max_level(match format {
        Format::Text => LevelFilter::Info,
        Format::Json => LevelFilter::Warn,
    });
}

impl Log for Notices {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        [log_target::ARCHIVE, log_target::CLIENT, "raft_ctl"]
            .iter()
            .any(|from| metadata.target().starts_with(from))
    }

    fn log(&self, record: &Record<'_>) {
        if !self.enabled(record.metadata()) {
            return;
        }
        let text = record.args().to_string();
        let mut shown = self.shown.lock().expect("nobody panics while holding it");
        shown.retain(|_, at| at.elapsed() < REPEAT);
        if !shown.contains_key(&text) {
            shown.insert(text.clone(), Instant::now());
            output::note(&match record.level() {
                Level::Error | Level::Warn => format!("{} {text}", styled(WARN, "warning:")),
                _ => text,
            });
        }
    }

    fn flush(&self) {}
}
