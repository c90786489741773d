//! `backup restore`: replay an archive up to a point, and write that state as a snapshot.

use std::os::unix::ffi::OsStrExt;

use raft_node::model::{EntryRef, Index};
use serde::Serialize;

use super::replayer::Replayer;
use super::{check_is_unique, nothing_archived, open, read_logs};
use crate::archive::{Catalog, Finding, LogFile, Moment, Name, Period, Reader, WallTime};
use crate::cli::{Global, Point, RestoreArgs};
use crate::codes::Code;
use crate::commands::snapshot::file::{Target, Unfinished};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Blob, GOOD, Output, VERSION, styled};
use crate::progress::Progress;

#[derive(Serialize)]
struct RestoreObject<'a> {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    file: Blob<'a>,
    index: u64,
    time: WallTime,
    state_hash: String,
    /// The last entry at which the cluster's own state hash is known, and equal.
    proved_index: u64,
}

pub(super) fn run(args: &RestoreArgs, global: &Global, out: &mut Output) -> Result<Exit, CliError> {
    let target = Target::new(&args.file, args.force)?;
    // Before the replay, which may take long.
    let file = (!global.dry_run).then(|| Unfinished::create(target)).transpose()?;
    let (reader, catalog) = open(&args.archive)?;
    let mut replayer = Replayer::start(args.machine.program.as_deref())?;
    let moment = replay(&reader, &catalog, args.end.until, &mut replayer)?;
    let hash = match file {
        Some(file) => save(&mut replayer, file)?,
        None => replayer.hash()?,
    };
    let restored = RestoreObject {
        v: VERSION,
        outcome: "ok",
        dry_run: global.dry_run,
        file: Blob(args.file.as_os_str().as_bytes()),
        index: replayer.position.expect("the replay has succeeded").0,
        time: moment.wall,
        state_hash: format!("{hash:032x}"),
        proved_index: replayer.last_matched.0,
    };
    if out.is_json() {
        return out.json(&restored).map(|()| Exit::Done);
    }
    let RestoreObject { index, time, state_hash, proved_index, .. } = restored;
    let verb = styled(GOOD, if global.dry_run { "would restore" } else { "restored" });
    out.words(&format!("{verb} the state after entry {index} of {time}"), 2)?;
    out.words(
        &format!("state hash {state_hash}; equal to the cluster's at entry {proved_index}"),
        2,
    )?;
    Ok(Exit::Done)
}

fn save(replayer: &mut Replayer, file: Unfinished) -> Result<u128, CliError> {
    let _progress = Progress::waiting("writing the snapshot");
    let hash = replayer.save(file.path())?;
    if let Err(fault) = file.read_back()? {
        let message = format!("the disk returns other bytes than were written: {fault}");
        return Err(CliError::new(Code::Corrupt, message).hint("the file was removed"));
    }
    file.publish()?;
    Ok(hash)
}

/// Brings the replayer to the state at `until`, or else to the newest. Returns the moment of its last entry.
pub(super) fn replay(
    reader: &Reader,
    catalog: &Catalog,
    until: Option<Point>,
    replayer: &mut Replayer,
) -> Result<Moment, CliError> {
    check_is_unique(until, catalog)?;
    let (period, point) = choose(reader, catalog, until)?;
    let mut findings = Vec::new();
    let is_before_point = |base: &&Name| {
        (period.first..=period.end.last.index).contains(&base.last.index)
            && point.compared_to(base.last.index, base.moment.wall).is_ge()
    };
    // An earlier base stands in for a bad one.
    for name in catalog.bases.iter().rev().filter(is_before_point) {
        let mut progress = Progress::waiting_for();
        let mut show = |bytes| progress.say(format!("reading a base: {}", output::bytes(bytes)));
        match reader.base(name, &mut show)? {
            Ok(base) => replayer.load(name, &base)?,
            Err(finding) => {
                log::warn!("{finding}");
                findings.push(finding);
                continue;
            }
        }
        drop(progress);
        return replay_logs(reader, catalog, name, point, replayer);
    }
    Err(unreachable_point(point, &findings)
        .hint("`raft-ctl backup verify` shows what can be restored"))
}

