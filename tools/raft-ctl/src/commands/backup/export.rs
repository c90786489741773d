//! `backup export`: print the keys of an archived moment, so that `import` can put them back.

use raft_node::kv::{KeyEnd, State};
use raft_node::redis::typed_scan::{Detail, TypedRecord};

use super::open;
use super::replayer::Replayer;
use super::restore::replay;
use crate::archive::{Moment, WallTime};
use crate::cli::ArchivedKeysArgs;
use crate::commands::scan::{RecordObject, scan_of};
use crate::commands::snapshot::state::each_record;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;

/// A replayed state.
struct Past<'a> {
    state: &'a State,
    moment: Moment,
    /// The start of the export. A collection must not expire between two of its records.
    now: WallTime,
}

pub(super) fn run(args: &ArchivedKeysArgs, out: &mut Output) -> Result<Exit, CliError> {
    let scan = scan_of(&args.keys)?;
    let (reader, catalog) = open(&args.archive)?;
    let mut replayer = Replayer::start(None)?;
    let moment = replay(&reader, &catalog, args.end.until, &mut replayer)?;
    let state = replayer.store().expect("it has replayed the store");
    let past = Past { state, moment, now: WallTime::now() };
    each_record(state, scan, Detail::All, |record| past.print(record, out))?;
    Ok(Exit::Done)
}

impl Past<'_> {
    fn print(&self, record: &TypedRecord, out: &mut Output) -> Result<(), CliError> {
        let deadline = match self.state.key_end(&record.key) {
            Some(KeyEnd::Never) => None,
            Some(KeyEnd::At(end)) => Some(self.moment.at(end).wall),
            // Without its session, nobody would release a lock.
            Some(KeyEnd::WithSession(_)) | None => return Ok(()),
        };
        if deadline.is_some_and(|deadline| deadline <= self.now) {
            return Ok(());
        }
        let expires_at_ms = deadline.map(|deadline| deadline.0.cast_signed());
        out.json(&RecordObject::for_export(record, expires_at_ms))
    }
}
