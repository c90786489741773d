//! `backup`: keep an [archive](raft_archive), and restore any moment from it.

mod export;
mod follow;
mod log;
mod ls;
mod machine;
mod restore;
mod verify;

use raft_archive::Timeline;
use raft_ctl_args::{BackupCommand, Global, ReadArgs, TargetArgs};

pub use self::follow::archive_age;
use crate::archive::{Identities, target_at};
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::Output;
use crate::progress::Progress;

/// A listed archive, for a command that reads its files.
struct Archive {
    /// There is at least one.
    timelines: Vec<Timeline>,
    identities: Identities,
}

pub fn run(command: &BackupCommand, global: Global, out: &mut Output) -> Result<Exit, CliError> {
    match command {
        BackupCommand::Follow(args) => follow::run(args, Context::new(global)?, out),
        BackupCommand::Base(args) => follow::store_base(args, &Context::new(global)?, out),
        BackupCommand::Ls(args) => ls::run(args, out),
        BackupCommand::Log(args) => log::run(args, out),
        BackupCommand::Restore(args) => restore::run(args, &global, out),
        BackupCommand::Export(args) => export::run(args, out),
        BackupCommand::Verify(args) => verify::run(args, out),
    }
}

impl Archive {
    fn open(args: &ReadArgs) -> Result<Archive, CliError> {
        let identities = args.identity.as_deref().map(Identities::read).transpose()?;
        let mut timelines = list(&args.place)?;
        timelines.retain(|timeline| args.timeline.is_none_or(|wanted| wanted == timeline.number()));
        if timelines.is_empty() {
            return Err(CliError::new(Code::NotArchived, "the archive has no such timeline")
                .hint("`raft-ctl backup ls` shows what it has"));
        }
        Ok(Archive { timelines, identities: identities.unwrap_or_default() })
    }
}

fn list(place: &TargetArgs) -> Result<Vec<Timeline>, CliError> {
    let target = target_at(&place.target)?;
    let _progress = Progress::waiting("listing the archive");
    Ok(Timeline::read_all(&target)?)
}

/// Says which timeline a command has chosen, if there was a choice.
fn note_choice(timelines: &[Timeline], chosen: u32) {
    if timelines.len() > 1 {
        ::log::warn!("the nodes were rolled back, and this is timeline {chosen}: see --timeline");
    }
}
