//! Signals, which are kept from the beginning of the process until the event loop handles them.

use std::io;
use std::mem;

use mio::{Interest, Registry, Token};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::node::exit::Exit;

/// Keeps SIGTERM, SIGINT and SIGHUP for the node. Without it, they would end the process.
pub struct Signals {
    kept: signal_hook_mio::v1_0::Signals,
    /// Signals that were read before the event loop ran.
    seen: Vec<i32>,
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
        Ok(Signals { kept, seen: Vec::new() })
    }

    /// Wakes the event loop when a signal arrives.
    pub(super) fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.register(&mut self.kept, token, Interest::READABLE)
    }

    /// Whether a signal has told the process to stop. The event loop still gets that signal.
    pub(super) fn tell_to_stop(&mut self) -> bool {
        self.seen.extend(self.kept.pending());
        self.seen.iter().any(|signal| matches!(*signal, SIGTERM | SIGINT))
    }

    /// Takes all signals that have arrived.
    pub(super) fn take(&mut self) -> Vec<i32> {
        let mut taken = mem::take(&mut self.seen);
        taken.extend(self.kept.pending());
        taken
    }
}
