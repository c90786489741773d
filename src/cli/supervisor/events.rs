//! The events that drive the supervisor's event loop.

use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use rustix::process::Pid;
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM, SIGUSR2};
use signal_hook::iterator::Signals;

use super::cluster_identity::ClusterIdentity;
use super::discovery::LocalNodes;
use super::readiness::Readiness;

pub(super) enum SupervisorEvent {
    /// A signal arrived.
    Signal(i32),
    /// The nodes on this host have been determined.
    NodesResolved(LocalNodes),
    /// The cluster identity was read from the node's data directory, so the gate can start.
    ClusterIdentified(Option<ClusterIdentity>),
    /// A child sent an sd_notify(3) notification.
    Notification(Pid, String),
    /// All output of a child is written to the log.
    OutputClosed(Pid),
    /// The result of a readiness probe. The number is the probe's generation, which identifies
    /// stale results.
    ProbeResult(u64, Readiness),
}

/// The supervisor's event channel. Signals are queued from the moment it is created.
pub(crate) struct EventChannel {
    pub(super) sender: Sender<SupervisorEvent>,
    pub(super) receiver: Receiver<SupervisorEvent>,
}

impl EventChannel {
    /// Creates the channel and installs handlers for signals that would otherwise terminate the
    /// process.
    pub(crate) fn new() -> io::Result<EventChannel> {
        let (sender, receiver) = channel();
        forward_signals(sender.clone())?;
        Ok(EventChannel { sender, receiver })
    }
}

fn forward_signals(sender: Sender<SupervisorEvent>) -> io::Result<()> {
    // If the parent process ignores SIGCHLD, this process inherits that, and the kernel discards
    // the children's exit codes. Installing any handler undoes this.
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP, SIGUSR2, SIGCHLD])?;
    thread::Builder::new().name("signals".to_owned()).spawn(move || {
        for signal in signals.forever() {
            if sender.send(SupervisorEvent::Signal(signal)).is_err() {
                return;
            }
        }
    })?;
    Ok(())
}
