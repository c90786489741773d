//! Clients' reads, from the request until they can be answered.

use std::collections::VecDeque;
use std::mem;

use raft_model::{Index, LogTime, Time};
use raft_wire::Consistency;

use crate::driver::clients::ClientRead;

/// The most reads that wait for the core or for the state machine.
const MAX_WAITING: usize = 1 << 16;

/// The reads that aren't answered yet.
///
/// All reads that arrive in one turn form a group, which is one read to the core. Those that the
/// leader's lease may answer form a group of their own, so that they don't wait for the others.
#[derive(Debug, Default)]
pub(super) struct PendingReads {
    /// The reads of this turn. The core doesn't know of them yet.
    open: Vec<ClientRead>,
    /// The same, for reads by lease.
    open_by_lease: Vec<ClientRead>,
    /// Groups that wait for the core, each with its number, in ascending order.
    asked: VecDeque<(u64, Vec<ClientRead>)>,
    next: u64,
    /// Groups that wait until the state machine has applied the index.
    confirmed: VecDeque<(Index, Vec<ClientRead>)>,
    /// Reads that the state machine can answer now.
    answerable: VecDeque<ClientRead>,
    /// Reads that wait until an entry has deleted the keys that have expired.
    held: Vec<ClientRead>,
    /// Empty lists, kept for their capacity.
    spare: Vec<Vec<ClientRead>>,
    /// How many reads wait for the core, the state machine, or the deletion of expired keys.
    waiting: usize,
    /// The length of all queries that are waiting or answerable.
    bytes: usize,
    /// No read that waits has an earlier deadline.
    earliest: Option<Time>,
}

impl PendingReads {
    /// Adds a read to the group of this turn. Returns it if too many reads wait.
    pub(super) fn add(&mut self, read: ClientRead) -> Result<(), ClientRead> {
        let read = self.count(read)?;
        let by_lease = read.consistency == Consistency::Lease;
        if by_lease { &mut self.open_by_lease } else { &mut self.open }.push(read);
        Ok(())
    }

    /// Holds a read whose answer would show an expired key, until [`PendingReads::release`]. Returns it if
    /// too many reads wait.
    pub(super) fn hold(&mut self, read: ClientRead) -> Result<(), ClientRead> {
        let read = self.count(read)?;
        self.held.push(read);
        Ok(())
    }

    /// Counts a read that has to wait. Returns it as an error if too many reads wait.
    fn count(&mut self, read: ClientRead) -> Result<ClientRead, ClientRead> {
        if self.waiting >= MAX_WAITING {
            return Err(read);
        }
        self.waiting += 1;
        self.bytes += read.query.len();
        self.earliest = Some(self.earliest.map_or(read.deadline, |at| at.min(read.deadline)));
        Ok(read)
    }

    /// Closes a group of reads that have arrived since the last call. Returns its number and
    /// whether a lease may answer it. `None` if there are no reads.
    pub(super) fn close_group(&mut self) -> Option<(u64, bool)> {
        let by_lease = !self.open_by_lease.is_empty();
        let open = if by_lease { &mut self.open_by_lease } else { &mut self.open };
        if open.is_empty() {
            return None;
        }
        let group = mem::replace(open, self.spare.pop().unwrap_or_default());
        self.asked.push_back((self.next, group));
        self.next += 1;
        Some((self.next - 1, by_lease))
    }

    /// The group can be answered once the state machine has applied `index`.
    pub(super) fn confirm(&mut self, number: u64, index: Index) {
        let group = self.take_group(number);
        self.confirmed.push_back((index, group));
    }

    /// The core has refused the group. Returns its reads.
    pub(super) fn refuse(&mut self, number: u64) -> Vec<ClientRead> {
        let group = self.take_group(number);
        self.waiting -= group.len();
        self.bytes -= bytes_of(&group);
        group
    }

    /// The state machine has applied all entries up to `applied`.
    pub(super) fn applied(&mut self, applied: Index) {
        while let Some((read_index, _)) = self.confirmed.front()
            && *read_index <= applied
        {
            let (_, mut group) = self.confirmed.pop_front().expect("there is one");
            self.waiting -= group.len();
            self.answerable.extend(group.drain(..));
            if self.spare.len() < 16 {
                self.spare.push(group);
            }
        }
    }

