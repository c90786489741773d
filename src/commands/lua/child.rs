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

use super::instance::{Instance, ScriptOutcome};
use super::limits::{MAX_MEMORY, MAX_PROCESS_BYTES, STACK_BYTES};
use super::link::{HALT, Job, Link, NO_MEMORY, READY, REPLY, UNKNOWN, put_reply};
use super::mailbox::{Descriptors, Mailbox};
use super::sandbox;
use super::state::State;

/// What `ps` shows.
pub(super) const NAME: &str = "raft-lua";

/// The only argument of the child.
pub(super) const ARGUMENT: &str = "--run-scripts-of-parent";

/// Whether this program calls [`serve_if_child`], and so understands [`ARGUMENT`]. If it doesn't, starting it
/// again as a child would run its ordinary `main`.
pub(super) static CAN_BE_CHILD: AtomicBool = AtomicBool::new(false);

/// The first thing that `main` does. If this process is a node's interpreter, it serves the node, and
/// returns the exit code.
pub fn serve_if_child() -> Option<ExitCode> {
    CAN_BE_CHILD.store(true, Ordering::Relaxed);
    if std::env::args_os().nth(1)? != ARGUMENT {
        return None;
    }
    // Serving always ends with an error. The end of the input is the normal one: the node has closed the pipe.
    let is_closed = serve_parent().is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof);
    Some(if is_closed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn serve_parent() -> io::Result<()> {
    // Duplicate the descriptors, to bypass the buffering of Rust's standard streams. This must come first,
    // because a confined process can't create descriptors.
    let mailbox = Mailbox::open(Descriptors {
        input: io::stdin().as_fd().try_clone_to_owned()?.into(),
        output: io::stdout().as_fd().try_clone_to_owned()?.into(),
        memory: io::stderr().as_fd().try_clone_to_owned()?.into(),
    })?;
    confine()?;
    serve(mailbox)
}

/// Ties this process to the node, and limits its resources and system calls.
fn confine() -> io::Result<()> {
    // Die with the node. A script that is stuck in a C function wouldn't notice that the pipes have closed.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // Ignore these signals. systemd sends them to all processes of a service, and a node that is shutting
    // down still runs scripts.
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::default())?;
    }
    // The next two settings are optional, so their errors are ignored.
    let _ = std::fs::write("/proc/self/comm", NAME);
    // This is the highest score: if the host runs out of memory, Linux kills this process before the node.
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

/// Runs scripts until the node is gone.
pub(super) fn serve(mailbox: Mailbox) -> io::Result<()> {
    let state = Rc::new(State::new(mailbox));
    let mut instance = Instance::new(&state).map_err(to_io_error)?;
    state.link.borrow_mut().send(READY, |_| {})?;
    loop {
        // Between two scripts, the node sends only `RUN`.
        let (_, message) = state.link.borrow_mut().mailbox.receive(usize::MAX)?;
        let job = Job::read(&message).map_err(io::Error::other)?;
        // The node may have less to spare than for the last script.
        if instance.holds_too_much_of(job.lua_bytes()) {
            instance = Instance::new(&state).map_err(to_io_error)?;
        }
        let outcome = instance.run(&job);
        if instance.holds_too_much_of(MAX_MEMORY) {
            instance = Instance::new(&state).map_err(to_io_error)?;
        }
        send_outcome(outcome, &mut state.link.borrow_mut())?;
    }
}

fn send_outcome(outcome: ScriptOutcome, link: &mut Link) -> io::Result<()> {
    match outcome {
        ScriptOutcome::LacksMemory => link.send(NO_MEMORY, |_| {}),
        ScriptOutcome::NeedsText => link.send(UNKNOWN, |_| {}),
        // `move` frees the reply before the node allocates its copy.
        ScriptOutcome::Finished(reply) => link.send(REPLY, move |out| put_reply(&reply, out)),
        ScriptOutcome::Aborted(error) => link.send(HALT, |out| put_reply(&error, out)),
    }
}

fn to_io_error(error: mlua::Error) -> io::Error {
    io::Error::other(error.to_string())
}
