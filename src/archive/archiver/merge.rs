//! Merges small log files, since each file costs a restore a round trip.
//!
//! Originals are deleted only after the merged file was read back, and a merged file is never merged again.
//! So neither a crash nor a second archiver can lose an entry: at worst, two files have it.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use raft_model::log_target;

use super::Archiver;
use crate::catalog::MAX_CLOCK_SKEW;
use crate::log_file::Merged;
use crate::name::{Tag, folder_of_hour};
use crate::reader::{decode_plain, take_for_one_round};
use crate::{Error, Kind, Name, Target};

/// A file with more bytes of entries isn't worth being downloaded and uploaded again.
pub(super) const SMALL_BYTES: usize = 256 << 10;

/// A name of version 0.9 tells only the number of entries. A file with more is probably large.
const SMALL_ENTRIES: u64 = 1024;

/// The most bytes of originals in a merged file.
const MERGED_BYTES: usize = 8 << 20;

/// How often the folder is listed in the time in which the files for one merge are stored.
const LISTINGS_PER_MERGE: u32 = 5;

/// The pause while there is nothing that it may do.
const LONG_PAUSE: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct Merger {
    /// The full paths of the folders of past hours that are done.
    finished: BTreeSet<String>,
    /// The paths of the files that are left alone: they have turned out to be large or damaged.
    unfit: BTreeSet<String>,
}

impl Merger {
    /// Returns the pause until the next call.
    pub(super) fn merge_next(&mut self, archiver: &Archiver) -> Result<Duration, Error> {
        if archiver.settings.merged_files < 2 {
            return Ok(LONG_PAUSE);
        }
        match self.merge_two_hours(archiver) {
            Err(denied) if denied.is_of_target(ErrorKind::PermissionDenied) => {
                log::warn!(target: log_target::ARCHIVE,
                    "{denied}; so files aren't merged, and a restore is slower. If that is intended, pass --merge 0"
                );
                Ok(LONG_PAUSE)
            }
            result => result,
        }
    }

    /// Merges in the present hour, and in the newest past one that isn't done.
    fn merge_two_hours(&mut self, archiver: &Archiver) -> Result<Duration, Error> {
        let settings = &archiver.settings;
        let (target, state) = archiver.timeline();
        let Some(end) = state.end else { return Ok(settings.interval) };
        let present = folder_of_hour(end.moment.wall);
        self.merge_hour(archiver, &target, &present, &end)?;

        let hours = target.hours()?;
        let existing: BTreeSet<String> = hours.iter().map(|hour| target.full_path(hour)).collect();
        self.finished.retain(|hour| existing.contains(hour));
        let is_left =
            |hour: &&String| **hour < present && !self.finished.contains(&target.full_path(hour));
        let Some(past) = hours.iter().rfind(is_left) else {
            let pause = settings.interval * settings.merged_files as u32 / LISTINGS_PER_MERGE;
            return Ok(pause.min(LONG_PAUSE));
        };
        self.merge_hour(archiver, &target, past, &end)?;
        self.finished.insert(target.full_path(past));
        self.unfit.retain(|path| !path.starts_with(past));
        Ok(Duration::ZERO)
    }

    fn merge_hour(
        &mut self,
        archiver: &Archiver,
        target: &Target,
        hour: &str,
        end: &Name,
    ) -> Result<(), Error> {
        let mut names = archiver.names_in(target, hour)?;
        // The newest file stays, since its name has the fingerprint that the next start needs.
        names.retain(|name| name.moment.wall < end.moment.wall);
        names.retain(|name| !self.unfit.contains(&name.path()));
        let full = archiver.settings.merged_files;
        let runs = runs(&names);
        let mut groups: Vec<&[Name]> = runs.iter().flat_map(|run| run.chunks(full)).collect();
        let may_grow = hour == folder_of_hour(end.moment.wall);
        groups.pop_if(|group| may_grow && group.len() < full);
        groups.retain(|group| group.len() > 1);
        groups.into_iter().try_for_each(|group| self.merge_group(archiver, target, group))
    }

    /// Makes one file of them, or several if they are too long or one is unfit.
    fn merge_group(
        &mut self,
        archiver: &Archiver,
        target: &Target,
        mut unread: &[Name],
    ) -> Result<(), Error> {
        let mut originals: Vec<(Name, Bytes)> = Vec::new();
        let mut bytes = 0;
        while !unread.is_empty() {
            let names = take_for_one_round(&mut unread);
            for (name, content) in
                names.iter().zip(target.in_parallel(names, |name| target.read(name))?)
            {
                // Another archiver is faster.
                let Some(content) = content else { return Ok(()) };
                if !is_fit(archiver, target, name, &content)? {
                    self.unfit.insert(name.path());
                    continue;
                }
                let follows = originals.iter().any(|(earlier, _)| earlier.last.index >= name.after);
                if !follows || bytes + content.len() > MERGED_BYTES {
                    replace(archiver, target, mem::take(&mut originals))?;
                    bytes = 0;
                }
                bytes += content.len();
                originals.push((*name, content));
            }
        }
        replace(archiver, target, originals)
    }
}

