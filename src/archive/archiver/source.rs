//! The cluster's committed entries, as the archiver reads them.
//!
//! A node's log may end with entries that are never committed. So each request names a committed entry, with
//! its term, and the node sends only what precedes that very entry.

use bytes::BytesMut;
use raft_model::{Batch, Index, LogId, LogTime, Term};
use raft_wire::{LogPart, LogQuestion, MAX_PLACES};

use super::outside::{Front, Leader};
use crate::log_file::FULL_BYTES;
use crate::moment::milliseconds;
use crate::name::Fingerprint;
use crate::{Error, Kind, Name};

const NOT_SENT: Error = Error::NotYet("the leader doesn't send the entries that the archive needs");

pub(super) const ROLLED_BACK: Error = Error::NotYet("the nodes seem to have been rolled back");

/// A leader, and its log up to one front.
pub(super) struct Source {
    pub(super) leader: Box<dyn Leader>,
    pub(super) front: Front,
}

/// Whether the cluster has a certain entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lookup {
    Found(Fingerprint),
    /// Nobody can tell any more.
    Compacted,
    /// It has another entry at that index, or none.
    Absent,
}

impl Lookup {
    /// Fails if the entry is absent.
    pub(super) fn fingerprint(self) -> Result<Option<Fingerprint>, Error> {
        match self {
            Lookup::Found(fingerprint) => Ok(Some(fingerprint)),
            Lookup::Compacted => Ok(None),
            Lookup::Absent => Err(ROLLED_BACK),
        }
    }
}

impl Source {
    pub(super) fn new(mut leader: Box<dyn Leader>) -> Result<Source, Error> {
        let front = leader.front()?;
        Ok(Source { leader, front })
    }

    /// Looks for the last entry of a file. Without a fingerprint, only its time can tell it from another.
    pub(super) fn find_end_of(&mut self, file: &Name) -> Result<Lookup, Error> {
        self.find(file.last, |found, time| match file.tag.fingerprint() {
            Some(archived) => found == archived,
            None if file.kind == Kind::Base => milliseconds(time) == file.moment.log_ms,
            None => milliseconds(time) <= file.moment.log_ms,
        })
    }

    /// Looks for the entry at the front. It is absent if the nodes were rolled back since they told it.
    pub(super) fn find_front(&mut self) -> Result<Lookup, Error> {
        let Front { last, last_time, .. } = self.front;
        self.find(last, |_, time| time == last_time)
    }

    pub(super) fn find(
        &mut self,
        id: LogId,
        is_same: impl Fn(Fingerprint, LogTime) -> bool,
    ) -> Result<Lookup, Error> {
        if id.index <= self.front.compacted.index {
            return Ok(Lookup::Compacted);
        }
        if id.index > self.front.last.index {
            return Ok(Lookup::Absent);
        }
        // A request names the entry before the wanted one, whose term the archiver doesn't know.
        let terms = (self.front.compacted.term.0..=id.term.0).rev();
        let mut candidates =
            terms.map(|term| LogId::new(Term(term), id.index.previous())).peekable();
        while candidates.peek().is_some() {
            let part = self.ask(candidates.by_ref().take(MAX_PLACES).collect(), id)?;
            if part.behind.is_some() {
                let entries = Batch::parse(part.entries).map_err(|_| NOT_SENT)?;
                let entry = entries.entry(id.index).ok_or(NOT_SENT)?;
                let fingerprint = Fingerprint::of(entry);
                return Ok(match is_same(fingerprint, entry.time()) {
                    true => Lookup::Found(fingerprint),
                    false => Lookup::Absent,
                });
            }
            let probe = self.ask(vec![id], id)?;
            if id.index <= probe.base.index {
                return Ok(Lookup::Compacted);
            }
            if probe.behind.is_none() {
                return Ok(Lookup::Absent);
            }
        }
        if id.term < self.front.compacted.term { Ok(Lookup::Absent) } else { Err(NOT_SENT) }
    }

    /// Fetches the entries for one file: at least one, and none beyond `last`.
    pub(super) fn fetch(&mut self, mut after: LogId, last: Index) -> Result<Batch, Error> {
        let mut bytes = BytesMut::new();
        while after.index < last && bytes.len() < FULL_BYTES {
            let first = after.index.next();
            let part = self.ask(vec![after], self.front.last)?;
            let sent = Batch::parse(part.entries).ok().filter(|sent| sent.first().index == first);
            let entries = sent.and_then(|sent| sent.slice(first, last)).ok_or(NOT_SENT)?;
            bytes.extend_from_slice(&entries.bytes());
            after = entries.last();
        }
        Batch::parse(bytes.freeze()).map_err(|_| NOT_SENT)
    }

    fn ask(&mut self, behind: Vec<LogId>, until: LogId) -> Result<LogPart, Error> {
        self.leader.log(LogQuestion { behind, until: Some(until) })
    }
}
