//! Keeps the executor's thread and the interpreter on the processors of their [`Placement`]. Left to itself, Linux
//! may wake another processor for each `redis.call`, or let one end spin on the processor that the other needs.

use std::process::Child;

use rustix::process::{Pid, getpid};
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};

use super::placement::Placement;

/// A guard for the pinning. Dropping it gives this thread the same affinity as the main thread again.
#[derive(Debug)]
pub(super) struct AffinityGuard {
    /// It is `SameCpu` if there is no second processor, whatever was wanted.
    pub(super) placement: Placement,
}

impl AffinityGuard {
    /// Pins this thread to its current processor, and the child to the same one or to all others. `None` if that
    /// fails, which only makes scripts slower.
    pub(super) fn pin(child: &Child, requested: Placement) -> Option<AffinityGuard> {
        let cpu = sched_getcpu();
        if cpu >= CpuSet::MAX_CPU {
            return None;
        }
        let mut thread_cpus = CpuSet::new();
        thread_cpus.set(cpu);
        let (placement, child_cpus) = if requested == Placement::SeparateCpus
            && let Some(cpus) = other_cpus(cpu)
        {
            (Placement::SeparateCpus, cpus)
        } else {
            (Placement::SameCpu, thread_cpus)
        };
        sched_setaffinity(Some(Pid::from_child(child)), &child_cpus).ok()?;
        sched_setaffinity(None, &thread_cpus).ok()?;
        Some(AffinityGuard { placement })
    }
}

impl Drop for AffinityGuard {
    fn drop(&mut self) {
        // A thread that isn't released only runs on fewer processors.
        let _ = reset_affinity();
    }
}

/// The other processors that this thread may use, if there are any.
fn other_cpus(cpu: usize) -> Option<CpuSet> {
    let mut cpus = sched_getaffinity(None).ok()?;
    cpus.unset(cpu);
    (cpus.count() > 0).then_some(cpus)
}

fn reset_affinity() -> rustix::io::Result<()> {
    // Linux remembers the mask that a thread has asked for. With a copy of today's mask, the thread couldn't
    // use processors that are added to its cpuset later. So ask for all of them.
    let mut all_cpus = CpuSet::new();
    (0..CpuSet::MAX_CPU).for_each(|cpu| all_cpus.set(cpu));
    sched_setaffinity(None, &all_cpus)?;
    // An operator may have restricted the process further, with `taskset` or `CPUAffinity`.
    let process_cpus = sched_getaffinity(Some(getpid()))?;
    if sched_getaffinity(None)? != process_cpus {
        sched_setaffinity(None, &process_cpus)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn child_gets_separate_cpus_only_if_requested_and_available() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let all_cpus = sched_getaffinity(None).unwrap();
        let mut single_cpu = CpuSet::new();
        single_cpu.set(sched_getcpu());
        let cases = [
            (all_cpus, Placement::SameCpu, false),
            (all_cpus, Placement::SeparateCpus, all_cpus != single_cpu),
            (single_cpu, Placement::SeparateCpus, false),
        ];
        for (allowed, requested, is_separate) in cases {
            sched_setaffinity(None, &allowed).unwrap();
            let guard = AffinityGuard::pin(&child, requested).unwrap();
            let child_cpus = sched_getaffinity(Some(Pid::from_child(&child))).unwrap();
            assert_eq!(guard.placement == Placement::SeparateCpus, is_separate);
            assert_eq!(child_cpus.is_set(sched_getcpu()), !is_separate);
        }
        child.wait().unwrap();
    }
}