/// Splits the small files of a folder into runs that have one key and no break.
fn runs(names: &[Name]) -> Vec<Vec<Name>> {
    let set_back = after_changes_of_clock(names);
    // Merged files don't end a run, so a failed merge is repeated under the same name.
    let originals = names.iter().filter(|name| !name.tag.is_merged());
    let mut runs = Vec::new();
    let mut run: Vec<Name> = Vec::new();
    for name in originals {
        let is_wanted = is_small(name) && !set_back.contains(&name);
        let precedes =
            |earlier: &Name| earlier.keys == name.keys && earlier.last.index >= name.after;
        if !is_wanted || !run.iter().rev().any(precedes) {
            runs.push(mem::take(&mut run));
        }
        run.extend(is_wanted.then_some(name));
    }
    runs.push(run);
    runs.retain(|run| !run.is_empty());
    runs
}

/// The files that are dated before their predecessors. Readers tell by them where a clock was set back.
fn after_changes_of_clock(names: &[Name]) -> Vec<&Name> {
    let is_set_back = |(earlier, later): &(&Name, &Name)| {
        let step_back = earlier.moment.wall.since(later.moment.wall);
        earlier.last.index <= later.after && step_back > MAX_CLOCK_SKEW
    };
    let pairs = names.iter().zip(names.iter().skip(1));
    pairs.filter(is_set_back).map(|(_, later)| later).collect()
}

fn is_small(name: &Name) -> bool {
    let has_few_entries = name.last.index.0 - name.after.0 <= SMALL_ENTRIES;
    name.kind == Kind::Log && (name.tag.is_small() || name.tag.is_random() && has_few_entries)
}

/// A damaged file stays under its own name, and the archive needs a base after it.
fn is_fit(
    archiver: &Archiver,
    target: &Target,
    name: &Name,
    content: &Bytes,
) -> Result<bool, Error> {
    if !name.is_encrypted()
        && let Err(finding) = decode_plain(name, content)?
    {
        log::warn!(target: log_target::ARCHIVE, "{finding}");
        archiver.update(target, |state| state.require_base_from(name.last.index));
        return Ok(false);
    }
    Ok(content.len() <= MERGED_BYTES / 2)
}

/// Replaces files by one that has them all.
fn replace(
    archiver: &Archiver,
    target: &Target,
    originals: Vec<(Name, Bytes)>,
) -> Result<(), Error> {
    let names: Vec<Name> = originals.iter().map(|(name, _)| *name).collect();
    let [first, _, ..] = names[..] else { return Ok(()) };
    let last =
        names.iter().max_by_key(|name| (name.last.index, name.moment.wall)).unwrap_or(&first);
    let paths: String = names.iter().map(Name::path).collect();
    let name = Name { after: first.after, tag: Tag::merged(paths.as_bytes()), ..*last };
    let content = Merged { name, originals }.encode();
    archiver.store(target, &name, |write| write(&content))?;
    if target.read(&name)?.is_none_or(|stored| stored != content) {
        return Err(Error::NotYet("the target doesn't return a merged file as it was written"));
    }
    target.delete(&names).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeysId;

    fn log(after: u64, last: u64, second: u64) -> Name {
        Name::example(Kind::Log, after, last, second * 1000)
    }

    fn lengths(names: &[Name]) -> Vec<usize> {
        runs(names).iter().map(Vec::len).collect()
    }

    #[test]
    fn a_run_has_overlapping_and_empty_files() {
        assert_eq!(lengths(&[log(0, 5, 2), log(1, 2, 1), log(5, 5, 3), log(5, 6, 4)]), [4]);
    }

    #[test]
    fn a_run_crosses_no_hole_gap_key_or_change_of_the_clock() {
        let around = |middle: &[Name], second| {
            let after = [log(3, 4, second), log(4, 5, second + 1)];
            lengths(&[&[log(0, 1, 50), log(1, 2, 51)], middle, &after].concat())
        };
        assert_eq!(around(&[log(2, 3, 52)], 53), [5]);
        assert_eq!(around(&[], 53), [2, 2]);
        assert_eq!(around(&[Name { kind: Kind::Gap, ..log(2, 3, 52) }], 53), [2, 2]);
        assert_eq!(around(&[Name { keys: Some(KeysId(1)), ..log(2, 3, 52) }], 53), [2, 1, 2]);
        assert_eq!(around(&[log(2, 3, 10)], 11), [2, 2]);
    }
}
