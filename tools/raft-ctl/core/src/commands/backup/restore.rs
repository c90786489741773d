//! `backup restore`: replay an archive up to a restore point, and write the resulting state as a
//! snapshot.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use raft_archive::{Replayable as _, Replayer, RestoreOutcome, RestorePoint, WallTime};
use raft_ctl_args::{GlobalArgs, RestoreArgs};
use serde::Serialize;

use super::ls::warn_about_clock_steps;
use super::replay_machine::ReplayMachine;
use super::{Archive, warn_if_multiple_timelines};
use crate::codes::ErrorCode;
use crate::commands::snapshot::file::{SaveTarget, TempSnapshotFile};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{Blob, JSON_VERSION, Output, SUCCESS_STYLE, styled};
use crate::progress::Progress;

#[derive(Serialize)]
struct RestoreJson<'a> {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    file: Blob<'a>,
    index: u64,
    time: WallTime,
    state_hash: String,
    /// The last index at which the replayed state hash matched a hash recorded by the cluster.
    proved_index: u64,
    /// The set of archive files that was restored. A new timeline starts whenever all nodes are
    /// rolled back.
    timeline: u32,
}

pub(super) fn run(
    args: &RestoreArgs,
    global: &GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let target = SaveTarget::new(&args.file, args.force)?;
    // Create the file first, to fail before a possibly long replay.
    let file = (!global.dry_run).then(|| TempSnapshotFile::create(target)).transpose()?;
    let archive = Archive::open_for_restore(&args.archive, args.end.until)?;
    let (mut replayer, outcome) =
        replay_archive(&archive, args.end.until, args.replay.program.as_deref())?;
    // If the restore point is later than the last entry, TTLs must count down until that point.
    if let Some(time) = outcome.idle_until {
        replayer.machine.advance_time_to(time);
    }
    let hash = match file {
        Some(file) => save_snapshot(&mut replayer.machine, file)?,
        None => replayer.machine.state_hash()?,
    };
    let report = RestoreJson {
        v: JSON_VERSION,
        outcome: "ok",
        dry_run: global.dry_run,
        file: Blob(args.file.as_os_str().as_bytes()),
        index: outcome.index.0,
        time: outcome.timestamp.wall,
        state_hash: format!("{hash:032x}"),
        proved_index: replayer.last_matched_index.0,
        timeline: outcome.timeline,
    };
    if out.is_json() {
        return out.print_json(&report).map(|()| Exit::Success);
    }
    let RestoreJson { index, time, state_hash, proved_index, .. } = report;
    let verb = styled(SUCCESS_STYLE, if global.dry_run { "would restore" } else { "restored" });
    out.print_wrapped(&format!("{verb} the state after entry {index} of {time}"), 2)?;
    out.print_wrapped(
        &format!("state hash {state_hash}; equal to the cluster's at entry {proved_index}"),
        2,
    )?;
    Ok(Exit::Success)
}

fn save_snapshot(
    machine: &mut ReplayMachine<'_>,
    file: TempSnapshotFile,
) -> Result<u128, CliError> {
    let _progress = Progress::spinner("writing the snapshot");
    let hash = machine.save_snapshot(file.path())?;
    if let Err(error) = file.sync_and_read_back()? {
        let message =
            format!("the data read back from disk differs from what was written: {error}");
        return Err(CliError::new(ErrorCode::Corrupt, message).hint("the file was removed"));
    }
    file.publish()?;
    Ok(hash)
}

/// Replays the archive up to `until`, or to its end if that is `None`.
pub(super) fn replay_archive<'a>(
    archive: &'a Archive,
    until: Option<RestorePoint>,
    program: Option<&Path>,
) -> Result<(Replayer<ReplayMachine<'a>>, RestoreOutcome), CliError> {
    let Archive { timelines, identities } = archive;
    let mut replayer = Replayer::new(ReplayMachine::start(program, identities)?);
    let mut progress = Progress::percent("replaying");
    let mut on_progress = |position: usize, total: usize| {
        progress.set_position_and_total(position as u64, total as u64)
    };
    let outcome =
        raft_archive::restore(timelines, until, identities, &mut replayer, &mut on_progress)?;
    drop(progress);
    warn_if_multiple_timelines(timelines, outcome.timeline);
    if matches!(until, Some(RestorePoint::Time(_))) {
        timelines.iter().for_each(warn_about_clock_steps);
    }
    if outcome.may_lack_entries {
        log::warn!(
            "the entries after {} have no reliable timestamps, so this state may lack writes from \
             before that time: look at `raft-ctl backup log`, and restore by index",
            outcome.index
        );
    }
    Ok((replayer, outcome))
}
