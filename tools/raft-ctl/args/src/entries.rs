//! The options that select entries from a node's log or from an archive.

use std::ffi::OsString;
use std::ops::Range;
use std::time::SystemTime;

use clap::Args;
pub use raft_archive::RestorePoint;
use raft_archive::WallTime;
use raft_model::Index;

use super::{datetime, parse};

/// The Unix timestamps from 2020 to 2100.
const LIKELY_UNIX_SECONDS: Range<u64> = 1_577_836_800..4_102_444_800;

const MS_PER_SECOND: u64 = 1000;

/// The entry types of this version, plus two that exist only in filters: `flush` and `expired`.
/// `founding` and `point` are the names of `bootstrap` and `checkpoint` in JSON.
const ENTRY_TYPES: [&str; 31] = [
    "put",
    "del",
    "cas",
    "incr",
    "ttl",
    "txn",
    "exec",
    "flush",
    "apply",
    "expired",
    "session_open",
    "session_close",
    "user_add",
    "user_rm",
    "role_set",
    "role_rm",
    "token_add",
    "token_rm",
    "permissions_on",
    "permissions_off",
    "tls_revoke",
    "bootstrap",
    "founding",
    "configuration",
    "settings",
    "feature_level",
    "noop",
    "checkpoint",
    "point",
    "clock",
    "archiver",
];

// An entry must match each option that is given, and any of that option's values.
#[derive(Args, Debug, Default)]
pub struct FilterArgs {
    /// Only writes to this key; can be repeated
    #[arg(long = "key", value_name = "KEY")]
    pub keys: Vec<OsString>,
    /// Only writes to keys with this prefix; can be repeated
    #[arg(long = "prefix", value_name = "PREFIX")]
    pub prefixes: Vec<OsString>,
    /// Only writes by this user; can be repeated
    #[arg(long = "user", value_name = "NAME")]
    pub users: Vec<String>,
    /// Only entries of these types, such as put,txn,flush
    #[arg(long = "type", value_name = "LIST", value_delimiter = ',', value_parser = ENTRY_TYPES)]
    #[arg(hide_possible_values = true)]
    pub types: Vec<String>,
    /// Only entries of this term; can be repeated
    #[arg(long = "term", value_name = "TERM", value_parser = parse::index)]
    pub terms: Vec<u64>,
    /// Only entries since this time, such as 10m, 2d, 2026-12-28 or 2026-12-28T14:05Z
    #[arg(long, value_name = "TIME", value_parser = datetime::parse_since)]
    pub since: Option<SystemTime>,
}

#[derive(Args, Debug)]
pub struct ListingArgs {
    #[command(flatten)]
    pub filter: FilterArgs,
    /// Show the effect of each entry, including expired keys
    ///
    /// Replays the entries on a snapshot, which needs as much memory as the data uses on a node.
    #[arg(long)]
    pub replay: bool,
    /// Print all columns, and don't truncate values to fit the terminal
    #[arg(long)]
    pub full: bool,
}

impl FilterArgs {
    /// Returns the arguments that hold a key or a key prefix.
    pub fn keys_mut(&mut self) -> Vec<&mut OsString> {
        self.keys.iter_mut().chain(&mut self.prefixes).collect()
    }
}

pub(super) fn parse_restore_point(text: &str) -> Result<RestorePoint, String> {
    parse_point(text, datetime::parse_timestamp)
}

/// Parses the inclusive end of a range.
pub(super) fn parse_end_point(text: &str) -> Result<RestorePoint, String> {
    parse_point(text, datetime::parse_end_timestamp)
}

fn parse_point(
    text: &str,
    parse_time: fn(&str) -> Option<WallTime>,
) -> Result<RestorePoint, String> {
    if let Ok(index) = parse::index(text) {
        return Ok(RestorePoint::Entry(Index(index)));
    }
    parse_time(text)
        .map(RestorePoint::Time)
        .ok_or_else(|| format!("expected an index, or {}", datetime::EXPECTED_FORMATS))
}

/// Warns about indexes that are beyond `last_index`, or that were probably meant as Unix
/// timestamps. The log holds the entries after `base_index`.
pub fn warn_if_out_of_range(
    points: [Option<RestorePoint>; 2],
    base_index: Index,
    last_index: Index,
) {
    let warning = |point| match point {
        // An index before the log may be a timestamp too: a restored cluster skips indexes, so that
        // all of them exceed the Unix time in seconds.
        RestorePoint::Entry(index) if index <= base_index => unix_time_hint(point),
        _ => beyond_end_warning(point, last_index),
    };
    for text in points.into_iter().flatten().filter_map(warning) {
        log::warn!("{text}");
    }
}

fn beyond_end_warning(point: RestorePoint, last_index: Index) -> Option<String> {
    if !matches!(point, RestorePoint::Entry(index) if index > last_index) {
        return None;
    }
    let warning = format!("{point} is beyond the end, which is entry {last_index}");
    Some(match unix_time_hint(point) {
        Some(hint) => format!("{warning}; {hint}"),
        None => warning,
    })
}

/// Suggests the `@SECONDS` syntax if an index looks like a Unix timestamp in seconds or
/// milliseconds.
pub fn unix_time_hint(point: RestorePoint) -> Option<String> {
    let RestorePoint::Entry(Index(number)) = point else { return None };
    let (time, seconds) = if LIKELY_UNIX_SECONDS.contains(&number) {
        (WallTime(number * MS_PER_SECOND), number.to_string())
    } else if LIKELY_UNIX_SECONDS.contains(&(number / MS_PER_SECOND)) {
        (WallTime(number), format!("{}.{:03}", number / MS_PER_SECOND, number % MS_PER_SECOND))
    } else {
        return None;
    };
    Some(format!("if you mean the time {time}, write @{seconds}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unix_time_hint_is_given_only_for_plausible_timestamps() {
        let warning = |text| beyond_end_warning(parse_restore_point(text).unwrap(), Index(20));
        assert_eq!(warning("20"), None);
        assert_eq!(warning("@1798576012"), None);
        assert_eq!(warning("21").unwrap(), "entry 21 is beyond the end, which is entry 20");
        assert!(warning("1798576012").unwrap().ends_with("20:26:52.000Z, write @1798576012"));
        assert!(
            warning("1798576012034").unwrap().ends_with("20:26:52.034Z, write @1798576012.034")
        );
    }

    #[test]
    fn commas_are_accepted_only_between_thousands() {
        assert_eq!(parse_restore_point("161,491"), Ok(RestorePoint::Entry(Index(161_491))));
        assert_eq!(parse::index("1,000,000"), Ok(1_000_000));
        for text in ["1,2", "1234,567", ",100", "100,", "1,,000", ""] {
            assert!(parse::index(text).is_err(), "{text}");
        }
    }

    #[test]
    fn restore_point_is_an_index_or_a_zoned_time() {
        assert_eq!(
            parse_restore_point("1798329600"),
            Ok(RestorePoint::Entry(Index(1_798_329_600)))
        );
        for text in ["2026-12-27T00:00:00.000Z", "2026-12-27 01:00+01:00"] {
            assert_eq!(
                parse_restore_point(text),
                Ok(RestorePoint::Time(WallTime(1_798_329_600_000)))
            );
        }
        for text in ["2026-12-27T00:00:00", "1969-01-01T00:00:00Z", "-1", "yesterday"] {
            assert!(parse_restore_point(text).is_err(), "{text}");
        }
    }
}
