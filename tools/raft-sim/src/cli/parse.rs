//! Parsers for command-line values: seeds, seed ranges, durations and fault lists.

use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use raft_sim::simulation::Fault;

use super::output::print_error;
use super::{FaultList, SOURCE_HASH};

/// A seed, written as `NUMBER` or `NUMBER@TAG`. The tag is the source hash of the version that
/// printed it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Seed {
    pub(crate) number: u64,
    tag: Option<String>,
}

impl Seed {
    /// Warns if the seed was printed by another version.
    pub(crate) fn warn_on_version_mismatch(&self) {
        if let Some(tag) = self.tag.as_ref().filter(|tag| *tag != SOURCE_HASH) {
            print_error(&format!(
                "seed {} was printed by version {tag}, but this is version {SOURCE_HASH}: the \
                 simulation may differ",
                self.number
            ));
        }
    }
}

impl FromStr for Seed {
    type Err = String;

    fn from_str(text: &str) -> Result<Seed, String> {
        let (number, tag) = match text.split_once('@') {
            Some((number, tag)) => (number, Some(tag.to_owned())),
            None => (text, None),
        };
        if tag.as_ref().is_some_and(String::is_empty) {
            return Err("there is no tag after the @".to_owned());
        }
        let number = number.parse().map_err(|_| {
            "a seed is a number from 0 to 18446744073709551615, with or without @ and a tag"
                .to_owned()
        })?;
        Ok(Seed { number, tag })
    }
}

/// The half-open range of seeds `start..end`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SeedRange {
    pub(crate) start: u64,
    pub(crate) end: u64,
}

impl FromStr for SeedRange {
    type Err = String;

    fn from_str(text: &str) -> Result<SeedRange, String> {
        let syntax_error = || format!("{text:?} isn't A..B with two numbers");
        let (start, end) = text.split_once("..").ok_or_else(syntax_error)?;
        let start = start.parse().map_err(|_| syntax_error())?;
        let end = end.parse().map_err(|_| syntax_error())?;
        if start >= end {
            return Err(format!("there is no seed from {start} up to {end}"));
        }
        Ok(SeedRange { start, end })
    }
}

pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    raft_ops::duration::parse_precise_duration(text)
        .filter(|time| (1..=86_400_000).contains(&time.as_millis()))
        .ok_or_else(|| format!("{text:?} isn't a time from 1ms to 1d, such as 20s or 500ms"))
}

pub(super) fn parse_faults(text: &str) -> Result<FaultList, String> {
    let list = match text {
        "all" => Fault::all().to_vec(),
        "none" => Vec::new(),
        names => {
            let parse_fault = |name: &str| {
                Fault::from_str(name, false).map_err(|_| {
                    let names =
                        Vec::from_iter(Fault::all().iter().map(|fault| fault.name())).join(", ");
                    format!("there is no fault {name:?}; the valid faults are {names}")
                })
            };
            names.split(',').map(parse_fault).collect::<Result<_, _>>()?
        }
    };
    Ok(FaultList(list))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_numbers_with_or_without_a_tag() {
        assert_eq!("17".parse(), Ok(Seed { number: 17, tag: None }));
        assert_eq!("17@ab".parse(), Ok(Seed { number: 17, tag: Some("ab".to_owned()) }));
        for invalid in ["", "x", "-1", "17@", "18446744073709551616"] {
            assert!(invalid.parse::<Seed>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn invalid_ranges_durations_and_faults_are_rejected() {
        assert_eq!("3..5".parse(), Ok(SeedRange { start: 3, end: 5 }));
        for invalid in ["5..5", "7", "a..b", "9..2"] {
            assert!(invalid.parse::<SeedRange>().is_err(), "{invalid}");
        }
        assert_eq!(parse_duration("20s"), Ok(Duration::from_secs(20)));
        for invalid in ["20", "0s", "25h", "99999999s"] {
            assert!(parse_duration(invalid).is_err(), "{invalid}");
        }
        assert!(parse_faults("crashes,cuts").is_ok());
        assert!(parse_faults("earthquakes").is_err_and(|error| error.contains("power-cuts")));
    }
}
