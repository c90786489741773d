//! `backup restore`: replay an archive up to a point, and write that state as a snapshot.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use raft_archive::{Point, Replayable as _, Replayer, Restored, WallTime};
use raft_ctl_args::{Global, RestoreArgs};
use serde::Serialize;

use super::machine::ReplayMachine;
use super::{Archive, note_choice};
use crate::codes::Code;
use crate::commands::snapshot::file::{Target, Unfinished};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{Blob, GOOD, Output, VERSION, styled};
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
    timeline: u32,
}

pub(super) fn run(args: &RestoreArgs, global: &Global, out: &mut Output) -> Result<Exit, CliError> {
    let target = Target::new(&args.file, args.force)?;
    // Before the replay, which may take long.
    let file = (!global.dry_run).then(|| Unfinished::create(target)).transpose()?;
    let archive = Archive::open(&args.archive)?;
    let (mut replayer, reached) =
        replay(&archive, args.end.until, args.machine.program.as_deref())?;
    if let Some(time) = reached.idle_until {
        replayer.machine.idle_until(time);
    }
    let hash = match file {
        Some(file) => save(&mut replayer.machine, file)?,
        None => replayer.machine.hash()?,
    };
    let restored = RestoreObject {
        v: VERSION,
        outcome: "ok",
        dry_run: global.dry_run,
        file: Blob(args.file.as_os_str().as_bytes()),
        index: reached.index.0,
        time: reached.moment.wall,
        state_hash: format!("{hash:032x}"),
        proved_index: replayer.last_matched.0,
        timeline: reached.timeline,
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

fn save(machine: &mut ReplayMachine<'_>, file: Unfinished) -> Result<u128, CliError> {
    let _progress = Progress::waiting("writing the snapshot");
    let hash = machine.save(file.path())?;
    if let Err(fault) = file.read_back()? {
        let message = format!("the disk returns other bytes than were written: {fault}");
        return Err(CliError::new(Code::Corrupt, message).hint("the file was removed"));
    }
    file.publish()?;
    Ok(hash)
}

/// Replays up to `until`, or else to the newest moment.
pub(super) fn replay<'a>(
    archive: &'a Archive,
    until: Option<Point>,
    program: Option<&Path>,
) -> Result<(Replayer<ReplayMachine<'a>>, Restored), CliError> {
    let Archive { timelines, identities } = archive;
    let mut replayer = Replayer::new(ReplayMachine::start(program, identities)?);
    let mut progress = Progress::percent("replaying");
    let mut show = |files: usize, needed: usize| progress.set_part(files as u64, needed as u64);
    let restored = raft_archive::restore(timelines, until, identities, &mut replayer, &mut show)?;
    drop(progress);
    note_choice(timelines, restored.timeline);
    if restored.may_lack_entries {
        log::warn!(
            "the entries after {} have no certain dates, so this state may lack writes from before that \
             time: look at `raft-ctl backup log`, and restore by index",
            restored.index
        );
    }
    Ok((replayer, restored))
}
