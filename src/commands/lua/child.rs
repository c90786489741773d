//! The main loop of the interpreter, the child process that runs Lua. It sandboxes itself, then
//! runs scripts until its input is closed.

use std::io;
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{
    Resource, Rlimit, Signal, getrlimit, set_parent_process_death_signal, setrlimit,
};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2};

use super::instance::{LuaInstance, ScriptOutcome};
use super::limits::{MAX_LUA_BYTES, MAX_PROCESS_BYTES, STACK_BYTES};
use super::mailbox::{Mailbox, MailboxFds};
use super::protocol::{
    ABORT, MessageChannel, NEEDS_SOURCE, NO_MEMORY, READY, REPLY, RunRequest, put_reply,
};
use super::sandbox;
use super::state::ScriptState;

/// The process name that `ps` shows.
pub(super) const PROCESS_NAME: &str = "raft-lua";

/// The child's only command-line argument.
pub(super) const CHILD_ARG: &str = "--run-scripts-of-parent";

/// Whether this program calls [`serve_if_child`], and so understands [`CHILD_ARG`]. If it doesn't, starting it
/// again as a child would run its ordinary `main`.
pub(super) static SUPPORTS_CHILD_MODE: AtomicBool = AtomicBool::new(false);

/// Must be called first in `main`. If this process was started as a node's interpreter, serves the
/// node and returns the exit code.
pub fn serve_if_child() -> Option<ExitCode> {
    SUPPORTS_CHILD_MODE.store(true, Ordering::Relaxed);
    if std::env::args_os().nth(1)? != CHILD_ARG {
        return None;
    }
    // Serving always ends with an error. EOF is the normal case: the node has closed the pipe.
    let is_pipe_closed =
        serve_parent().is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof);
    Some(if is_pipe_closed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn serve_parent() -> io::Result<()> {
    // The *mailbox* is the channel to the node: two pipes, and shared memory that is passed as
    // stderr. Duplicate the descriptors, to bypass the buffering of Rust's standard streams. This
    // must come first, because a confined process can't create descriptors.
    let mailbox = Mailbox::open(MailboxFds {
        input: io::stdin().as_fd().try_clone_to_owned()?.into(),
        output: io::stdout().as_fd().try_clone_to_owned()?.into(),
        memory: io::stderr().as_fd().try_clone_to_owned()?.into(),
    })?;
    confine_process()?;
    serve(mailbox)
}

/// Ties the lifetime of this process to the node, and limits its resources and system calls.
fn confine_process() -> io::Result<()> {
    // Die with the node. A script that is stuck in a C function wouldn't notice that the pipes have closed.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // Ignore these signals. systemd and `pkill` send them to all processes of a service, and a node that is
    // shutting down still runs scripts.
    for signal in [SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2] {
        signal_hook::flag::register(signal, Arc::default())?;
    }
    // The next two settings are optional, so their errors are ignored.
    let _ = std::fs::write("/proc/self/comm", PROCESS_NAME);
    // This is the highest score: if the host runs out of memory, Linux kills this process before the node.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let limits = [
        (Resource::Data, MAX_PROCESS_BYTES),
        (Resource::Stack, STACK_BYTES as u64),
        (Resource::Core, 0),
        (Resource::Nofile, 0),
        (Resource::Nproc, 0),
    ];
    for (resource, limit) in limits {
        // No process may raise its hard limit.
        let limit = Some(getrlimit(resource).maximum.map_or(limit, |hard| hard.min(limit)));
        setrlimit(resource, Rlimit { current: limit, maximum: limit })?;
    }
    sandbox::enter()
}

/// Runs scripts until the node disconnects.
pub(super) fn serve(mailbox: Mailbox) -> io::Result<()> {
    let state = Rc::new(ScriptState::new(mailbox));
    let mut instance = LuaInstance::new(&state).map_err(to_io_error)?;
    state.channel.borrow_mut().send(READY, |_| {})?;
    loop {
        // Between two scripts, the node sends only `RUN`.
        let (_, message) = state.channel.borrow_mut().mailbox.receive(usize::MAX)?;
        let request = RunRequest::decode(&message).map_err(io::Error::other)?;
        // The node may have less memory available than it had for the previous script.
        if instance.retains_too_much_memory(request.lua_memory_limit()) {
            instance = LuaInstance::new(&state).map_err(to_io_error)?;
        }
        let outcome = instance.run(&request);
        if instance.retains_too_much_memory(MAX_LUA_BYTES) {
            instance = LuaInstance::new(&state).map_err(to_io_error)?;
        }
        send_outcome(outcome, &mut state.channel.borrow_mut())?;
    }
}

fn send_outcome(outcome: ScriptOutcome, channel: &mut MessageChannel) -> io::Result<()> {
    match outcome {
        ScriptOutcome::OutOfMemory => channel.send(NO_MEMORY, |_| {}),
        ScriptOutcome::NeedsSource => channel.send(NEEDS_SOURCE, |_| {}),
        // `move` frees the reply before the node allocates its copy.
        ScriptOutcome::Finished(reply) => channel.send(REPLY, move |out| put_reply(&reply, out)),
        ScriptOutcome::Aborted(error) => channel.send(ABORT, |out| put_reply(&error, out)),
    }
}

fn to_io_error(error: mlua::Error) -> io::Error {
    io::Error::other(error.to_string())
}
