//! Tracks client reads from their arrival until they are ready to be served.
//!
//! A read normally moves from an open group to `unconfirmed`, `confirmed` and finally `ready`. If
//! it would then observe a key that has expired but isn't deleted yet, it is *deferred* until an
//! entry deletes that key.

use std::collections::VecDeque;
use std::mem;

use raft_model::{Index, LogTime, Time};
use raft_wire::Consistency;

use crate::driver::clients::ClientRead;

/// The maximum number of reads that may wait for the Raft core or the state machine.
const MAX_WAITING_READS: usize = 1 << 16;

/// The maximum number of empty groups that are kept to reuse their allocations.
const MAX_SPARE_GROUPS: usize = 16;

/// The reads that haven't been served yet.
///
/// All reads that arrive in one event loop iteration form a group, which the core treats as a
/// single read. Lease reads form a separate group, so that they don't wait for the other reads.
#[derive(Debug, Default)]
pub(super) struct PendingReads {
    /// The reads of the current iteration, not yet submitted to the core.
    open_group: Vec<ClientRead>,
    /// Like `open_group`, for lease reads.
    open_lease_group: Vec<ClientRead>,
    /// Whether to submit `open_group` even if it is empty.
    pub(super) has_empty_read: bool,
    /// Groups that are waiting for their read index, in ascending order of group id.
    unconfirmed: VecDeque<(u64, Vec<ClientRead>)>,
    next_group_id: u64,
    /// Groups that are waiting for the state machine to apply their read index.
    confirmed: VecDeque<(Index, Vec<ClientRead>)>,
    /// Reads that the state machine can serve now.
    ready: VecDeque<ClientRead>,
    /// Reads that are waiting for an entry to delete expired keys.
    deferred: Vec<ClientRead>,
    /// Empty vectors, kept to reuse their allocations.
    spare_groups: Vec<Vec<ClientRead>>,
    /// The number of reads that are waiting for the core, the state machine, or the deletion of
    /// expired keys.
    waiting_count: usize,
    /// The total size of all waiting and ready queries.
    query_bytes: usize,
    /// A lower bound on the deadlines of the waiting reads.
    earliest_deadline: Option<Time>,
}

impl PendingReads {
    /// Adds a read to the current iteration's group. Returns it as an error if too many reads are
    /// waiting.
    pub(super) fn add(&mut self, read: ClientRead) -> Result<(), ClientRead> {
        let read = self.admit(read)?;
        let is_lease_read = read.consistency == Consistency::Lease;
        if is_lease_read { &mut self.open_lease_group } else { &mut self.open_group }.push(read);
        Ok(())
    }

    /// Defers a read that would observe an expired key until [`PendingReads::release_deferred`].
    /// Returns it as an error if too many reads are waiting.
    pub(super) fn defer(&mut self, read: ClientRead) -> Result<(), ClientRead> {
        let read = self.admit(read)?;
        self.deferred.push(read);
        Ok(())
    }

    /// Accounts for a read that has to wait. Returns it as an error if too many reads are waiting.
    fn admit(&mut self, read: ClientRead) -> Result<ClientRead, ClientRead> {
        if self.waiting_count >= MAX_WAITING_READS {
            return Err(read);
        }
        self.waiting_count += 1;
        self.query_bytes += read.query.len();
        self.earliest_deadline =
            Some(self.earliest_deadline.map_or(read.deadline, |at| at.min(read.deadline)));
        Ok(read)
    }

    /// Closes a group of reads that arrived since the last call. Returns the group id and whether
    /// they are lease reads, or `None` if there are no reads.
    pub(super) fn close_group(&mut self) -> Option<(u64, bool)> {
        let is_lease_group = !self.open_lease_group.is_empty();
        let open_group =
            if is_lease_group { &mut self.open_lease_group } else { &mut self.open_group };
        let has_empty_read = !is_lease_group && mem::take(&mut self.has_empty_read);
        if open_group.is_empty() && !has_empty_read {
            return None;
        }
        let group = mem::replace(open_group, self.spare_groups.pop().unwrap_or_default());
        self.unconfirmed.push_back((self.next_group_id, group));
        self.next_group_id += 1;
        Some((self.next_group_id - 1, is_lease_group))
    }

    /// Sets a group's read index. The group is ready once the state machine has applied `index`.
    pub(super) fn confirm(&mut self, group_id: u64, index: Index) {
        let group = self.take_group(group_id);
        self.confirmed.push_back((index, group));
    }

    /// Removes a group that the core rejected, and returns its reads.
    pub(super) fn reject(&mut self, group_id: u64) -> Vec<ClientRead> {
        let group = self.take_group(group_id);
        self.waiting_count -= group.len();
        self.query_bytes -= total_query_bytes(&group);
        group
    }

