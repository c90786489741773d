//! Opens connections on threads of their own, since looking up a name can block.

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use mio::Waker;
use raft_node::client::rules;
use raft_node::config::Address;

/// Opens connections, and wakes the event loop when one is open.
#[derive(Debug)]
pub(crate) struct Dialer {
    waker: Arc<Waker>,
    sender: Sender<Dialed>,
    receiver: Receiver<Dialed>,
}

/// A connection that was asked for.
#[derive(Debug)]
pub(crate) struct Dialed {
    pub(crate) upstream: usize,
    pub(crate) attempt: u64,
    pub(crate) result: io::Result<TcpStream>,
}

impl Dialer {
    pub(crate) fn new(waker: Waker) -> Dialer {
        let (sender, receiver) = mpsc::channel();
        Dialer { waker: Arc::new(waker), sender, receiver }
    }

    /// Begins to open a socket for the upstream connection of this number.
    pub(super) fn dial(&self, upstream: usize, attempt: u64, address: Address, within: Duration) {
        let (sender, waker) = (self.sender.clone(), Arc::clone(&self.waker));
        let deadline = Instant::now() + within;
        let begun = thread::Builder::new().name("connect".to_owned()).spawn(move || {
            let result = rules::dial(&address, deadline);
            // At the end of the process, nobody takes it any more.
            let _ = sender.send(Dialed { upstream, attempt, result });
            let _ = waker.wake();
        });
        if let Err(error) = begun {
            let _ = self.sender.send(Dialed { upstream, attempt, result: Err(error) });
            let _ = self.waker.wake();
        }
    }

    /// Takes a connection that is open, or that couldn't be opened.
    pub(crate) fn take(&self) -> Option<Dialed> {
        self.receiver.try_recv().ok()
    }
}
