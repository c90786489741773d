//! Signals, which are kept from the beginning of the process until the event loop handles them.

use std::io;
use std::mem;
use std::sync::mpsc::{Receiver, Sender};

use mio::net::UnixStream;
use mio::{Interest, Registry, Token};
use raft_model::{Index, Term};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::exit::Exit;

/// Keeps SIGTERM, SIGINT and SIGHUP for the node. Without it, they would end the process.
pub struct Signals {
    source: Source,
    /// Signals that were read before the event loop ran.
    seen: Vec<i32>,
}

/// What the event loop calls in the program around an embedded node. `embedded::Options` describes them.
pub struct Hooks {
    pub on_leadership: Box<dyn FnMut(bool, Term) + Send>,
    pub on_applied: Box<dyn FnMut(Index) + Send>,
    pub own_metrics: Box<dyn Fn() -> String + Send>,
}

enum Source {
    /// The node has the process to itself.
    Process(signal_hook_mio::v1_0::Signals),
    /// The process belongs to another program, which keeps its signals.
    Embedded {
        /// The program closes the other end to stop the node. That counts as one SIGTERM, and
        /// leaves `None` here.
        stop: Option<UnixStream>,
        hooks: Hooks,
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
    pub fn keep() -> Result<Signals, Exit> {
        let kept = signal_hook_mio::v1_0::Signals::new([SIGTERM, SIGINT, SIGHUP]);
        let kept = kept.map_err(|error| Exit::System { what: "signals", error })?;
        Ok(Signals { source: Source::Process(kept), seen: Vec::new() })
    }

    /// For a node in another program's process, which stops when the other end of `stop` closes.
    pub fn embedded(
        stop: UnixStream,
        hooks: Hooks,
        metrics_requests: Receiver<Sender<String>>,
    ) -> Signals {
        let source = Source::Embedded { stop: Some(stop), hooks, metrics_requests };
        Signals { source, seen: Vec::new() }
    }

    /// Whether the node may change what the whole process shares.
    pub(super) const fn owns_process(&self) -> bool {
        matches!(self.source, Source::Process(_))
    }

    /// Tells the program around an embedded node whether it leads.
    pub(super) fn notify_role(&mut self, leads: bool, term: Term) {
        if let Source::Embedded { hooks, .. } = &mut self.source {
            (hooks.on_leadership)(leads, term);
        }
    }

    pub(super) fn notify_not_leading(&mut self, term: Term) {
        self.notify_role(false, term);
    }

    /// Tells that program that further entries are applied.
    pub(super) fn notify_applied(&mut self, index: Index) {
        if let Source::Embedded { hooks, .. } = &mut self.source {
            (hooks.on_applied)(index);
        }
    }

    /// The lines that the program adds to the node's metrics.
    pub(super) fn own_metrics(&self) -> String {
        match &self.source {
            Source::Embedded { hooks, .. } => (hooks.own_metrics)(),
            Source::Process(_) => String::new(),
        }
    }

    /// Gives the program around an embedded node the metrics, if it has asked for them.
    pub(super) fn provide_metrics(&self, make_page: impl FnOnce() -> String) {
        let Source::Embedded { metrics_requests, .. } = &self.source else { return };
        // Collected first, so that a caller who asks again at once can't hold up the turn.
        let requests: Vec<Sender<String>> = metrics_requests.try_iter().collect();
        if requests.is_empty() {
            return;
        }
        let page = make_page();
        for request in requests {
            // The caller waits for it, so this doesn't fail.
            let _ = request.send(page.clone());
        }
    }

    /// Wakes the event loop when a signal arrives.
    pub(super) fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        match &mut self.source {
            Source::Process(kept) => registry.register(kept, token, Interest::READABLE),
            Source::Embedded { stop: Some(stop), .. } => {
                registry.register(stop, token, Interest::READABLE)
            }
            Source::Embedded { stop: None, .. } => Ok(()),
        }
    }

    /// Whether a signal has told the process to stop. The event loop still gets that signal.
    pub(super) fn has_stop_signal(&mut self) -> bool {
        self.read();
        self.seen.iter().any(|signal| matches!(*signal, SIGTERM | SIGINT))
    }

    /// Takes all signals that have arrived.
    pub(super) fn take(&mut self) -> Vec<i32> {
        self.read();
        mem::take(&mut self.seen)
    }

    fn read(&mut self) {
        match &mut self.source {
            Source::Process(kept) => self.seen.extend(kept.pending()),
            Source::Embedded { stop, .. } => {
                let Some(stream) = stop else { return };
                // The bytes mean nothing. The socket doesn't block, so this succeeds only at the end of the stream.
                let is_closed = io::copy(stream, &mut io::sink()).is_ok();
                if is_closed {
                    *stop = None;
                    self.seen.push(SIGTERM);
                }
            }
        }
    }
}
