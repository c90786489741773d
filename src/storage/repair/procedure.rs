//! The steps of a repair with the help of other nodes.

use bytes::Bytes;
use raft_model::{Batch, Index, LogId, SnapshotId, Term};

use super::{Anew, Lack, Lost, PeerLineage, Repair, Repaired};
use crate::start::remove_unfinished_in;
use crate::{Disk, StorageError};

/// How often in a row a leader is asked for entries that aren't on its disk yet.
const TRIES: u32 = 1000;

/// Another node of the same cluster and epoch, which is asked after this one has stopped. Its
/// errors are texts for the operator.
pub trait Holder {
    /// The name of the node, for messages.
    fn name(&self) -> String;

    /// What the node's log holds after the first of the entries in `behind` that it holds, and the
    /// state of the node at the same moment. With `until`, the node returns entries only if it
    /// holds that one, and none after it.
    fn log(&mut self, behind: &[LogId], until: Option<LogId>) -> Result<HeldLog, String>;

    /// The branch of the node's log. It is empty if the node can't tell.
    fn branch(&mut self) -> Result<PeerLineage, String> {
        Ok(PeerLineage::default())
    }

    fn newest_snapshot(&mut self) -> Result<Option<SnapshotId>, String>;

    /// Bytes of a snapshot's file from an offset on. The `raft-ctl` of version 0.1 uses this name.
    fn piece(&mut self, snapshot: SnapshotId, offset: u64) -> Result<Bytes, String>;

    /// Waits a moment, so that the node's disk can finish a write.
    fn wait(&mut self);
}

/// The state of another node, and a part of its log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HeldLog {
    pub term: Term,
    /// Whether it leads in that term.
    pub leads: bool,
    pub last: LogId,
    /// The entry that the returned ones follow. `None` if the node holds none of the entries that
    /// were named, or not the one in `until`.
    pub behind: Option<LogId>,
    /// Consecutive entries: as many as are on the node's disk and fit into one answer.
    pub entries: Bytes,
}

/// The outcome of one attempt at a repair.
#[derive(Debug)]
pub enum Attempt<D: Disk> {
    /// This damage is repaired. Read the directory again, because there may be more.
    Done(Repaired),
    /// No node could help now. `None`: what was begun is discarded, and the directory must be
    /// looked at again.
    Waits(Option<Box<Repair<D>>>),
}

impl<D: Disk> Repair<D> {
    /// Tries to repair with the help of these nodes. The reasons of those that don't help are added
    /// to `said`.
    pub fn attempt<H: Holder>(
        mut self,
        holders: &mut [H],
        said: &mut Vec<String>,
    ) -> Result<Attempt<D>, StorageError> {
        // These files are from an earlier attempt or from the damaged node. A partly fetched
        // snapshot may take as much space as is free.
        remove_unfinished_in(&self.disk, &self.layout.snapshots)?;
        if self.new.is_none() {
            remove_unfinished_in(&self.disk, &self.layout.log)?;
        }
        loop {
            match self.lack() {
                Lack::Nothing => return self.finish().map(Attempt::Done),
                Lack::Entries(_) if self.borrow(holders, said)? => {}
                Lack::Entries(_) | Lack::Everything => break,
            }
        }
        let Some(leader) = self.find_leader(holders, said) else {
            return Ok(Attempt::Waits(Some(Box::new(self))));
        };
        let name = leader.name();
        match self.take_over(leader)? {
            Ok(done) => Ok(Attempt::Done(done)),
            Err(why) => {
                said.push(format!("{name}: {why}"));
                Ok(Attempt::Waits(None))
            }
        }
    }

    /// Fetches the lost entries from any nodes that hold them. A node can continue where another
    /// one has stopped: all nodes that hold the last lost entry have the same entries before it.
    fn borrow<H: Holder>(
        &mut self,
        holders: &mut [H],
        said: &mut Vec<String>,
    ) -> Result<bool, StorageError> {
        for holder in holders {
            match self.borrow_from(holder)? {
                Ok(()) => return Ok(true),
                Err(why) => said.push(format!("{}: {why}", holder.name())),
            }
        }
        Ok(false)
    }

    fn borrow_from<H: Holder>(
        &mut self,
        holder: &mut H,
    ) -> Result<Result<(), String>, StorageError> {
        let Lack::Entries(mut lost) = self.lack() else { return Ok(Ok(())) };
        if let Err(why) = self.check_branch(holder) {
            return Ok(Err(why));
        }
        while self.map.last() != lost.until {
            let filled = match next_part(holder, &lost) {
                Ok((before, batch)) => {
                    lost.behind = vec![batch.last()];
                    self.fill(before, &batch)?
                }
                Err(why) => Err(why),
            };
            if filled.is_err() {
                return Ok(filled);
            }
        }
        Ok(Ok(()))
    }

