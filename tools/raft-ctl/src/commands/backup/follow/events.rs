//! What the archiver prints.

use serde::Serialize;

use crate::archive::WallTime;
use crate::error::CliError;
use crate::output::{self, BAD, Output, VERSION, styled};

#[derive(Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(super) enum Event {
    /// `None` for a new archive.
    Following {
        after_index: Option<u64>,
    },
    Base {
        index: u64,
        bytes: u64,
    },
    /// The nodes have compacted these entries before they were archived, or skipped them in a recovery.
    Gap {
        first_index: u64,
        last_index: u64,
        from: WallTime,
    },
    Expired {
        files: u64,
        oldest: WallTime,
    },
}

#[derive(Serialize)]
struct EventObject<'a> {
    v: u32,
    time: WallTime,
    #[serde(flatten)]
    event: &'a Event,
}

impl Event {
    pub(super) fn print(&self, out: &mut Output) -> Result<(), CliError> {
        let time = WallTime::now();
        match out.is_json() {
            true => out.json(&EventObject { v: VERSION, time, event: self })?,
            false => out.line(format!("{time} {}", self.text()))?,
        }
        out.flush()
    }

    fn text(&self) -> String {
        match self {
            Event::Following { after_index: None } => "beginning a new archive".to_owned(),
            Event::Following { after_index: Some(index) } => {
                format!("continuing after entry {index}")
            }
            Event::Base { index, bytes } => {
                format!("stored a base at entry {index}: {}", output::bytes(*bytes))
            }
            Event::Gap { first_index, last_index, from } => format!(
                "{} entries {first_index} to {last_index} are skipped, because the leader's log \
                 doesn't have them. No moment between {from} and the next base can be restored",
                styled(BAD, "gap:")
            ),
            Event::Expired { files, oldest } => {
                let files = output::counted(*files, "expired file", "expired files");
                format!("deleted {files}; the archive begins at {oldest}")
            }
        }
    }
}
