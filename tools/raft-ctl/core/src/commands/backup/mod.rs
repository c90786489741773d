//! `backup`: continuous backup to an [archive](raft_archive), and point-in-time recovery from it.
//!
//! An archive consists of full backups ("bases" on the command line) and log files. A new timeline
//! starts whenever the cluster is rolled back to before an archived entry.

mod export;
mod follow;
mod log;
mod ls;
mod replay_machine;
mod restore;
mod verify;

use raft_archive::{ArchiveError, RestorePoint, Timeline};
use raft_ctl_args::{ArchiveReadArgs, BackupCommand, GlobalArgs, TargetArgs};

pub use self::follow::archive_age;
use crate::archive::{Identities, open_target};
use crate::codes::ErrorCode;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;
use crate::progress::Progress;

/// An archive's file listing, and the keys that decrypt its files.
struct Archive {
    /// Never empty.
    timelines: Vec<Timeline>,
    identities: Identities,
}

pub fn run(
    command: &BackupCommand,
    global: GlobalArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    match command {
        BackupCommand::Follow(args) => follow::run(args, Context::new(global)?, out),
        BackupCommand::Base(args) => follow::run_full_backup(args, &Context::new(global)?, out),
        BackupCommand::Ls(args) => ls::run(args, out),
        BackupCommand::Log(args) => log::run(args, out),
        BackupCommand::Restore(args) => restore::run(args, &global, out),
        BackupCommand::Export(args) => export::run(args, out),
        BackupCommand::Verify(args) => verify::run(args, out),
    }
}

impl Archive {
    fn open(args: &ArchiveReadArgs) -> Result<Archive, CliError> {
        let mut archive = Archive::list(args)?;
        archive.read_dates()?;
        Ok(archive)
    }

    /// Unless a restore goes by time, it must not fail for a file that only the dates need.
    fn open_for_restore(
        args: &ArchiveReadArgs,
        until: Option<RestorePoint>,
    ) -> Result<Archive, CliError> {
        if matches!(until, Some(RestorePoint::Time(_))) {
            return Archive::open(args);
        }
        let mut archive = Archive::list(args)?;
        archive.read_dates_or_warn();
        Ok(archive)
    }

    fn read_dates(&mut self) -> Result<(), ArchiveError> {
        let _progress = Progress::spinner("reading the log's dates");
        self.timelines.iter_mut().try_for_each(|timeline| timeline.read_dates(&self.identities))
    }

    fn read_dates_or_warn(&mut self) {
        if let Err(error) = self.read_dates() {
            ::log::warn!("{error}; so times are taken from file names");
        }
    }

    fn list(args: &ArchiveReadArgs) -> Result<Archive, CliError> {
        let identities = args.identity.as_deref().map(Identities::load).transpose()?;
        let mut timelines = list_timelines(&args.location)?;
        timelines.retain(|timeline| {
            args.timeline.is_none_or(|requested| requested == timeline.number())
        });
        if timelines.is_empty() {
            return Err(CliError::new(ErrorCode::NotArchived, "the archive has no such timeline")
                .hint("`raft-ctl backup ls` lists its timelines"));
        }
        Ok(Archive { timelines, identities: identities.unwrap_or_default() })
    }
}

fn list_timelines(args: &TargetArgs) -> Result<Vec<Timeline>, CliError> {
    let target = open_target(&args.target)?;
    let _progress = Progress::spinner("listing the archive");
    Ok(Timeline::read_all(&target)?)
}

/// Reports which timeline the command selected, if the archive has more than one.
fn warn_if_multiple_timelines(timelines: &[Timeline], selected: u32) {
    if timelines.len() > 1 {
        ::log::warn!("the nodes were rolled back, and this is timeline {selected}: see --timeline");
    }
}
