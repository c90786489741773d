//! Finds where the archive ends, and whether the cluster still continues it.
//!
//! That is needed after each interruption. The nodes may have been rolled back meanwhile, and the archive may
//! reach further than this process knows: by another archiver, or by a write whose outcome was unknown.

use std::io::ErrorKind;

use raft_model::Index;

use super::Archiver;
use super::source::{Lookup, Source};
use super::state::State;
use crate::log_file::{LogFile, Merged};
use crate::name::Fingerprint;
use crate::{Error, Name, Target};

/// The newest files of a timeline.
pub(super) struct Tail {
    /// The one with the highest entry.
    top: Name,
    /// Of that entry, if the file's name or content tells.
    fingerprint: Option<Fingerprint>,
    /// The highest one with a fingerprint in its name. An archiver of version 0.9 may have gone on after a
    /// rollback, and then `top` doesn't show it.
    tagged: Option<Name>,
}

/// Checks that this archiver may continue the archive. Returns its last entry.
pub(super) fn check_archive(archiver: &Archiver) -> Result<Option<Index>, Error> {
    let mut last = None;
    let mut is_encrypted = false;
    for target in archiver.archive.timelines()? {
        let names = recent_files(archiver, &target)?;
        let with_content = names.iter().filter(|name| name.kind.has_content());
        if let Some(newest) = with_content.max_by_key(|name| (name.last.index, name.moment.wall)) {
            last = Some(newest.last.index);
            is_encrypted = newest.is_encrypted();
        }
        *archiver.lock() = State::of_timeline(target.timeline());
    }
    let settings = &archiver.settings;
    if is_encrypted && settings.keys.is_none() && !settings.allows_plaintext {
        return Err(Error::Encrypted(archiver.archive.to_string()));
    }
    Ok(last)
}

impl Tail {
    /// Moves the archiver to the newest timeline, and lists its end. `None` if it is empty.
    pub(super) fn list(archiver: &Archiver) -> Result<Option<Tail>, Error> {
        archiver.lock().is_end_in_doubt = false;
        let newest = archiver.archive.timelines()?.pop().expect("there is a first one");
        if newest.timeline() > archiver.state().timeline {
            *archiver.lock() = State::of_timeline(newest.timeline());
        }
        let (target, _) = archiver.timeline();
        let mut names = recent_files(archiver, &target)?;
        let is_tagged = |name: &Name| name.tag.fingerprint().is_some();
        let has_proof = |name: &Name| is_tagged(name) || name.has_entries();
        names.sort_by_key(|name| {
            (name.last.index, is_tagged(name), has_proof(name), name.moment.wall)
        });
        let Some(top) = names.last().copied() else { return Ok(None) };
        let tagged = names.into_iter().rfind(is_tagged);
        Ok(Some(Tail { top, fingerprint: read_fingerprint(&target, &top)?, tagged }))
    }

    /// An archived entry that the cluster doesn't have. The source must be newer than the listing.
    pub(super) fn lost_entry(&self, source: &mut Source) -> Result<Option<Index>, Error> {
        let top = match self.fingerprint {
            Some(archived) => source.find(self.top.last, |found, _| found == archived)?,
            None => source.find_end_of(&self.top)?,
        };
        if top == Lookup::Absent {
            return Ok(Some(self.top.last.index));
        }
        let Some(tagged) = self.tagged.filter(|tagged| *tagged != self.top) else {
            return Ok(None);
        };
        Ok((source.find_end_of(&tagged)? == Lookup::Absent).then_some(tagged.last.index))
    }

    /// Continues the archive here, unless this process has an end of its own that is as good.
    pub(super) fn adopt(&self, archiver: &Archiver) {
        let is_trusted = self.fingerprint.is_some() && self.top.keys == archiver.settings.keys;
        let mut state = archiver.lock();
        if state.end.is_some_and(|own| !is_trusted || own.last.index >= self.top.last.index) {
            return;
        }
        state.end = Some(self.top);
        // Only the next audit can tell whether the files up to there are complete.
        state.audit = None;
        if self.fingerprint.is_none() {
            state.require_base_from(self.top.last.index);
        }
    }
}

/// The bases, and the log files of the last hours.
fn recent_files(archiver: &Archiver, target: &Target) -> Result<Vec<Name>, Error> {
    let now = archiver.outside.wall_time();
    let since = archiver.state().end.map_or(now, |end| end.moment.wall.min(now));
    let mut names = archiver.list_bases(target)?.bases;
    names.extend(archiver.list_logs(target, since)?);
    Ok(names)
}

/// That of a file's last entry. The name of a merged file doesn't have it, nor one of version 0.9.
fn read_fingerprint(target: &Target, name: &Name) -> Result<Option<Fingerprint>, Error> {
    if name.tag.fingerprint().is_some() || !(name.has_entries() || name.tag.is_merged()) {
        return Ok(name.tag.fingerprint());
    }
    let content = match target.read(name) {
        Err(error) if error.is_of_target(ErrorKind::PermissionDenied) => return Ok(None),
        read => read?.unwrap_or_default(),
    };
    if let Ok(merged) = Merged::decode(&content) {
        let mut at_end = merged.originals.iter().filter(|(original, _)| original.last == name.last);
        return Ok(at_end.find_map(|(original, _)| original.tag.fingerprint()));
    }
    Ok(LogFile::decode(&content).ok().and_then(|file| file.fingerprint_of(name.last.index)))
}
