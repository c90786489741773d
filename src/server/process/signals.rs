//! Signals, which are kept from the beginning of the process until the event loop handles them.

use std::io;
use std::mem;
use std::sync::mpsc::{Receiver, Sender};

use mio::net::UnixStream;
use mio::{Interest, Registry, Token};
use raft_model::{Index, Term};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::exit::ExitReason;

/// Keeps SIGTERM, SIGINT and SIGHUP for the node. Without it, they would end the process.
pub struct Signals {
    source: SignalSource,
    /// Signals that were read before the event loop ran.
    pending: Vec<i32>,
}

/// What the event loop calls in the program around an embedded node. `embedded::Options` describes them.
pub struct EmbeddedHooks {
    pub on_leadership: Box<dyn FnMut(bool, Term) + Send>,
    pub on_applied: Box<dyn FnMut(Index) + Send>,
    pub custom_metrics: Box<dyn Fn() -> String + Send>,
}

enum SignalSource {
    /// The node has the process to itself.
    Process(signal_hook_mio::v1_0::Signals),
    /// The process belongs to another program, which keeps its signals.
    Embedded {
        /// The program closes the other end to stop the node. That counts as one SIGTERM, and
        /// leaves `None` here.
        stop_socket: Option<UnixStream>,
        hooks: EmbeddedHooks,
        /// Where the program wants the node's metrics. It writes a byte to `stop` after each.
        metrics_requests: Receiver<Sender<String>>,
    },
}

impl Signals {
    /// Begins to keep signals. A program should do this before anything that takes time, such as
    /// reading a configuration with host names that must be looked up.
    ///
    /// # Errors
    ///
    /// The system refuses it.
    pub fn install() -> Result<Signals, ExitReason> {
        let signals = signal_hook_mio::v1_0::Signals::new([SIGTERM, SIGINT, SIGHUP]);
        let signals = signals.map_err(|error| ExitReason::System { resource: "signals", error })?;
        Ok(Signals { source: SignalSource::Process(signals), pending: Vec::new() })
    }

    /// For a node in another program's process, which stops when the other end of `stop` closes.
    pub fn embedded(
        stop: UnixStream,
        hooks: EmbeddedHooks,
        metrics_requests: Receiver<Sender<String>>,
    ) -> Signals {
        let source = SignalSource::Embedded { stop_socket: Some(stop), hooks, metrics_requests };
        Signals { source, pending: Vec::new() }
    }

    /// Whether the node may change what the whole process shares.
    pub(super) const fn owns_process(&self) -> bool {
        matches!(self.source, SignalSource::Process(_))
    }

    /// Tells the program around an embedded node whether it leads.
    pub(super) fn notify_role(&mut self, is_leader: bool, term: Term) {
        if let SignalSource::Embedded { hooks, .. } = &mut self.source {
            (hooks.on_leadership)(is_leader, term);
        }
    }

    pub(super) fn notify_not_leader(&mut self, term: Term) {
        self.notify_role(false, term);
    }

    /// Tells that program that further entries are applied.
    pub(super) fn notify_applied(&mut self, index: Index) {
        if let SignalSource::Embedded { hooks, .. } = &mut self.source {
            (hooks.on_applied)(index);
        }
    }

    /// The lines that the program adds to the node's metrics.
    pub(super) fn custom_metrics(&self) -> String {
        match &self.source {
            SignalSource::Embedded { hooks, .. } => (hooks.custom_metrics)(),
            SignalSource::Process(_) => String::new(),
        }
    }

    /// Gives the program around an embedded node the metrics, if it has asked for them.
    pub(super) fn serve_metrics_requests(&self, render_page: impl FnOnce() -> String) {
        let SignalSource::Embedded { metrics_requests, .. } = &self.source else { return };
        // Collected first, so that a caller who asks again at once can't hold up the turn.
        let requests: Vec<Sender<String>> = metrics_requests.try_iter().collect();
        if requests.is_empty() {
            return;
        }
        let page = render_page();
        for request in requests {
            // The caller waits for it, so this doesn't fail.
            let _ = request.send(page.clone());
        }
    }

    /// Wakes the event loop when a signal arrives.
    pub(super) fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        match &mut self.source {
            SignalSource::Process(signals) => registry.register(signals, token, Interest::READABLE),
            SignalSource::Embedded { stop_socket: Some(stop), .. } => {
                registry.register(stop, token, Interest::READABLE)
            }
            SignalSource::Embedded { stop_socket: None, .. } => Ok(()),
        }
    }

    /// Whether a signal has told the process to stop. The event loop still gets that signal.
    pub(super) fn has_stop_signal(&mut self) -> bool {
        self.read_pending();
        self.pending.iter().any(|signal| matches!(*signal, SIGTERM | SIGINT))
    }

    /// Takes all signals that have arrived.
    pub(super) fn take_pending(&mut self) -> Vec<i32> {
        self.read_pending();
        mem::take(&mut self.pending)
    }

    fn read_pending(&mut self) {
        match &mut self.source {
            SignalSource::Process(signals) => self.pending.extend(signals.pending()),
            SignalSource::Embedded { stop_socket, .. } => {
                let Some(stream) = stop_socket else { return };
                // The bytes mean nothing. The socket doesn't block, so this succeeds only at the end of the stream.
                let is_closed = io::copy(stream, &mut io::sink()).is_ok();
                if is_closed {
                    *stop_socket = None;
                    self.pending.push(SIGTERM);
                }
            }
        }
    }
}