    /// Marks the groups whose read index is at most `applied` as ready.
    pub(super) fn on_applied(&mut self, applied: Index) {
        while let Some((read_index, _)) = self.confirmed.front()
            && *read_index <= applied
        {
            let (_, mut group) = self.confirmed.pop_front().expect("the queue isn't empty");
            self.waiting_count -= group.len();
            self.ready.extend(group.drain(..));
            if self.spare_groups.len() < MAX_SPARE_GROUPS {
                self.spare_groups.push(group);
            }
        }
    }

    /// Marks the deferred reads that started before `next_expiry`, the earliest expiry of any
    /// remaining key, as ready. Called after entries are applied.
    pub(super) fn release_deferred(&mut self, next_expiry: Option<LogTime>) {
        let is_ready = |read: &&ClientRead| next_expiry.is_none() || read.log_time < next_expiry;
        let count = self.deferred.iter().take_while(is_ready).count();
        self.waiting_count -= count;
        self.ready.extend(self.deferred.drain(..count));
    }

    /// Takes the deferred reads. Called on the loss of the leader that would have deleted the
    /// expired keys.
    pub(super) fn take_deferred(&mut self) -> Vec<ClientRead> {
        let deferred = mem::take(&mut self.deferred);
        self.waiting_count -= deferred.len();
        self.query_bytes -= total_query_bytes(&deferred);
        deferred
    }

    /// Takes the reads that are waiting for their read index to be confirmed or applied.
    pub(super) fn take_waiting(&mut self) -> Vec<ClientRead> {
        // The emptied groups stay queued, since the core will still respond to each.
        let unconfirmed = self.unconfirmed.iter_mut().flat_map(|(_, group)| group.drain(..));
        let confirmed = self.confirmed.drain(..).flat_map(|(_, group)| group);
        let reads: Vec<ClientRead> = confirmed.chain(unconfirmed).collect();
        self.waiting_count -= reads.len();
        self.query_bytes -= total_query_bytes(&reads);
        reads
    }

    /// Adds a read that the state machine can serve now.
    pub(super) fn push_ready(&mut self, read: ClientRead) {
        self.query_bytes += read.query.len();
        self.ready.push_back(read);
    }

    pub(super) fn pop_ready(&mut self) -> Option<ClientRead> {
        let read = self.ready.pop_front()?;
        self.query_bytes -= read.query.len();
        Some(read)
    }

