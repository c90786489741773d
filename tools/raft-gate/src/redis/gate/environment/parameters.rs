//! The parameters of `CONFIG`.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::notifications::NotificationFlags;
use raft_commands::redis::{ArgError, parse_integer, truncate_for_error};

/// The values of a Redis server that is configured to store data the way the cluster does.
pub(crate) const CONSTANT_PARAMETERS: [(&str, &str); 5] = [
    ("appendfsync", "always"),
    ("appendonly", "yes"),
    ("databases", "16"),
    ("maxmemory-policy", "noeviction"),
    ("save", ""),
];

pub(crate) const MAXMEMORY_PARAMETER: &str = "maxmemory";

pub(crate) const NOTIFY_KEYSPACE_EVENTS: &str = "notify-keyspace-events";

/// The parameters that `CONFIG SET` changes for this gate only, until it exits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConfigParameters {
    /// -1 turns the slow log off.
    slow_log_threshold_micros: i64,
    slow_log_max_len: i64,
    /// 0 means no limit.
    max_tracked_keys: i64,
}

impl Default for ConfigParameters {
    /// The defaults of Redis.
    fn default() -> ConfigParameters {
        ConfigParameters {
            slow_log_threshold_micros: 10_000,
            slow_log_max_len: 128,
            max_tracked_keys: 1_000_000,
        }
    }
}

impl ConfigParameters {
    /// The name, allowed range and field of each parameter.
    pub(crate) const fn fields_mut(
        &mut self,
    ) -> [(&'static str, RangeInclusive<i64>, &mut i64); 3] {
        [
            ("slowlog-log-slower-than", -1..=i64::MAX, &mut self.slow_log_threshold_micros),
            ("slowlog-max-len", 0..=10_000, &mut self.slow_log_max_len),
            ("tracking-table-max-keys", 0..=i64::MAX, &mut self.max_tracked_keys),
        ]
    }

    /// The execution time from which a command counts as slow.
    pub(crate) fn slow_log_threshold(self) -> Option<Duration> {
        self.slow_log_threshold_micros.try_into().ok().map(Duration::from_micros)
    }

    pub(crate) const fn slow_log_max_len(self) -> usize {
        self.slow_log_max_len as usize
    }

    pub(crate) const fn max_tracked_keys(self) -> usize {
        if self.max_tracked_keys == 0 { usize::MAX } else { self.max_tracked_keys as usize }
    }

    /// Applies the name-value pairs of `CONFIG SET`. Also returns the value of
    /// `notify-keyspace-events` if the pairs set it.
    pub(crate) fn with_updates(
        mut self,
        args: &[Bytes],
    ) -> Result<(ConfigParameters, Option<NotificationFlags>), ArgError> {
        let (pairs, []) = args.as_chunks() else { return Err(ArgError::Syntax) };
        let mut notifications = None;
        for [name, value] in pairs {
            let is_named = |parameter: &str| name.eq_ignore_ascii_case(parameter.as_bytes());
            let set_error = |reason: &str| {
                let name = truncate_for_error(name);
                ArgError::Formatted(format!(
                    "CONFIG SET failed (possibly related to argument '{name}') - {reason}"
                ))
            };
            if is_named(NOTIFY_KEYSPACE_EVENTS) {
                notifications = Some(NotificationFlags::parse(value).map_err(set_error)?);
            } else if let Some((_, range, field)) =
                self.fields_mut().into_iter().find(|(parameter, ..)| is_named(parameter))
            {
                let reason = format!(
                    "argument must be between {} and {} inclusive",
                    range.start(),
                    range.end()
                );
                let number = parse_integer(value).filter(|number| range.contains(number));
                *field = number.ok_or_else(|| set_error(&reason))?;
            } else if is_named(MAXMEMORY_PARAMETER)
                || CONSTANT_PARAMETERS.iter().any(|(parameter, _)| is_named(parameter))
            {
                return Err(set_error("can't set immutable config"));
            } else {
                let message = "Unknown option or number of arguments for CONFIG SET";
                return Err(ArgError::Formatted(format!(
                    "{message} - '{}'",
                    truncate_for_error(name)
                )));
            }
        }
        Ok((self, notifications))
    }
}
