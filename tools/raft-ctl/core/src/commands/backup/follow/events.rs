//! What the archiver prints.

use raft_archive::WallTime;
use raft_archive::archiver::{Event, Settings};
use serde::Serialize;

use crate::archive::wall_time;
use crate::error::CliError;
use crate::output::{self, BAD, Output, Seconds, VERSION, styled};

pub(super) struct Printer<'a>(pub(super) &'a Settings);

#[derive(Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
enum Fields {
    Following { after_index: Option<u64>, keep_seconds: Seconds, base_interval_seconds: Seconds },
    Base { index: u64, bytes: u64 },
    Gap { first_index: u64, last_index: u64, from: WallTime },
    Expired { files: u64, oldest: WallTime },
    Missing { after_index: Option<u64> },
    Mended { first_index: u64, last_index: u64 },
    RolledBack { lost_index: u64, timeline: u32 },
    CaughtUp,
}

#[derive(Serialize)]
struct EventObject {
    v: u32,
    time: WallTime,
    #[serde(flatten)]
    fields: Fields,
}

impl Printer<'_> {
    pub(super) fn print(&self, event: Event, out: &mut Output) -> Result<(), CliError> {
        let time = wall_time();
        match out.is_json() {
            true => out.json(&EventObject { v: VERSION, time, fields: self.fields(event) })?,
            false => out.line(format!("{time} {}", self.text(event)))?,
        }
        out.flush()
    }

    fn fields(&self, event: Event) -> Fields {
        match event {
            Event::Following { after } => Fields::Following {
                after_index: after.map(|index| index.0),
                keep_seconds: Seconds(self.0.keep),
                base_interval_seconds: Seconds(self.0.base_interval),
            },
            Event::CaughtUp => Fields::CaughtUp,
            Event::Base { index, bytes } => Fields::Base { index: index.0, bytes },
            Event::Gap { first, last, from } => {
                Fields::Gap { first_index: first.0, last_index: last.0, from }
            }
            Event::Expired { files, oldest } => Fields::Expired { files, oldest },
            Event::Missing { after } => Fields::Missing { after_index: after.map(|index| index.0) },
            Event::Mended { first, last } => {
                Fields::Mended { first_index: first.0, last_index: last.0 }
            }
            Event::RolledBack { lost, timeline } => {
                Fields::RolledBack { lost_index: lost.0, timeline }
            }
        }
    }

    fn text(&self, event: Event) -> String {
        let alarm = |label| styled(BAD, label);
        match event {
            Event::Following { after } => {
                let start = match after {
                    Some(index) => format!("continuing after entry {index}"),
                    None => "beginning a new archive".to_owned(),
                };
                let [keep, interval] = [self.0.keep, self.0.base_interval].map(output::duration);
                format!("{start}; keeping {keep}, with a base every {interval}")
            }
            Event::Base { index, bytes } => {
                format!("stored a base at entry {index}: {}", output::bytes(bytes))
            }
            Event::Gap { first, last, from } => format!(
                "{} entries {first} to {last} are skipped, because the nodes have discarded them or \
                 were recovered, or the target was full. No moment between {from} and the next base can be restored",
                alarm("gap:")
            ),
            Event::Expired { files, oldest } => {
                let files = output::counted(files, "expired file", "expired files");
                format!("deleted {files}; the archive begins at {oldest}")
            }
            Event::Missing { after: Some(index) } => format!(
                "{} the target has lost entries after {index}; fetching them again, or else storing a base",
                alarm("missing:")
            ),
            Event::Missing { after: None } => {
                format!(
                    "{} the target has lost all bases, so nothing can be restored",
                    alarm("missing:")
                )
            }
            Event::CaughtUp => "the present can be restored again".to_owned(),
            Event::Mended { first, last } => format!("stored entries {first} to {last} again"),
            Event::RolledBack { lost, timeline } => format!(
                "{} the nodes have lost the archived entry {lost}. Beginning timeline {timeline}; the \
                 earlier one can be restored until it expires",
                alarm("rolled back:")
            ),
        }
    }
}