    /// Entries were applied. `next_expiry` is the earliest end of a key that is left. The held reads
    /// that began before it can be answered.
    pub(super) fn release(&mut self, next_expiry: Option<LogTime>) {
        let is_free = |read: &&ClientRead| next_expiry.is_none() || read.log_time < next_expiry;
        let count = self.held.iter().take_while(is_free).count();
        self.waiting -= count;
        self.answerable.extend(self.held.drain(..count));
    }

    /// Takes the held reads, because the leader that was to delete the keys is lost.
    pub(super) fn take_held(&mut self) -> Vec<ClientRead> {
        let held = mem::take(&mut self.held);
        self.waiting -= held.len();
        self.bytes -= bytes_of(&held);
        held
    }

    /// Takes the reads that wait for their read index, or until that is applied.
    pub(super) fn take_waiting(&mut self) -> Vec<ClientRead> {
        // The emptied groups stay, since the core still answers each.
        let asked = self.asked.iter_mut().flat_map(|(_, group)| group.drain(..));
        let confirmed = self.confirmed.drain(..).flat_map(|(_, group)| group);
        let reads: Vec<ClientRead> = confirmed.chain(asked).collect();
        self.waiting -= reads.len();
        self.bytes -= bytes_of(&reads);
        reads
    }

    /// Adds a read that the state machine can answer now.
    pub(super) fn push_answerable(&mut self, read: ClientRead) {
        self.bytes += read.query.len();
        self.answerable.push_back(read);
    }

    pub(super) fn pop_answerable(&mut self) -> Option<ClientRead> {
        let read = self.answerable.pop_front()?;
        self.bytes -= read.query.len();
        Some(read)
    }

    /// The length of all queries that aren't answered yet.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn has_answerable(&self) -> bool {
        !self.answerable.is_empty()
    }

    /// Takes the reads whose deadline has passed.
    pub(super) fn expired(&mut self, now: Time) -> Vec<ClientRead> {
        let mut expired = Vec::new();
        if self.earliest.is_none_or(|at| at > now) {
            return expired;
        }
        let groups = self.asked.iter_mut().map(|(_, group)| group);
        let groups = groups.chain(self.confirmed.iter_mut().map(|(_, group)| group));
        self.earliest = None;
        for group in groups.chain([&mut self.open, &mut self.open_by_lease, &mut self.held]) {
            expired.extend(group.extract_if(.., |read| read.deadline <= now));
            let least = group.iter().map(|read| read.deadline).min();
            self.earliest = self.earliest.into_iter().chain(least).min();
        }
        self.waiting -= expired.len();
        self.bytes -= bytes_of(&expired);
        expired
    }

    /// When [`PendingReads::expired`] may return something.
    pub(super) const fn deadline(&self) -> Option<Time> {
        self.earliest
    }

    /// How many reads aren't answered yet.
    pub(super) fn unanswered(&self) -> usize {
        self.waiting + self.answerable.len()
    }

    fn take_group(&mut self, number: u64) -> Vec<ClientRead> {
        let at = self.asked.iter().position(|(asked, _)| *asked == number);
        let at = at.expect("the core answers each read once");
        let (_, group) = self.asked.remove(at).expect("its position is known");
        group
    }
}

