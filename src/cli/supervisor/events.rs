//! What the supervisor waits for.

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
    /// The search for the nodes of this host is finished.
    NodesResolved(LocalNodes),
    /// The node's data directory was read, so its gate can start.
    ClusterIdentified(Option<ClusterIdentity>),
    /// A child has sent these lines of sd_notify(3).
    Notification(Pid, String),
    /// All output of a child is written to the log.
    OutputClosed(Pid),
    /// The watch with this number has found out whether the cluster serves.
    ProbeResult(u64, Readiness),
}

/// The supervisor's events. Signals are kept from the moment when this is created.
pub(crate) struct EventChannel {
    pub(super) sender: Sender<SupervisorEvent>,
    pub(super) receiver: Receiver<SupervisorEvent>,
}

impl EventChannel {
    /// Starts to keep signals, which would otherwise end the process.
    pub(crate) fn new() -> io::Result<EventChannel> {
        let (sender, receiver) = channel();
        forward_signals(sender.clone())?;
        Ok(EventChannel { sender, receiver })
    }
}

fn forward_signals(sender: Sender<SupervisorEvent>) -> io::Result<()> {
    // If the parent process ignores SIGCHLD, this one inherits that, and the kernel keeps no exit
    // codes of the nodes. Any handler undoes it.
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