/// Finds the period that has the wanted point.
fn choose(
    reader: &Reader,
    catalog: &Catalog,
    until: Option<Point>,
) -> Result<(Period, Point), CliError> {
    let periods = catalog.periods();
    let newest = periods.last().ok_or_else(|| nothing_archived(&reader.target))?;
    let Some(point) = until else {
        check_nothing_follows(catalog, newest)?;
        return Ok((*newest, Point::Entry(newest.end.last.index)));
    };
    let has_point = |period: &&Period| {
        point.compared_to(period.first, period.from).is_ge()
            && point.compared_to(period.end.last.index, period.until).is_le()
    };
    let describe = |Period { first, from, end, until }: &Period| {
        format!("it has {from} to {until}, entries {first} to {}", end.last.index)
    };
    match periods.iter().find(has_point) {
        Some(period) => Ok((*period, point)),
        None => Err(CliError::new(Code::NotArchived, format!("the archive doesn't have {point}"))
            .details(periods.iter().map(describe))
            .hint("nothing was written")),
    }
}

/// Makes sure that nobody takes the end of a period for the newest state while later entries were archived.
fn check_nothing_follows(catalog: &Catalog, newest: &Period) -> Result<(), CliError> {
    let last = newest.end.last.index;
    if let Some((first, next)) =
        catalog.holes().into_iter().find(|(first, _)| *first == last.next())
    {
        let message = format!("the file with entries {first} to {} is missing", next.after);
        return Err(CliError::new(Code::Corrupt, message).hint(last_restorable(last, newest.until)));
    }
    if catalog.gaps.iter().any(|gap| gap.last.index > last) {
        log::warn!(
            "a gap follows entry {last}, and the entries after it are useless without a base"
        );
    }
    Ok(())
}

/// Applies the entries after a base up to a point. Returns the moment of the last one.
fn replay_logs(
    reader: &Reader,
    catalog: &Catalog,
    base: &Name,
    point: Point,
    replayer: &mut Replayer,
) -> Result<Moment, CliError> {
    let is_enough = |name: &Name| point.compared_to(name.last.index, name.moment.wall).is_le();
    if is_enough(base) {
        return Ok(base.moment);
    }
    let names: Vec<Name> = catalog.logs_from(base.last.index).copied().collect();
    let needed_files = names.iter().position(is_enough).unwrap_or(names.len());
    let mut progress = Progress::percent("replaying");
    let mut findings = Vec::new();
    let mut reached = (base.last.index, base.moment);
    for (number, (name, read)) in names.iter().zip(read_logs(reader, &names)).enumerate() {
        progress.set_part(number as u64, needed_files as u64);
        if !replayer.reaches(name) {
            break;
        }
        let file = match read? {
            Ok(file) => file,
            // The file of another archiver may have the same entries.
            Err(finding) => {
                findings.push(finding);
                continue;
            }
        };
        let wanted = last_entry_up_to(&file, point).filter(|(index, _)| *index > reached.0);
        if let Some((index, moment)) = wanted {
            if let Some(finding) = replayer.advance(&file, index)? {
                findings.push(finding);
                break;
            }
            reached = (index, moment);
        }
        if is_enough(name) {
            return Ok(reached.1);
        }
    }
    Err(unreachable_point(point, &findings).hint(last_restorable(reached.0, reached.1.wall)))
}

/// The last entry of a file that isn't after the point, and its moment.
fn last_entry_up_to(file: &LogFile, point: Point) -> Option<(Index, Moment)> {
    let place = |entry: EntryRef<'_>| (entry.id().index, file.name.moment.at(entry.time()));
    let places = file.entries.as_ref()?.iter().map(place);
    places.take_while(|(index, moment)| point.compared_to(*index, moment.wall).is_ge()).last()
}

fn unreachable_point(point: Point, findings: &[Finding]) -> CliError {
    CliError::new(Code::Corrupt, format!("{point} can't be restored"))
        .details(findings.iter().map(Finding::to_string))
}

fn last_restorable(index: Index, time: WallTime) -> String {
    format!("nothing was written; the last moment before that is {time}: use --until {index}")
}
