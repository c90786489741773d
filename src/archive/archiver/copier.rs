//! Writes log files and gaps.

use raft_model::{Batch, Index};

use super::Archiver;
use super::merge::SMALL_BYTES;
use super::outside::{Event, Front};
use super::source::Source;
use crate::name::{Fingerprint, Tag};
use crate::{Error, Kind, LogFile, Moment, Name, Target};

/// Copies entries from one source to one timeline.
pub(super) struct Copier<'a> {
    pub(super) archiver: &'a Archiver,
    pub(super) target: Target,
    pub(super) source: Source,
}

impl Copier<'_> {
    /// Stores the entries after the end of the archive, up to the front. Returns how many bytes that took.
    pub(super) fn catch_up(&mut self, mut end: Name) -> Result<usize, Error> {
        let Front { last, moment, .. } = self.source.front;
        let mut total_bytes = 0;
        loop {
            let (name, bytes) = self.copy_one_file(end, last.index, moment)?;
            self.archiver.lock().extend_to(name, bytes);
            end = name;
            total_bytes += bytes;
            if end.last == last {
                return Ok(total_bytes);
            }
            // The nodes may have been rolled back during a slow upload.
            self.source.find_front()?.fingerprint()?;
        }
    }

    /// Stores a file without entries after the end of the archive. Returns its length.
    pub(super) fn record_idleness(
        &self,
        end: Name,
        fingerprint: Option<Fingerprint>,
    ) -> Result<usize, Error> {
        let (name, bytes) = self.store(end, None, self.source.front.moment, fingerprint)?;
        self.archiver.lock().extend_to(name, bytes);
        Ok(bytes)
    }

    /// Records that the archive continues at the front: it is new, or can't have the entries before that.
    pub(super) fn skip_to_front(&mut self, end: Option<Name>) -> Result<(), Error> {
        let Front { last, moment, .. } = self.source.front;
        let tag = Tag::standalone(self.source.find_front()?.fingerprint()?);
        let after = end.map_or(Index::ZERO, |end| end.last.index);
        let gap = self.archiver.name(Kind::Gap, after, last, moment, tag);
        self.archiver.store(&self.target, &gap, |_| Ok(()))?;
        if let Some(end) = end {
            let from = end.moment.wall;
            self.archiver.outside.tell(Event::Gap { first: after.next(), last: last.index, from });
        }
        let mut state = self.archiver.lock();
        state.end = Some(gap);
        state.require_base_from(last.index);
        Ok(())
    }

    /// Stores the file that follows `previous`, with entries up to `last` at most. `clock` is a later moment,
    /// which dates them. Returns its name and length.
    pub(super) fn copy_one_file(
        &mut self,
        previous: Name,
        last: Index,
        clock: Moment,
    ) -> Result<(Name, usize), Error> {
        let entries = self.source.fetch(previous.last, last)?;
        let entry = entries.entry(entries.last().index).expect("a batch has its last entry");
        let fingerprint = Fingerprint::of(entry);
        let is_latest = entry.id() == self.source.front.last;
        let moment = if is_latest { clock } else { clock.at(entry.time()) };
        self.store(previous, Some(entries), moment, Some(fingerprint))
    }

    fn store(
        &self,
        previous: Name,
        entries: Option<Batch>,
        moment: Moment,
        fingerprint: Option<Fingerprint>,
    ) -> Result<(Name, usize), Error> {
        let after = previous.last.index;
        let last = entries.as_ref().map_or(previous.last, Batch::last);
        let is_small = entries.as_ref().map_or(0, Batch::bytes_len) < SMALL_BYTES;
        let tag = if is_small { Tag::small(fingerprint) } else { Tag::standalone(fingerprint) };
        let name = self.archiver.name(Kind::Log, after, last, moment, tag);
        let checkpoint = self.source.front.checkpoint;
        let checkpoint =
            (after.next()..=last.index).contains(&checkpoint.index).then_some(checkpoint);
        let base = self.archiver.state().audit.and_then(|audit| audit.base);
        let content =
            LogFile { name, previous: Some(previous), base, checkpoint, entries }.encode();
        self.archiver.store(&self.target, &name, |write| write(&content))?;
        Ok((name, content.len()))
    }
}
