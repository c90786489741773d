//! Restricts the interpreter process to computing and using its pipes, by dropping capabilities and
//! installing a seccomp filter. This limits the harm if a script exploits a bug in Lua.

use std::collections::BTreeMap;
use std::io;

use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
    SeccompFilter, SeccompRule, TargetArch,
};

/// The system calls that are allowed with any arguments.
const ALLOWED_SYSCALLS: &[libc::c_long] = &[
    // The pipes.
    libc::SYS_read,
    libc::SYS_write,
    libc::SYS_close,
    // The allocator and the standard library.
    libc::SYS_brk,
    libc::SYS_madvise,
    libc::SYS_mremap,
    libc::SYS_munmap,
    libc::SYS_futex,
    libc::SYS_getrandom,
    libc::SYS_sched_yield,
    // The time limit.
    libc::SYS_clock_gettime,
    // Signals and process exit.
    libc::SYS_restart_syscall,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sigaltstack,
    libc::SYS_exit,
    libc::SYS_exit_group,
];

/// The system calls that are allowed unless they make memory executable.
const MAPPING_SYSCALLS: [libc::c_long; 2] = [libc::SYS_mmap, libc::SYS_mprotect];

/// The zero-based index of the `prot` argument of `mmap` and `mprotect`.
const PROT_ARG_INDEX: u8 = 2;

/// Confines the calling thread permanently. It must be the only thread, since others would stay unconfined.
pub(super) fn enter() -> io::Result<()> {
    drop_capabilities()?;
    // On a CPU architecture for which no filter can be built, scripts run without one.
    let Ok(architecture) = TargetArch::try_from(std::env::consts::ARCH) else { return Ok(()) };
    match seccompiler::apply_filter(&build_filter(architecture).map_err(io::Error::other)?) {
        // Scripts also run unfiltered on a kernel without seccomp filters, which returns `EINVAL`.
        Err(seccompiler::Error::Prctl(error)) if error.kind() == io::ErrorKind::InvalidInput => {
            Ok(())
        }
        result => result.map_err(io::Error::other),
    }
}

fn drop_capabilities() -> io::Result<()> {
    // Skip `capset` if there is nothing to drop. Under raft@.service the process has no capabilities, and the
    // unit's `SystemCallFilter` would kill it for that call.
    if capabilities(None)?.permitted.is_empty() {
        return Ok(());
    }
    let empty = CapabilitySet::empty();
    Ok(set_capabilities(
        None,
        CapabilitySets { effective: empty, permitted: empty, inheritable: empty },
    )?)
}

/// Builds the seccomp filter. A forbidden system call fails with `EPERM` instead of killing the process,
/// because the allocator and libc try some that they can do without.
fn build_filter(architecture: TargetArch) -> Result<BpfProgram, BackendError> {
    // The condition is `prot & PROT_EXEC == 0`.
    let exec_mask = SeccompCmpOp::MaskedEq(libc::PROT_EXEC as u64);
    let no_exec = SeccompCondition::new(PROT_ARG_INDEX, SeccompCmpArgLen::Dword, exec_mask, 0)?;
    let no_exec_rule = SeccompRule::new(vec![no_exec])?;
    // An empty list of rules allows a call with any arguments.
    let mut rules: BTreeMap<_, _> =
        ALLOWED_SYSCALLS.iter().map(|syscall| (*syscall, Vec::new())).collect();
    rules.extend(MAPPING_SYSCALLS.map(|syscall| (syscall, vec![no_exec_rule.clone()])));
    let default_action = SeccompAction::Errno(libc::EPERM as u32);
    SeccompFilter::new(rules, default_action, SeccompAction::Allow, architecture)?.try_into()
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read, Write};

    use super::*;

    #[test]
    fn sandbox_allows_pipes_and_memory_but_not_files_sockets_or_signals() {
        let (mut reader, mut writer) = io::pipe().unwrap();
        let pid = rustix::process::getpid();
        let confined_thread = std::thread::spawn(move || {
            enter().unwrap();
            // The large vector makes the allocator ask the kernel for memory.
            writer.write_all(&vec![7; 64 << 20][..1]).unwrap();
            [
                std::fs::metadata("/").map(drop),
                std::os::unix::net::UnixDatagram::unbound().map(drop),
                rustix::process::test_kill_process(pid).map_err(io::Error::from),
                memmap2::MmapMut::map_anon(1).unwrap().make_exec().map(drop),
            ]
        });
        let errors =
            confined_thread.join().unwrap().map(|result| result.map_err(|error| error.kind()));
        assert_eq!(errors, [Err(ErrorKind::PermissionDenied); 4]);
        assert_eq!(reader.read(&mut [0; 2]).unwrap(), 1);
    }
}
