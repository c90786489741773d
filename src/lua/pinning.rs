//! Keeps the executor's thread and the interpreter on one processor. They only ever take turns, and waking
//! another processor for each `redis.call` costs several times as much as the call.

use std::process::Child;

use rustix::process::{Pid, getpid};
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};

/// A guard for the pinning. Dropping it gives this thread the same affinity as the main thread again.
#[derive(Debug)]
pub(super) struct Pinned(());

impl Pinned {
    /// Pins this thread and the child to the thread's current processor. `None` if that fails, which only makes
    /// scripts slower.
    pub(super) fn with(child: &Child) -> Option<Pinned> {
        let processor = sched_getcpu();
        if processor >= CpuSet::MAX_CPU {
            return None;
        }
        let mut here = CpuSet::new();
        here.set(processor);
        sched_setaffinity(Some(Pid::from_child(child)), &here).ok()?;
        sched_setaffinity(None, &here).ok()?;
        Some(Pinned(()))
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        // A thread that isn't released only runs on fewer processors.
        let _ = release();
    }
}

fn release() -> rustix::io::Result<()> {
    // Linux remembers the mask that a thread has asked for. With a copy of today's mask, the thread couldn't
    // use processors that are added to its cpuset later. So ask for all of them.
    let mut all = CpuSet::new();
    (0..CpuSet::MAX_CPU).for_each(|processor| all.set(processor));
    sched_setaffinity(None, &all)?;
    // An operator may have restricted the process further, with `taskset` or `CPUAffinity`.
    let of_process = sched_getaffinity(Some(getpid()))?;
    if sched_getaffinity(None)? != of_process {
        sched_setaffinity(None, &of_process)?;
    }
    Ok(())
}
