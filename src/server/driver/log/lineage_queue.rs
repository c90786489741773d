//! The work queue of the lineage thread, which stores the commit index. No commit waits for it.

use raft_model::Time;
use raft_storage::LineageWork;

/// The thread runs one task at a time. If it is slow, only the latest lineage is written next.
#[derive(Debug, Default)]
pub(crate) struct LineageQueue {
    queued: Option<LineageWork>,
    /// When the thread's current work started.
    busy_since: Option<Time>,
}

impl LineageQueue {
    pub(crate) fn push(&mut self, mut work: LineageWork) {
        work.needs_sync |= self.queued.as_ref().is_some_and(|replaced| replaced.needs_sync);
        self.queued = Some(work);
    }

    /// Takes the next work for the thread. `None` if the thread is busy or has nothing to do.
    pub(super) fn next_work(&mut self, now: Time) -> Option<LineageWork> {
        let work = self.queued.take_if(|_| self.busy_since.is_none())?;
        self.busy_since = Some(now);
        Some(work)
    }

    pub(crate) const fn finish_work(&mut self) {
        self.busy_since = None;
    }

    pub(super) const fn busy_since(&self) -> Option<Time> {
        self.busy_since
    }

    /// Measures the current work's duration from `now`.
    pub(super) fn reset_timer(&mut self, now: Time) {
        self.busy_since = self.busy_since.and(Some(now));
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.queued.is_none() && self.busy_since.is_none()
    }
}

#[cfg(test)]
mod tests {
    use raft_model::Lineage;

    use super::*;

    #[test]
    fn queued_sync_is_kept_when_a_later_lineage_replaces_it() {
        let work = |needs_sync| LineageWork { lineage: Lineage::default(), needs_sync };
        let mut queue = LineageQueue::default();
        queue.push(work(false));
        assert!(!queue.next_work(Time::ZERO).unwrap().needs_sync);
        queue.push(work(true));
        queue.push(work(false));
        assert!(queue.next_work(Time::ZERO).is_none(), "the thread is busy");
        queue.finish_work();
        assert!(queue.next_work(Time::ZERO).unwrap().needs_sync);
        queue.finish_work();
        assert!(queue.is_idle());
    }
}
