//! Keeps the executor's thread and the interpreter on the processors of their [`Placement`]. Left to itself, Linux
//! may wake another processor for each `redis.call`, or let one end spin on the processor that the other needs.

use std::process::Child;

use rustix::process::{Pid, getpid};
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};

use super::placement::Placement;

/// A guard for the pinning. Dropping it gives this thread the same affinity as the main thread again.
#[derive(Debug)]
pub(super) struct Pinned {
    /// It is `Together` if there is no second processor, whatever was wanted.
    pub(super) placement: Placement,
}

impl Pinned {
    /// Pins this thread to its current processor, and the child to the same one or to all others. `None` if that
    /// fails, which only makes scripts slower.
    pub(super) fn with(child: &Child, wanted: Placement) -> Option<Pinned> {
        let processor = sched_getcpu();
        if processor >= CpuSet::MAX_CPU {
            return None;
        }
        let mut here = CpuSet::new();
        here.set(processor);
        let (placement, there) = if wanted == Placement::Apart
            && let Some(others) = other_processors(processor)
        {
            (Placement::Apart, others)
        } else {
            (Placement::Together, here)
        };
        sched_setaffinity(Some(Pid::from_child(child)), &there).ok()?;
        sched_setaffinity(None, &here).ok()?;
        Some(Pinned { placement })
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        // A thread that isn't released only runs on fewer processors.
        let _ = release();
    }
}

/// The other processors that this thread may use, if there are any.
fn other_processors(processor: usize) -> Option<CpuSet> {
    let mut others = sched_getaffinity(None).ok()?;
    others.unset(processor);
    (others.count() > 0).then_some(others)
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

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_child_is_apart_only_if_that_is_wanted_and_possible() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let all = sched_getaffinity(None).unwrap();
        let mut one = CpuSet::new();
        one.set(sched_getcpu());
        let cases = [
            (all, Placement::Together, false),
            (all, Placement::Apart, all != one),
            (one, Placement::Apart, false),
        ];
        for (allowed, wanted, is_apart) in cases {
            sched_setaffinity(None, &allowed).unwrap();
            let pinned = Pinned::with(&child, wanted).unwrap();
            let of_child = sched_getaffinity(Some(Pid::from_child(&child))).unwrap();
            assert_eq!(pinned.placement == Placement::Apart, is_apart);
            assert_eq!(of_child.is_set(sched_getcpu()), !is_apart);
        }
        child.wait().unwrap();
    }
}
