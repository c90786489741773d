//! Keeps the executor's thread and the interpreter on one processor. They only ever take turns, and waking
//! another processor for each `redis.call` costs several times as much as the call.

use std::process::Child;

use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};

/// The processors that this thread gets back when the value is dropped.
#[derive(Debug)]
pub(super) struct Pinned(CpuSet);

impl Pinned {
    /// Keeps this thread where it is, and brings the child there. Scripts also run if that fails.
    pub(super) fn with(child: &Child) -> Option<Pinned> {
        let (before, mut here) = (sched_getaffinity(None).ok()?, CpuSet::new());
        here.set(Some(sched_getcpu()).filter(|it| *it < CpuSet::MAX_CPU)?);
        sched_setaffinity(Some(Pid::from_child(child)), &here).ok()?;
        sched_setaffinity(None, &here).ok().map(|()| Pinned(before))
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        let _ = sched_setaffinity(None, &self.0);
    }
}
