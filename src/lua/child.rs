//! The interpreter's process: it confines itself, and runs scripts until its input closes.

use std::io;
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{
    Resource, Rlimit, Signal, getrlimit, set_parent_process_death_signal, setrlimit,
};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::limits::{MAX_PROCESS_BYTES, STACK_BYTES};
use super::link::{HALT, Job, Pipes, READY, REPLY, UNKNOWN};
use super::machine::Machine;
use super::sandbox;
use super::state::State;

/// What `ps` shows.
pub(super) const NAME: &str = "raft-lua";

/// The only argument of the child.
pub(super) const ARGUMENT: &str = "--run-scripts-of-parent";

/// Whether this program knows that argument. Another one might do anything if it were started again.
pub(super) static CAN_BE_CHILD: AtomicBool = AtomicBool::new(false);

/// The first thing that `main` does. If this process is a node's interpreter, it serves the node, and
/// returns the exit code.
pub fn serve_if_child() -> Option<ExitCode> {
    CAN_BE_CHILD.store(true, Ordering::Relaxed);
    if std::env::args_os().nth(1)? != ARGUMENT {
        return None;
    }
    let is_closed = serve_parent().is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof);
    Some(if is_closed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn serve_parent() -> io::Result<()> {
    // The copies have none of the buffers of the standard streams. A confined process couldn't make them.
    let input = io::stdin().as_fd().try_clone_to_owned()?;
    let output = io::stdout().as_fd().try_clone_to_owned()?;
    confine()?;
    serve(Pipes(input.into(), output.into()))
}

fn confine() -> io::Result<()> {
    // A loop in C wouldn't notice that the pipes have closed.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // systemd signals all processes of a service, and a node that stops still needs its scripts.
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::default())?;
    }
    // Scripts run without these two as well. If the host lacks memory, this process should go first.
    let _ = std::fs::write("/proc/self/comm", NAME);
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let limits = [
        (Resource::Data, MAX_PROCESS_BYTES),
        (Resource::Stack, STACK_BYTES as u64),
        (Resource::Core, 0),
        (Resource::Nofile, 0),
        (Resource::Nproc, 0),
    ];
    for (resource, most) in limits {
        // No process may raise its hard limit.
        let most = Some(getrlimit(resource).maximum.map_or(most, |hard| hard.min(most)));
        setrlimit(resource, Rlimit { current: most, maximum: most })?;
    }
    sandbox::enter()
}

/// Runs scripts until a pipe fails.
pub(super) fn serve(pipes: Pipes) -> io::Result<()> {
    let state = Rc::new(State::new(pipes));
    let mut machine = Machine::new(&state).map_err(broken)?;
    state.link.borrow_mut().send(READY, |_| {});
    loop {
        // Between two scripts, the node sends only `RUN`.
        let (_, message) = state.link.borrow_mut().receive(usize::MAX)?;
        let ran = Job::read(&message, |job| machine.run(job)).map_err(io::Error::other)?;
        match ran {
            Ok(None) => state.link.borrow_mut().send(UNKNOWN, |_| {}),
            Ok(Some(reply)) => state.link.borrow_mut().send(REPLY, |out| reply.write(out)),
            Err(error) => state.link.borrow_mut().send(HALT, |out| error.write(out)),
        }
        if !machine.has_room() {
            machine = Machine::new(&state).map_err(broken)?;
        }
    }
}

fn broken(error: mlua::Error) -> io::Error {
    io::Error::other(error.to_string())
}
