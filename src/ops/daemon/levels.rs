//! The global logger, whose log levels can be changed at run time.

use std::sync::{OnceLock, PoisonError, RwLock};

use env_logger::Logger;
use log::{LevelFilter, Log, Metadata, Record};

use super::LogFilter;

static LOGGER: OnceLock<ReloadableLogger> = OnceLock::new();

/// A logger whose filter can be replaced at run time.
struct ReloadableLogger {
    /// Formats and writes every event that passes the filter.
    output: Logger,
    /// Feeds the event recorder, which retains a node's recent events, regardless of the filter.
    recorder: Option<Logger>,
    /// The filter that the process was started with.
    initial_filter: LogFilter,
    current_filter: RwLock<CompiledFilter>,
}

struct CompiledFilter {
    filter: LogFilter,
    rules: env_filter::Filter,
}

impl From<LogFilter> for CompiledFilter {
    fn from(filter: LogFilter) -> CompiledFilter {
        CompiledFilter { rules: filter.to_env_filter(), filter }
    }
}

impl ReloadableLogger {
    /// Sets the `log` crate's maximum level so that it covers both `output_level` and the recorded
    /// events.
    fn update_max_level(&self, output_level: LevelFilter) {
        let recorder_level = self.recorder.as_ref().map_or(LevelFilter::Off, Logger::filter);
        log::set_max_level(output_level.max(recorder_level));
    }
}

/// Installs the global logger. `output` receives the events that pass the filter, and `recorder`
/// receives events regardless of it.
///
/// # Panics
///
/// If a global logger is already installed.
pub(super) fn install(output: Logger, recorder: Option<Logger>, initial_filter: LogFilter) {
    let current_filter = CompiledFilter::from(initial_filter.clone());
    let max_level = current_filter.rules.filter();
    let current_filter = RwLock::new(current_filter);
    let logger = LOGGER.get_or_init(|| ReloadableLogger {
        output,
        recorder,
        initial_filter,
        current_filter,
    });
    log::set_logger(logger).expect("no other logger is installed");
    raft_model::events::bypass_event_sink();
    logger.update_max_level(max_level);
}

/// Returns the current log levels in `--log` syntax, after applying `new_filter` if it is given. An
/// empty string restores the initial levels.
///
/// # Errors
///
/// If `new_filter` is invalid or no logger is installed. The levels are then unchanged.
pub fn get_or_set_log_levels(new_filter: Option<&str>) -> Result<String, String> {
    let Some(logger) = LOGGER.get() else { return Err("this process has no log".to_owned()) };
    let filter = match new_filter {
        None => {
            let current = logger.current_filter.read().unwrap_or_else(PoisonError::into_inner);
            return Ok(current.filter.to_string());
        }
        Some("") => logger.initial_filter.clone(),
        Some(text) => {
            text.parse::<LogFilter>()?.or_default_level(logger.initial_filter.default_level())
        }
    };
    let (text, compiled) = (filter.to_string(), CompiledFilter::from(filter));
    let mut current = logger.current_filter.write().unwrap_or_else(PoisonError::into_inner);
    logger.update_max_level(compiled.rules.filter());
    *current = compiled;
    Ok(text)
}

impl Log for ReloadableLogger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let current = self.current_filter.read().unwrap_or_else(PoisonError::into_inner);
        current.rules.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        // A dependency of raft-ctl enables rustls logging, whose lines aren't structured events.
        if record.target().starts_with("rustls") {
            return;
        }
        self.recorder.iter().for_each(|recorder| recorder.log(record));
        if self.enabled(record.metadata()) {
            self.output.log(record);
        }
    }

    fn flush(&self) {
        self.output.flush();
    }
}

#[cfg(test)]
mod tests {
    use log::Level;

    use super::*;

    #[test]
    fn module_level_overrides_default_and_terminal_lines_always_pass() {
        let is_enabled = |text: &str, level: Level, target: &str| {
            let filter = text.parse::<LogFilter>().unwrap().or_default_level(LevelFilter::Warn);
            let metadata = Metadata::builder().level(level).target(target).build();
            CompiledFilter::from(filter).rules.enabled(&metadata)
        };
        assert!(is_enabled("wire=debug", Level::Debug, "raft_node::wire"));
        assert!(!is_enabled("wire=debug", Level::Trace, "raft_node::wire"));
        assert!(!is_enabled("wire=debug", Level::Info, "raft_node::raft"));
        assert!(is_enabled("wire=debug", Level::Warn, "raft_node::raft"));
        assert!(is_enabled("off", Level::Info, super::super::TERMINAL_TARGET));
        assert!(!is_enabled("off", Level::Error, "raft_node::raft"));
    }
}