    /// Checks that the log of a node in this state holds everything that this node has ever
    /// acknowledged.
    ///
    /// # Errors
    ///
    /// The reason if it doesn't, or if that isn't known.
    pub fn check_leader(&self, held: &HeldLog) -> Result<(), String> {
        let (term, promised) = (held.term, self.term());
        match held.leads {
            false => Err("doesn't lead".to_owned()),
            true if term < promised => Err(format!(
                "leads in term {term}, and the damaged node has made promises up to term \
                 {promised}: `raft-ctl transfer-leader` raises the term by one each time"
            )),
            true => Ok(()),
        }
    }

    /// The node that leads in this node's term or a later one.
    fn find_leader<'a, H: Holder>(
        &self,
        holders: &'a mut [H],
        said: &mut Vec<String>,
    ) -> Option<&'a mut H> {
        for holder in holders {
            let held = self.check_branch(holder).and_then(|_| holder.log(&[], None));
            match held.and_then(|held| self.check_leader(&held)) {
                Ok(()) => return Some(holder),
                Err(why) => said.push(format!("{}: {why}", holder.name())),
            }
        }
        None
    }

    /// Replaces the whole log with the leader's.
    fn take_over<H: Holder>(
        mut self,
        leader: &mut H,
    ) -> Result<Result<Repaired, String>, StorageError> {
        if self.new.take().is_some() {
            remove_unfinished_in(&self.disk, &self.layout.log)?;
        }
        let mut places = self.snapshots()?;
        places.push(LogId::ORIGIN);
        let asked = leader.log(&places, None);
        let held = match asked.and_then(|held| self.check_leader(&held).map(|()| held)) {
            Ok(held) => held,
            Err(why) => return Ok(Err(why)),
        };
        // Asked after the log, so that it includes the leader's term.
        match self.check_branch(leader) {
            Ok(lineage) => self.record_terms(&lineage)?,
            Err(why) => return Ok(Err(why)),
        }
        let base = match held.behind {
            Some(base) => base,
            // The leader's log begins after everything that is left here.
            None => match leader.newest_snapshot() {
                Ok(Some(id)) => {
                    if let Err(why) = self.store_snapshot(id, &mut |at| leader.piece(id, at))? {
                        return Ok(Err(why));
                    }
                    id.last
                }
                Ok(None) => return Ok(Err("has no snapshot".to_owned())),
                Err(why) => return Ok(Err(why)),
            },
        };
        let mut anew = self.begin_anew(base, held.term)?;
        match copy(&mut anew, leader, held.last.index)? {
            Ok(()) => anew.finish().map(Ok),
            Err(why) => Ok(Err(why)),
        }
    }
}

/// The next lost entries, if `holder` has all of them, and the entry that they follow.
fn next_part<H: Holder>(holder: &mut H, lost: &Lost) -> Result<(LogId, Batch), String> {
    let held = holder.log(&lost.behind, Some(lost.until))?;
    let before = held.behind.filter(|before| lost.behind.contains(before));
    let before = before.ok_or_else(|| format!("doesn't hold entry {}", lost.until))?;
    if held.entries.is_empty() {
        return Err("doesn't return the entries that it holds".to_owned());
    }
    let batch = Batch::parse(held.entries).map_err(|error| error.to_string())?;
    Ok((before, batch))
}

/// Copies the log of a leader, at least up to `until`, where it ended when the leader was first
/// asked. It must lead in the same term until the copy is complete.
fn copy<D: Disk, H: Holder>(
    anew: &mut Anew<D>,
    leader: &mut H,
    until: Index,
) -> Result<Result<(), String>, StorageError> {
    let mut tries = 0;
    while anew.last().index < until {
        let held = match leader.log(&[anew.last()], None) {
            Ok(held) if held.leads && held.term == anew.term() => held,
            Ok(_) => return Ok(Err("no longer leads".to_owned())),
            Err(why) => return Ok(Err(why)),
        };
        if held.behind.is_none() {
            return Ok(Err(format!("no longer has the entries after {}", anew.last())));
        }
        if held.entries.is_empty() {
            tries += 1;
            if tries > TRIES {
                return Ok(Err("its disk makes no progress".to_owned()));
            }
            leader.wait();
            continue;
        }
        tries = 0;
        let pushed = match Batch::parse(held.entries) {
            Ok(batch) => anew.push(&batch)?,
            Err(error) => Err(error.to_string()),
        };
        if let Err(why) = pushed {
            return Ok(Err(why));
        }
    }
    Ok(Ok(()))
}
