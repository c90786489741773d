//! Parses the `--log` filter, which selects the events that are logged.

use std::fmt;
use std::str::FromStr;

use log::LevelFilter;
use raft_model::log_target;

use super::{RECORDER_TARGET, TERMINAL_TARGET};

/// The modules that log events, with their log targets. `heartbeat` is a part of `wire`.
const LOG_MODULES: [(&str, &str); 5] = [
    ("node", log_target::NODE),
    ("raft", log_target::RAFT),
    ("storage", log_target::STORAGE),
    ("wire", log_target::WIRE),
    ("heartbeat", log_target::HEARTBEAT),
];

/// A default log level with per-module overrides.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogFilter {
    /// The original text, to pass it on to other processes.
    text: String,
    /// The level of modules without an override.
    default_level: Option<LevelFilter>,
    module_levels: Vec<(&'static str, LevelFilter)>,
}

impl LogFilter {
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn from_level(level: LevelFilter) -> LogFilter {
        LogFilter { text: level.to_string(), default_level: Some(level), module_levels: Vec::new() }
    }

    /// Sets the default level, unless the filter already has one.
    pub(super) fn or_default_level(mut self, default: LevelFilter) -> LogFilter {
        self.default_level.get_or_insert(default);
        self
    }

    /// The level of modules without an override; `Info` unless the filter sets one.
    pub(super) fn default_level(&self) -> LevelFilter {
        self.default_level.unwrap_or(LevelFilter::Info)
    }

    /// Builds the `env_filter` filter that is applied to each event.
    pub(super) fn to_env_filter(&self) -> env_filter::Filter {
        let mut builder = env_filter::Builder::new();
        builder.filter_level(self.default_level());
        for (module, target) in LOG_MODULES {
            if let Some((_, level)) = self.module_levels.iter().find(|(name, _)| *name == module) {
                builder.filter_module(target, *level);
            }
        }
        builder.filter_module(TERMINAL_TARGET, LevelFilter::Info);
        builder.filter_module(RECORDER_TARGET, LevelFilter::Off);
        // mio traces every socket registration, and those lines aren't structured events.
        builder.filter_module("mio", LevelFilter::Off);
        builder.build()
    }
}

/// Formats the filter in the syntax that [`LogFilter::from_str`] parses.
impl fmt::Display for LogFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level_name = |level: LevelFilter| level.as_str().to_lowercase();
        let default_level = self.default_level.map(level_name);
        let modules = self
            .module_levels
            .iter()
            .map(|(module, level)| format!("{module}={}", level_name(*level)));
        f.write_str(&default_level.into_iter().chain(modules).collect::<Vec<_>>().join(","))
    }
}

impl FromStr for LogFilter {
    type Err = String;

    fn from_str(text: &str) -> Result<LogFilter, String> {
        let mut filter =
            LogFilter { text: text.to_owned(), default_level: None, module_levels: Vec::new() };
        for part in text.split(',').map(str::trim) {
            match part.split_once('=') {
                None => filter.default_level = Some(parse_level(part)?),
                Some((name, level_text)) => {
                    let modules = LOG_MODULES.map(|(module, _)| module);
                    let module = modules.into_iter().find(|module| *module == name.trim());
                    let module = module.ok_or_else(|| {
                        format!("there is no module \"{name}\"; there are {}", modules.join(", "))
                    })?;
                    let level = parse_level(level_text.trim())?;
                    filter.module_levels.retain(|(other, _)| *other != module);
                    filter.module_levels.push((module, level));
                }
            }
        }
        Ok(filter)
    }
}

fn parse_level(text: &str) -> Result<LevelFilter, String> {
    text.parse().map_err(|_| {
        format!("\"{text}\" isn't a level; there are off, error, warn, info, debug and trace")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_parses_default_and_per_module_levels() {
        let filter: LogFilter = "info, wire=debug".parse().expect("the filter is valid");
        assert_eq!(filter.default_level, Some(LevelFilter::Info));
        assert_eq!(filter.module_levels, [("wire", LevelFilter::Debug)]);
        assert_eq!(filter.text(), "info, wire=debug");
        assert_eq!(filter.to_string(), "info,wire=debug");
    }

    #[test]
    fn error_names_unknown_level_or_module() {
        assert!("loud".parse::<LogFilter>().expect_err("unknown level").contains("\"loud\""));
        assert!(
            "wires=info".parse::<LogFilter>().expect_err("unknown module").contains("\"wires\"")
        );
        assert!("".parse::<LogFilter>().is_err());
    }
}
