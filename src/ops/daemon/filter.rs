//! The value of `--log`: which events are logged.

use std::fmt;
use std::str::FromStr;

use log::LevelFilter;

use super::{TO_RECORD, TO_TERMINAL};

/// The modules of the library that log events. Their names are the targets.
const MODULES: [&str; 4] = ["node", "raft", "storage", "wire"];

/// The levels of all events, and of single modules.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Filter {
    /// The original text, to pass it on to other processes.
    text: String,
    /// The level of modules without one of their own.
    everything: Option<LevelFilter>,
    modules: Vec<(&'static str, LevelFilter)>,
}

impl Filter {
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn of(level: LevelFilter) -> Filter {
        Filter { text: level.to_string(), everything: Some(level), modules: Vec::new() }
    }

    /// The same filter; `default` applies if it has no general level.
    pub(super) fn or_level(mut self, default: LevelFilter) -> Filter {
        self.everything.get_or_insert(default);
        self
    }

    /// The general level.
    pub(super) fn level(&self) -> LevelFilter {
        self.everything.unwrap_or(LevelFilter::Info)
    }

    /// What decides about each event.
    pub(super) fn rules(&self) -> env_filter::Filter {
        let mut rules = env_filter::Builder::new();
        rules.filter_level(self.level());
        for (module, level) in &self.modules {
            rules.filter_module(&format!("raft_node::{module}"), *level);
        }
        rules.filter_module(TO_TERMINAL, LevelFilter::Info);
        rules.filter_module(TO_RECORD, LevelFilter::Off);
        // It traces each registration of a socket, in lines that are no events.
        rules.filter_module("mio", LevelFilter::Off);
        rules.build()
    }
}

/// The form that [`Filter::from_str`] reads.
impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |level: LevelFilter| level.as_str().to_lowercase();
        let general = self.everything.map(name);
        let modules =
            self.modules.iter().map(|(module, level)| format!("{module}={}", name(*level)));
        f.write_str(&general.into_iter().chain(modules).collect::<Vec<_>>().join(","))
    }
}

impl FromStr for Filter {
    type Err = String;

    fn from_str(text: &str) -> Result<Filter, String> {
        let mut filter = Filter { text: text.to_owned(), everything: None, modules: Vec::new() };
        for part in text.split(',').map(str::trim) {
            match part.split_once('=') {
                None => filter.everything = Some(level(part)?),
                Some((name, text)) => {
                    let module = MODULES.into_iter().find(|module| *module == name.trim());
                    let module = module.ok_or_else(|| {
                        format!("there is no module \"{name}\"; there are {}", MODULES.join(", "))
                    })?;
                    let level = level(text.trim())?;
                    filter.modules.retain(|(other, _)| *other != module);
                    filter.modules.push((module, level));
                }
            }
        }
        Ok(filter)
    }
}

fn level(text: &str) -> Result<LevelFilter, String> {
    text.parse().map_err(|_| {
        format!("\"{text}\" isn't a level; there are off, error, warn, info, debug and trace")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_hold_for_everything_and_for_rooms() {
        let filter: Filter = "info, wire=debug".parse().expect("a filter");
        assert_eq!(filter.everything, Some(LevelFilter::Info));
        assert_eq!(filter.modules, [("wire", LevelFilter::Debug)]);
        assert_eq!(filter.text(), "info, wire=debug");
        assert_eq!(filter.to_string(), "info,wire=debug");
    }

    #[test]
    fn what_is_no_level_and_no_room_is_named() {
        assert!("loud".parse::<Filter>().expect_err("no level").contains("\"loud\""));
        assert!("wires=info".parse::<Filter>().expect_err("no module").contains("\"wires\""));
        assert!("".parse::<Filter>().is_err());
    }
}
