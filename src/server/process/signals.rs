//! Buffers signals from process start until the event loop handles them.
//!
//! An *embedded* node runs inside another application and receives no signals. `Signals` is then
//! its whole link to that application: a stop socket, callbacks, local reads and other requests.

use std::io;
use std::mem;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};

use mio::net::UnixStream;
use mio::{Interest, Registry, Token};
use raft_model::{Index, Term};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::driver::LocalReads;
use crate::exit::ExitReason;

/// Catches and buffers SIGTERM, SIGINT and SIGHUP, which would otherwise terminate the process.
pub struct Signals {
    source: SignalSource,
    /// Signals that were read before the event loop ran.
    pending: Vec<i32>,
}

/// Callbacks from the event loop into the embedding application. `embedded::Options` documents
/// the first three.
pub struct EmbeddedHooks {
    pub on_leadership: Box<dyn FnMut(bool, Term) + Send>,
    pub on_applied: Box<dyn FnMut(Index) + Send>,
    pub custom_metrics: Box<dyn Fn() -> String + Send>,
    /// Called when the term changes that the node leads with a current state.
    pub on_ready_term: Box<dyn FnMut(Option<Term>) + Send>,
    /// The application wakes the event loop after it has queued a read.
    pub local_reads: Arc<dyn LocalReads>,
    /// Called when a shutdown begins, and when the node exits for any reason, before it waits for
    /// its threads or drops the state machine. It serves no local read from the first call on.
    pub on_stopping: StoppingHook,
}

/// A request of the embedding application. It wakes the event loop after sending one.
#[derive(Debug)]
pub enum EmbeddedRequest {
    /// Send the metrics page to this channel.
    Metrics(Sender<String>),
    /// The application waits for this entry to be applied.
    Awaits(Index),
    /// Cut the node off from the network, or end that. The sender is dropped once that is done.
    SetCutOff(bool, Sender<()>),
    /// Exit without a shutdown, and without telling anybody.
    Crash,
}

type StoppingHook = Arc<dyn Fn(&ExitReason) + Send + Sync>;

enum SignalSource {
    /// The node owns the process.
    Process(signal_hook_mio::v1_0::Signals),
    /// The process belongs to an embedding application, which handles signals itself.
    Embedded {
        /// The application closes the other end to stop the node. That counts as one SIGTERM, and
        /// sets this field to `None`.
        stop_socket: Option<UnixStream>,
        hooks: EmbeddedHooks,
        requests: Receiver<EmbeddedRequest>,
        /// The last argument of `on_ready_term`.
        ready_term: Option<Term>,
    },
}

impl Signals {
    /// Installs the signal handlers. Call this before any slow work, such as loading a
    /// configuration whose host names must be resolved.
    ///
    /// # Errors
    ///
    /// Fails if the OS can't install the handlers.
    pub fn install() -> Result<Signals, ExitReason> {
        let signals = signal_hook_mio::v1_0::Signals::new([SIGTERM, SIGINT, SIGHUP]);
        let signals = signals.map_err(|error| ExitReason::System { resource: "signals", error })?;
        Ok(Signals { source: SignalSource::Process(signals), pending: Vec::new() })
    }

    /// Creates the signal source of an embedded node, which stops when the other end of
    /// `stop_socket` is closed.
    pub fn embedded(
        stop_socket: UnixStream,
        hooks: EmbeddedHooks,
        requests: Receiver<EmbeddedRequest>,
    ) -> Signals {
        let source = SignalSource::Embedded {
            stop_socket: Some(stop_socket),
            hooks,
            requests,
            ready_term: None,
        };
        Signals { source, pending: Vec::new() }
    }

    /// Returns whether the node may change process-wide state.
    pub(super) const fn owns_process(&self) -> bool {
        matches!(self.source, SignalSource::Process(_))
    }

    /// Notifies the embedding application whether the node is the leader.
    pub(super) fn notify_role(&mut self, is_leader: bool, term: Term) {
        if let SignalSource::Embedded { hooks, .. } = &mut self.source {
            (hooks.on_leadership)(is_leader, term);
        }
    }

    /// Notifies the embedding application if the result of `get_term` has changed.
    pub(super) fn notify_ready_term(&mut self, get_term: impl FnOnce() -> Option<Term>) {
        if let SignalSource::Embedded { hooks, ready_term, .. } = &mut self.source {
            let term = get_term();
            if mem::replace(ready_term, term) != term {
                (hooks.on_ready_term)(term);
            }
        }
    }

    /// Returns a function that notifies the embedding application that the node is stopping. It
    /// outlives `self`, which a failed start consumes.
    pub(super) fn stopping_notifier(&self) -> StoppingHook {
        match &self.source {
            SignalSource::Embedded { hooks, .. } => Arc::clone(&hooks.on_stopping),
            SignalSource::Process(_) => Arc::new(|_| {}),
        }
    }

    pub(super) fn notify_not_leader(&mut self, term: Term) {
        self.notify_role(false, term);
    }

    /// Notifies the embedding application that the applied index has advanced.
    pub(super) fn notify_applied(&mut self, index: Index) {
        if let SignalSource::Embedded { hooks, .. } = &mut self.source {
            (hooks.on_applied)(index);
        }
    }

    /// Returns the embedding application's reads, if any are waiting.
    pub(super) fn waiting_local_reads(&self) -> Option<Arc<dyn LocalReads>> {
        let SignalSource::Embedded { hooks, .. } = &self.source else { return None };
        (!hooks.local_reads.is_empty()).then(|| Arc::clone(&hooks.local_reads))
    }

    /// Returns the metric lines added by the embedding application.
    pub(super) fn custom_metrics(&self) -> String {
        match &self.source {
            SignalSource::Embedded { hooks, .. } => (hooks.custom_metrics)(),
            SignalSource::Process(_) => String::new(),
        }
    }

    /// Takes the embedding application's pending requests.
    pub(super) fn take_requests(&self) -> Vec<EmbeddedRequest> {
        let SignalSource::Embedded { requests, .. } = &self.source else { return Vec::new() };
        requests.try_iter().collect()
    }

    /// Registers the source, so that a signal wakes the event loop.
    pub(super) fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        match &mut self.source {
            SignalSource::Process(signals) => registry.register(signals, token, Interest::READABLE),
            SignalSource::Embedded { stop_socket: Some(socket), .. } => {
                registry.register(socket, token, Interest::READABLE)
            }
            SignalSource::Embedded { stop_socket: None, .. } => Ok(()),
        }
    }

    /// Returns whether a stop signal has arrived, without consuming it.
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
                // The bytes only serve as wakeups. The socket is non-blocking, so the copy succeeds
                // only at EOF.
                let is_closed = io::copy(stream, &mut io::sink()).is_ok();
                if is_closed {
                    *stop_socket = None;
                    self.pending.push(SIGTERM);
                }
            }
        }
    }
}
