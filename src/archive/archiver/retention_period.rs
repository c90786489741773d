//! Determines the retention period. The archive records it, so that an archiver that is started
//! without one doesn't delete what an earlier one was told to keep.

use std::time::Duration;

use super::{Archiver, retention};
use crate::{ArchiveError, FileKind, FileName};

/// The period of an archive for which none was ever given.
const DEFAULT_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);

/// A running archiver has marked the horizon at most this long after it could have.
const MAX_EXPIRY_DELAY: Duration = Duration::from_secs(3600);

/// An older horizon may be the result of a much longer period, if full backups were rare.
const MAX_HORIZON_AGE: Duration = Duration::from_secs(8 * 24 * 3600);

#[derive(Clone, Copy, Debug)]
pub(super) struct RetentionPeriod {
    /// The period that applies if neither the configuration nor the archive has one. With `None`,
    /// nothing expires.
    fallback: Option<Duration>,
    /// Whether the configured period has replaced the recorded ones. That happens only once, or two
    /// archivers would keep replacing each other's.
    has_replaced_record: bool,
}

impl Default for RetentionPeriod {
    fn default() -> RetentionPeriod {
        RetentionPeriod { fallback: Some(DEFAULT_PERIOD), has_replaced_record: false }
    }
}

impl RetentionPeriod {
    /// Archivers up to release 0.13 recorded no period. So the default applies to an existing
    /// timeline only if files had expired at least that early when its `newest` file was stored.
    pub(super) fn inspect_timeline(&mut self, backup_files: &[FileName], newest: &FileName) {
        let cutoff = newest.timestamp.saturating_sub(DEFAULT_PERIOD + MAX_EXPIRY_DELAY);
        let has_kept_more = retention::oldest_needed_backup(backup_files, cutoff)
            .is_some_and(|backup| !retention::is_horizon_marked(backup_files, backup.last.index));
        let has_recent_horizon = backup_files.iter().any(|name| {
            name.kind == FileKind::Horizon
                && newest.timestamp.log_time_since(name.timestamp) <= MAX_HORIZON_AGE
        });
        self.fallback = (has_recent_horizon && !has_kept_more).then_some(DEFAULT_PERIOD);
    }
}

impl Archiver {
    /// Returns the period that applies, or `None` if it is unknown, and records it in the archive.
    /// The period is valid even if that fails, since a full target needs its files to expire.
    pub fn sync_retention_period(&self) -> (Option<Duration>, Result<(), ArchiveError>) {
        let configured = self.config.retention_period;
        let recorded = match self.archive.list_retention_periods() {
            Ok(recorded) => recorded,
            Err(error) => return (configured, Err(error)),
        };
        let state = *self.lock_retention_period();
        let period = configured.or(recorded.iter().copied().max()).or(state.fallback);
        self.lock_retention_period().fallback = period;
        let is_due = recorded.is_empty() || (configured.is_some() && !state.has_replaced_record);
        let Some(new_period) = period.filter(|_| is_due) else { return (period, Ok(())) };
        let result = self.archive.replace_retention_periods(&recorded, new_period);
        self.lock_retention_period().has_replaced_record |= result.is_ok();
        (period, result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// The period for an archive without a record, whose archiver has run for `age` hours. It has
    /// kept `keep` hours, and stored a full backup every `interval` hours.
    fn inferred_period(age: u64, keep: u64, interval: usize) -> Option<Duration> {
        let file = |kind, hour: u64| FileName::example(kind, hour, hour, hour * HOUR_MS);
        let start = 1000;
        let mut hours: Vec<u64> = (start..=start + age).step_by(interval).collect();
        let horizon = hours.iter().copied().rfind(|hour| hour + keep <= start + age);
        hours.retain(|hour| Some(*hour) >= horizon);
        let backups = hours.iter().map(|hour| file(FileKind::FullBackup, *hour));
        let files: Vec<_> = backups.chain(horizon.map(|at| file(FileKind::Horizon, at))).collect();
        let mut period = RetentionPeriod::default();
        period.inspect_timeline(&files, &file(FileKind::Log, start + age));
        period.fallback
    }

    #[test]
    fn default_applies_only_to_an_archive_that_has_kept_no_more() {
        for age in (0..120 * 24).step_by(7) {
            for interval in [1, 6, 24, 100 * 24] {
                for keep in [9 * 24, 30 * 24, 90 * 24] {
                    assert_eq!(inferred_period(age, keep, interval), None, "{age} {keep}");
                }
            }
            for keep in [24, 7 * 24] {
                let expected = (age >= keep).then_some(DEFAULT_PERIOD);
                assert_eq!(inferred_period(age, keep, 6), expected, "{age} {keep}");
            }
        }
    }
}
