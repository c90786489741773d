//! Reads and checks log files. Its callers see only originals, whether those were merged or not.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use bytes::Bytes;
use raft_model::Index;

use super::error::{Checked, Error, Finding, Flaw};
use super::log_file::{DecodeError, LogFile, Merged};
use super::name::{Name, folder_of_hour};
use super::target::{PARALLEL_REQUESTS, Target};

/// A file that may be large counts as so many small ones, which bounds the memory for reading ahead.
const WEIGHT_OF_LARGE_FILE: usize = 4;

/// The private keys.
pub trait Decrypt: Sync {
    fn decrypt(&self, name: &Name, content: Bytes) -> Checked<Bytes>;
}

type Original = (Name, Result<LogFile, Finding>);

/// Reads files in order, a few ahead.
pub struct LogReader<'a> {
    target: &'a Target,
    keys: &'a dyn Decrypt,
    unread: &'a [Name],
    ahead: VecDeque<Original>,
    /// The originals, by their paths, in the file that was last found to be merged since the listing.
    moved: BTreeMap<String, Bytes>,
}

impl<'a> LogReader<'a> {
    pub fn new(target: &'a Target, keys: &'a dyn Decrypt, names: &'a [Name]) -> LogReader<'a> {
        LogReader { target, keys, unread: names, ahead: VecDeque::new(), moved: BTreeMap::new() }
    }

    pub const fn unread_files(&self) -> usize {
        self.unread.len()
    }

    /// The next original. It may skip files that have no entry after `needed`.
    pub fn next_from(&mut self, needed: Index) -> Result<Option<Result<LogFile, Finding>>, Error> {
        loop {
            let next = self.ahead.front().map(|(name, _)| name.after);
            let is_useless = |name: &&Name| {
                let is_passed = next.is_some() && name.has_entries() && name.last.index == needed;
                name.last.index < needed || is_passed
            };
            let useless = self.unread.iter().take_while(is_useless).count();
            self.unread = &self.unread[useless..];
            // An unread file may belong between two originals of a merged one.
            let comes_first = |name: &Name| next.is_none_or(|next| name.after < next);
            if !self.unread.first().is_some_and(comes_first) {
                return Ok(self.ahead.pop_front().map(|(_, original)| original));
            }
            self.read_ahead()?;
        }
    }

    fn read_ahead(&mut self) -> Result<(), Error> {
        let names = take_for_one_round(&mut self.unread);
        let read = |name: &Name| {
            let content = self.target.read(name)?;
            content.map(|content| self.unpack(name, content)).transpose()
        };
        for (name, found) in names.iter().zip(self.target.in_parallel(names, read)?) {
            match found {
                Some(found) => self.ahead.extend(found),
                None => {
                    let moved = self.find_moved(name)?;
                    self.ahead.push_back((*name, moved));
                }
            }
        }
        self.ahead.make_contiguous().sort_by_key(|(name, _)| name.order());
        Ok(())
    }

    fn unpack(&self, name: &Name, content: Bytes) -> Result<Vec<Original>, Error> {
        if !Merged::is_kind_of(&content) {
            return Ok(vec![(*name, self.decode(name, content)?)]);
        }
        let merged = match decode_merged(name, &content)? {
            Ok(merged) => merged,
            Err(finding) => return Ok(vec![(*name, Err(finding))]),
        };
        let of_merged_file = |finding: Finding| Finding::new(finding.kind, name, finding);
        let decode = |(original, content)| {
            Ok((original, self.decode(&original, content)?.map_err(of_merged_file)))
        };
        merged.originals.into_iter().map(decode).collect()
    }

    fn decode(&self, name: &Name, content: Bytes) -> Checked<LogFile> {
        let plain =
            if name.is_encrypted() { self.keys.decrypt(name, content)? } else { Ok(content) };
        match plain {
            Ok(plain) => decode_plain(name, &plain),
            Err(finding) => Ok(Err(finding)),
        }
    }

    /// Looks for a file that was listed, and is gone. An archiver may have merged it meanwhile.
    fn find_moved(&mut self, name: &Name) -> Checked<LogFile> {
        let path = name.path();
        if !self.moved.contains_key(&path) {
            let listed = self.target.names_in(&folder_of_hour(name.moment.wall))?;
            for candidate in listed.iter().filter(|candidate| candidate.may_contain(name)) {
                let content = self.target.read(candidate)?.unwrap_or_default();
                let Ok(Merged { originals, .. }) = decode_merged(candidate, &content)? else {
                    continue;
                };
                self.moved =
                    originals.into_iter().map(|(name, content)| (name.path(), content)).collect();
                if self.moved.contains_key(&path) {
                    break;
                }
            }
        }
        match self.moved.get(&path) {
            Some(content) => self.decode(name, content.clone()),
            None => Ok(Err(Finding::deleted(name))),
        }
    }
}

/// Takes as many of the first files as may be read at a time.
pub(super) fn take_for_one_round<'a>(names: &mut &'a [Name]) -> &'a [Name] {
    let mut weight = 0;
    let fits = |name: &&Name| {
        weight += if name.tag.is_small() { 1 } else { WEIGHT_OF_LARGE_FILE };
        weight <= PARALLEL_REQUESTS
    };
    let count = names.iter().take_while(fits).count();
    let (taken, rest) = mem::take(names).split_at(count);
    *names = rest;
    taken
}

pub(super) fn decode_plain(name: &Name, content: &Bytes) -> Checked<LogFile> {
    check(name, LogFile::decode(content), |file| file.name)
}

fn decode_merged(name: &Name, content: &Bytes) -> Checked<Merged> {
    check(name, Merged::decode(content), |file| file.name)
}

/// Checks that a file is intact, and the one that its name promises.
fn check<T>(name: &Name, decoded: Result<T, DecodeError>, own_name: fn(&T) -> Name) -> Checked<T> {
    Ok(match decoded {
        Ok(file) if own_name(&file) == *name => Ok(file),
        Ok(file) if own_name(&file).lineage != name.lineage => Err(Finding::foreign(name)),
        Ok(file) => {
            let message = format!("it has the content of {}", own_name(&file).path());
            Err(Finding::new(Flaw::Swapped, name, message))
        }
        Err(newer @ DecodeError::Newer(_)) => {
            return Err(Error::Newer(format!("{}: {newer}", name.path())));
        }
        Err(damage) => Err(Finding::new(Flaw::Damaged, name, damage)),
    })
}
