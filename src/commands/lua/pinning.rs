//! Pins the executor thread (which runs a script's Redis commands) and the Lua interpreter process
//! to CPUs according to their [`Placement`]. Otherwise Linux may wake another CPU for each
//! `redis.call`, or let one side spin on the CPU that the other needs.

use std::process::Child;

use rustix::process::{Pid, getpid};
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};

use super::placement::Placement;

/// Keeps this thread pinned. Dropping the guard resets its affinity to that of the main thread.
#[derive(Debug)]
pub(super) struct AffinityGuard {
    /// The effective placement. It is `SameCpu` if there is no second CPU, whatever was requested.
    pub(super) placement: Placement,
}

impl AffinityGuard {
    /// Pins this thread to its current CPU, and the child either to the same CPU or to all others.
    /// Returns `None` on failure, which only makes scripts slower.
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
        // If this fails, the thread merely runs on fewer CPUs.
        let _ = reset_affinity();
    }
}

/// Returns the CPUs other than `cpu` that this thread may use, if there are any.
fn other_cpus(cpu: usize) -> Option<CpuSet> {
    let mut cpus = sched_getaffinity(None).ok()?;
    cpus.unset(cpu);
    (cpus.count() > 0).then_some(cpus)
}

fn reset_affinity() -> rustix::io::Result<()> {
    // Linux remembers the mask that a thread requested. With a copy of the current mask, the thread
    // couldn't use CPUs that are added to its cpuset later, so request all CPUs.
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
        for (allowed_cpus, requested, is_separate) in cases {
            sched_setaffinity(None, &allowed_cpus).unwrap();
            let guard = AffinityGuard::pin(&child, requested).unwrap();
            let child_cpus = sched_getaffinity(Some(Pid::from_child(&child))).unwrap();
            assert_eq!(guard.placement == Placement::SeparateCpus, is_separate);
            assert_eq!(child_cpus.is_set(sched_getcpu()), !is_separate);
        }
        child.wait().unwrap();
    }
}
