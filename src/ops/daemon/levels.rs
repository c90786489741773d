//! The levels of the running log. They can change at any time.

use std::sync::{OnceLock, PoisonError, RwLock};

use env_logger::Logger;
use log::{LevelFilter, Log, Metadata, Record};

use super::Filter;

/// The log of this process, once it has one.
static RUNNING: OnceLock<Leveled> = OnceLock::new();

/// A log that takes only the events that its present levels allow.
struct Leveled {
    /// Formats and writes every event that it gets.
    log: Logger,
    /// Records events whatever the levels are.
    recording: Option<Logger>,
    /// The levels that the process was started with.
    first: Filter,
    present: RwLock<Levels>,
}

struct Levels {
    filter: Filter,
    rules: env_filter::Filter,
}

impl From<Filter> for Levels {
    fn from(filter: Filter) -> Levels {
        Levels { rules: filter.rules(), filter }
    }
}

impl Leveled {
    /// Passes on the events up to this level, and those that are recorded.
    fn pass_on(&self, shown: LevelFilter) {
        let recorded = self.recording.as_ref().map_or(LevelFilter::Off, Logger::filter);
        log::set_max_level(shown.max(recorded));
    }
}

/// Makes `log` the log of this process. `recording` gets the events whatever the levels are.
///
/// # Panics
///
/// If this process has a log already.
pub(super) fn start(log: Logger, recording: Option<Logger>, first: Filter) {
    let present = Levels::from(first.clone());
    let most = present.rules.filter();
    let present = RwLock::new(present);
    let running = RUNNING.get_or_init(|| Leveled { log, recording, first, present });
    log::set_logger(running).expect("a process has one log");
    running.pass_on(most);
}

/// The levels of this process's log in the form of `--log`. With `new`, they are set first; an empty
/// text stands for those that the process was started with.
///
/// # Errors
///
/// If `new` has another form, or this process has no log. Then nothing changes.
pub fn log_levels(new: Option<&str>) -> Result<String, String> {
    let Some(running) = RUNNING.get() else { return Err("this process has no log".to_owned()) };
    let filter = match new {
        None => {
            let present = running.present.read().unwrap_or_else(PoisonError::into_inner);
            return Ok(present.filter.to_string());
        }
        Some("") => running.first.clone(),
        Some(text) => text.parse::<Filter>()?.or_level(running.first.level()),
    };
    let (text, levels) = (filter.to_string(), Levels::from(filter));
    let mut present = running.present.write().unwrap_or_else(PoisonError::into_inner);
    running.pass_on(levels.rules.filter());
    *present = levels;
    Ok(text)
}

impl Log for Leveled {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let present = self.present.read().unwrap_or_else(PoisonError::into_inner);
        present.rules.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        // A dependency of raft-ctl turns on the log of rustls, whose lines are no events of ours.
        if record.target().starts_with("rustls") {
            return;
        }
        self.recording.iter().for_each(|recording| recording.log(record));
        if self.enabled(record.metadata()) {
            self.log.log(record);
        }
    }

    fn flush(&self) {
        self.log.flush();
    }
}

#[cfg(test)]
mod tests {
    use log::Level;

    use super::*;

    #[test]
    fn a_component_has_its_own_level_and_lines_for_the_terminal_are_always_shown() {
        let allows = |text: &str, level: Level, target: &str| {
            let filter = text.parse::<Filter>().unwrap().or_level(LevelFilter::Warn);
            let metadata = Metadata::builder().level(level).target(target).build();
            Levels::from(filter).rules.enabled(&metadata)
        };
        assert!(allows("wire=debug", Level::Debug, "raft_node::wire"));
        assert!(!allows("wire=debug", Level::Trace, "raft_node::wire"));
        assert!(!allows("wire=debug", Level::Info, "raft_node::raft"));
        assert!(allows("wire=debug", Level::Warn, "raft_node::raft"));
        assert!(allows("off", Level::Info, super::super::TO_TERMINAL));
        assert!(!allows("off", Level::Error, "raft_node::raft"));
    }
}