fn bytes_of(group: &[ClientRead]) -> usize {
    group.iter().map(|read| read.query.len()).sum()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::driver::ClientId;

    fn read(request: u64, deadline: u64) -> ClientRead {
        ClientRead {
            client: ClientId(1),
            request,
            since: Time::ZERO,
            deadline: Time::from_nanos(deadline),
            consistency: Consistency::Linearizable,
            query: Bytes::new(),
            is_scan: false,
            log_time: None,
        }
    }

    fn by_lease(read: ClientRead) -> ClientRead {
        ClientRead { consistency: Consistency::Lease, ..read }
    }

    /// A read whose first attempt was at this log time.
    fn tried(request: u64, log_time: u64) -> ClientRead {
        ClientRead { log_time: Some(LogTime(log_time)), ..read(request, 100) }
    }

    fn requests(reads: &mut PendingReads) -> Vec<u64> {
        std::iter::from_fn(|| reads.pop_answerable()).map(|read| read.request).collect()
    }

    #[test]
    fn reads_of_one_turn_are_one_group_and_wait_for_the_state_machine() {
        let mut reads = PendingReads::default();
        reads.add(read(1, 100)).unwrap();
        reads.add(read(2, 100)).unwrap();
        let (first, _) = reads.close_group().unwrap();
        assert_eq!(reads.close_group(), None);
        reads.add(read(3, 100)).unwrap();
        let (second, _) = reads.close_group().unwrap();
        reads.confirm(first, Index(7));
        reads.applied(Index(6));
        assert!(!reads.has_answerable());
        reads.confirm(second, Index(9));
        reads.applied(Index(7));
        assert_eq!(requests(&mut reads), [1, 2]);
        reads.applied(Index(20));
        assert_eq!(requests(&mut reads), [3]);
        assert_eq!(reads.unanswered(), 0);
    }

    #[test]
    fn reads_by_lease_are_a_group_of_their_own() {
        let mut reads = PendingReads::default();
        reads.add(read(1, 100)).unwrap();
        reads.add(by_lease(read(2, 100))).unwrap();
        reads.add(by_lease(read(3, 100))).unwrap();
        let (number, by_lease) = reads.close_group().unwrap();
        assert!(by_lease);
        reads.confirm(number, Index(7));
        reads.applied(Index(7));
        assert_eq!(requests(&mut reads), [2, 3]);
        assert!(matches!(reads.close_group(), Some((_, false))));
        assert_eq!(reads.close_group(), None);
    }

    #[test]
    fn a_refused_group_returns_its_reads() {
        let mut reads = PendingReads::default();
        reads.add(read(1, 100)).unwrap();
        let (number, _) = reads.close_group().unwrap();
        assert_eq!(reads.refuse(number), [read(1, 100)]);
        assert_eq!(reads.unanswered(), 0);
    }

    #[test]
    fn reads_expire_wherever_they_wait() {
        let mut reads = PendingReads::default();
        reads.add(read(1, 100)).unwrap();
        let (number, _) = reads.close_group().unwrap();
        reads.confirm(number, Index(7));
        reads.add(read(2, 150)).unwrap();
        reads.close_group().unwrap();
        reads.add(read(3, 200)).unwrap();
        assert_eq!(reads.expired(Time::from_nanos(99)), []);
        let expired = reads.expired(Time::from_nanos(160));
        assert_eq!(expired.iter().map(|read| read.request).collect::<Vec<_>>(), [2, 1]);
        assert_eq!(reads.deadline(), Some(Time::from_nanos(200)));
        assert_eq!(reads.unanswered(), 1);
    }

    #[test]
    fn a_held_read_waits_until_every_key_is_gone_that_had_expired() {
        let mut reads = PendingReads::default();
        for (request, log_time) in [(1, 50), (2, 60), (3, 70)] {
            reads.hold(tried(request, log_time)).unwrap();
        }
        reads.release(Some(LogTime(50)));
        assert!(!reads.has_answerable(), "the key that expired at 50 is still there");
        reads.release(Some(LogTime(61)));
        assert_eq!(requests(&mut reads), [1, 2]);
        assert_eq!((reads.unanswered(), reads.deadline()), (1, Some(Time::from_nanos(100))));
        reads.release(None);
        assert_eq!(requests(&mut reads), [3]);
    }

    #[test]
    fn a_held_read_times_out_and_can_be_refused() {
        let mut reads = PendingReads::default();
        reads.hold(tried(1, 50)).unwrap();
        assert_eq!(reads.expired(Time::from_nanos(99)), []);
        assert_eq!(reads.expired(Time::from_nanos(100)), [tried(1, 50)]);
        reads.hold(tried(2, 50)).unwrap();
        assert_eq!(reads.take_held(), [tried(2, 50)]);
        assert_eq!(reads.unanswered(), 0);
    }

    #[test]
    fn the_number_of_reads_that_wait_is_limited() {
        let mut reads = PendingReads::default();
        for request in 0..MAX_WAITING as u64 {
            reads.add(read(request, 100)).unwrap();
        }
        assert_eq!(reads.add(read(7, 100)).unwrap_err().request, 7);
        assert_eq!(reads.hold(tried(8, 50)).unwrap_err().request, 8);
    }
}
