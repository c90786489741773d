//! Prints the archiver's events as text or JSON.

use raft_archive::WallTime;
use raft_archive::archiver::{ArchiverConfig, ArchiverEvent};
use serde::Serialize;

use crate::archive::wall_time;
use crate::error::CliError;
use crate::output::{self, ERROR_STYLE, JSON_VERSION, Output, Seconds, styled};

pub(super) struct EventPrinter<'a>(pub(super) &'a ArchiverConfig);

/// The event-specific JSON fields. The variant names are part of the output format.
#[derive(Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
enum EventFields {
    /// The archiver has started.
    Following {
        after_index: Option<u64>,
        keep_seconds: Option<Seconds>,
        base_interval_seconds: Seconds,
    },
    /// A full backup was stored.
    Base { index: u64, bytes: u64 },
    /// These entries were skipped, and can't be restored.
    Gap { first_index: u64, last_index: u64, from: WallTime },
    /// Files beyond the retention period were deleted.
    Expired { files: u64, oldest: WallTime },
    /// The target has lost the entries after this index, or all full backups if it is `None`.
    Missing { after_index: Option<u64> },
    /// Repaired: lost entries were archived again.
    Mended { first_index: u64, last_index: u64 },
    /// The cluster has lost an archived entry, so the archive continues on a new timeline.
    RolledBack { lost_index: u64, timeline: u32 },
    /// The current state can be restored again.
    CaughtUp,
}

#[derive(Serialize)]
struct EventJson {
    v: u32,
    time: WallTime,
    #[serde(flatten)]
    fields: EventFields,
}

impl EventPrinter<'_> {
    pub(super) fn print(&self, event: ArchiverEvent, out: &mut Output) -> Result<(), CliError> {
        let time = wall_time();
        if out.is_json() {
            out.print_json(&EventJson { v: JSON_VERSION, time, fields: self.json_fields(event) })?
        } else {
            out.print_line(format!("{time} {}", self.format_event(event)))?
        }
        out.flush()
    }

    fn json_fields(&self, event: ArchiverEvent) -> EventFields {
        match event {
            ArchiverEvent::Started { after } => EventFields::Following {
                after_index: after.map(|index| index.0),
                keep_seconds: self.0.retention_period.map(Seconds),
                base_interval_seconds: Seconds(self.0.full_backup_interval),
            },
            ArchiverEvent::CaughtUp => EventFields::CaughtUp,
            ArchiverEvent::FullBackupStored { index, bytes } => {
                EventFields::Base { index: index.0, bytes }
            }
            ArchiverEvent::Gap { first, last, from } => {
                EventFields::Gap { first_index: first.0, last_index: last.0, from }
            }
            ArchiverEvent::Expired { files, oldest } => EventFields::Expired { files, oldest },
            ArchiverEvent::Missing { after } => {
                EventFields::Missing { after_index: after.map(|index| index.0) }
            }
            ArchiverEvent::Repaired { first, last } => {
                EventFields::Mended { first_index: first.0, last_index: last.0 }
            }
            ArchiverEvent::RolledBack { lost_index, timeline } => {
                EventFields::RolledBack { lost_index: lost_index.0, timeline }
            }
        }
    }

    fn format_event(&self, event: ArchiverEvent) -> String {
        let highlight = |label| styled(ERROR_STYLE, label);
        match event {
            ArchiverEvent::Started { after } => {
                let start = match after {
                    Some(index) => format!("continuing after entry {index}"),
                    None => "beginning a new archive".to_owned(),
                };
                let retention = self.0.retention_period.map(output::format_duration);
                let retention = retention.as_deref().unwrap_or("all files");
                let interval = output::format_duration(self.0.full_backup_interval);
                format!("{start}; keeping {retention}, with a full backup every {interval}")
            }
            ArchiverEvent::FullBackupStored { index, bytes } => {
                format!("stored a full backup at entry {index}: {}", output::format_bytes(bytes))
            }
            ArchiverEvent::Gap { first, last, from } => format!(
                "{} entries {first} to {last} are skipped, because the nodes have discarded \
                 them or were recovered, or the target was full. No point in time between {from} \
                 and the next full backup can be restored",
                highlight("gap:")
            ),
            ArchiverEvent::Expired { files, oldest } => {
                let files = output::pluralize(files, "expired file", "expired files");
                format!("deleted {files}; the archive begins at {oldest}")
            }
            ArchiverEvent::Missing { after: Some(index) } => format!(
                "{} the target has lost entries after {index}; fetching them again, or else \
                 storing a full backup",
                highlight("missing:")
            ),
            ArchiverEvent::Missing { after: None } => {
                format!(
                    "{} the target has lost all full backups, so nothing can be restored",
                    highlight("missing:")
                )
            }
            ArchiverEvent::CaughtUp => "the current state can be restored again".to_owned(),
            ArchiverEvent::Repaired { first, last } => {
                format!("stored entries {first} to {last} again")
            }
            ArchiverEvent::RolledBack { lost_index, timeline } => format!(
                "{} the nodes have lost the archived entry {lost_index}. Beginning timeline \
                 {timeline}; the earlier one can be restored until it expires",
                highlight("rolled back:")
            ),
        }
    }
}