    /// The total size of all queries that haven't been served yet.
    pub(super) const fn query_bytes(&self) -> usize {
        self.query_bytes
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes the reads whose deadline has passed.
    pub(super) fn take_timed_out(&mut self, now: Time) -> Vec<ClientRead> {
        let mut timed_out = Vec::new();
        if self.earliest_deadline.is_none_or(|at| at > now) {
            return timed_out;
        }
        let groups = self.unconfirmed.iter_mut().map(|(_, group)| group);
        let groups = groups.chain(self.confirmed.iter_mut().map(|(_, group)| group));
        self.earliest_deadline = None;
        for group in
            groups.chain([&mut self.open_group, &mut self.open_lease_group, &mut self.deferred])
        {
            timed_out.extend(group.extract_if(.., |read| read.deadline <= now));
            let min_deadline = group.iter().map(|read| read.deadline).min();
            self.earliest_deadline = self.earliest_deadline.into_iter().chain(min_deadline).min();
        }
        self.waiting_count -= timed_out.len();
        self.query_bytes -= total_query_bytes(&timed_out);
        timed_out
    }

    /// The earliest time at which a waiting read may time out.
    pub(super) const fn deadline(&self) -> Option<Time> {
        self.earliest_deadline
    }

    /// The number of reads that haven't been served yet.
    pub(super) fn pending_count(&self) -> usize {
        self.waiting_count + self.ready.len()
    }

    fn take_group(&mut self, group_id: u64) -> Vec<ClientRead> {
        let position = self.unconfirmed.iter().position(|(id, _)| *id == group_id);
        let position = position.expect("the core responds to each read once");
        let (_, group) = self.unconfirmed.remove(position).expect("the position is in bounds");
        group
    }
}

fn total_query_bytes(group: &[ClientRead]) -> usize {
    group.iter().map(|read| read.query.len()).sum()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::driver::consensus::{ClientId, Waiter};

    fn read(request_id: u64, deadline_ns: u64) -> ClientRead {
        let deadline = Time::from_nanos(deadline_ns);
        let waiter = Waiter { client: ClientId(1), request_id, received_at: Time::ZERO, deadline };
        ClientRead::new(waiter, Consistency::Linearizable, Bytes::new())
    }

    fn lease_read(mut read: ClientRead) -> ClientRead {
        read.consistency = Consistency::Lease;
        read
    }

    /// A read whose first attempt was at this log time.
    fn attempted_read(request_id: u64, log_time: u64) -> ClientRead {
        let mut read = read(request_id, 100);
        read.log_time = Some(LogTime(log_time));
        read
    }

    fn drain_ready_ids(reads: &mut PendingReads) -> Vec<u64> {
        std::iter::from_fn(|| reads.pop_ready()).map(|read| read.request_id).collect()
    }

    #[test]
    fn reads_of_one_iteration_are_grouped_and_wait_for_apply() {
        let mut reads = PendingReads::default();
        reads.add(read(1, 100)).unwrap();
        reads.add(read(2, 100)).unwrap();
        let (first, _) = reads.close_group().unwrap();
        assert_eq!(reads.close_group(), None);
        reads.add(read(3, 100)).unwrap();
        let (second, _) = reads.close_group().unwrap();
        reads.confirm(first, Index(7));
        reads.on_applied(Index(6));
        assert!(!reads.has_ready());
        reads.confirm(second, Index(9));
        reads.on_applied(Index(7));
        assert_eq!(drain_ready_ids(&mut reads), [1, 2]);
        reads.on_applied(Index(20));
        assert_eq!(drain_ready_ids(&mut reads), [3]);
        assert_eq!(reads.pending_count(), 0);
    }

    #[test]
    fn lease_reads_form_separate_group() {
        let mut reads = PendingReads::default();
        reads.add(read(1, 100)).unwrap();
        reads.add(lease_read(read(2, 100))).unwrap();
        reads.add(lease_read(read(3, 100))).unwrap();
        let (group_id, is_lease_group) = reads.close_group().unwrap();
        assert!(is_lease_group);
        reads.confirm(group_id, Index(7));
        reads.on_applied(Index(7));
        assert_eq!(drain_ready_ids(&mut reads), [2, 3]);
        assert!(matches!(reads.close_group(), Some((_, false))));
        assert_eq!(reads.close_group(), None);
    }

    #[test]
    fn rejected_group_returns_its_reads() {
        let mut reads = PendingReads::default();
        reads.add(read(1, 100)).unwrap();
        let (group_id, _) = reads.close_group().unwrap();
        assert_eq!(reads.reject(group_id), [read(1, 100)]);
        assert_eq!(reads.pending_count(), 0);
    }

    #[test]
    fn reads_time_out_in_every_stage() {
        let mut reads = PendingReads::default();
        reads.add(read(1, 100)).unwrap();
        let (group_id, _) = reads.close_group().unwrap();
        reads.confirm(group_id, Index(7));
        reads.add(read(2, 150)).unwrap();
        reads.close_group().unwrap();
        reads.add(read(3, 200)).unwrap();
        assert_eq!(reads.take_timed_out(Time::from_nanos(99)), []);
        let expired = reads.take_timed_out(Time::from_nanos(160));
        assert_eq!(expired.iter().map(|read| read.request_id).collect::<Vec<_>>(), [2, 1]);
        assert_eq!(reads.deadline(), Some(Time::from_nanos(200)));
        assert_eq!(reads.pending_count(), 1);
    }

    #[test]
    fn deferred_read_waits_until_expired_keys_are_deleted() {
        let mut reads = PendingReads::default();
        for (request_id, log_time) in [(1, 50), (2, 60), (3, 70)] {
            reads.defer(attempted_read(request_id, log_time)).unwrap();
        }
        reads.release_deferred(Some(LogTime(50)));
        assert!(!reads.has_ready(), "the key that expired at 50 is still there");
        reads.release_deferred(Some(LogTime(61)));
        assert_eq!(drain_ready_ids(&mut reads), [1, 2]);
        assert_eq!((reads.pending_count(), reads.deadline()), (1, Some(Time::from_nanos(100))));
        reads.release_deferred(None);
        assert_eq!(drain_ready_ids(&mut reads), [3]);
    }

    #[test]
    fn deferred_read_can_time_out_or_be_rejected() {
        let mut reads = PendingReads::default();
        reads.defer(attempted_read(1, 50)).unwrap();
        assert_eq!(reads.take_timed_out(Time::from_nanos(99)), []);
        assert_eq!(reads.take_timed_out(Time::from_nanos(100)), [attempted_read(1, 50)]);
        reads.defer(attempted_read(2, 50)).unwrap();
        assert_eq!(reads.take_deferred(), [attempted_read(2, 50)]);
        assert_eq!(reads.pending_count(), 0);
    }

    #[test]
    fn number_of_waiting_reads_is_limited() {
        let mut reads = PendingReads::default();
        for request_id in 0..MAX_WAITING_READS as u64 {
            reads.add(read(request_id, 100)).unwrap();
        }
        assert_eq!(reads.add(read(7, 100)).unwrap_err().request_id, 7);
        assert_eq!(reads.defer(attempted_read(8, 50)).unwrap_err().request_id, 8);
    }
}
