//! Waits for socket readiness events.
//!
//! Client sockets are registered with a separate poll instance, so that the gate can wait for the
//! cluster alone.

use std::io;
use std::time::Duration;

use mio::{Events, Poll};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

/// How often the gate polls its clients while the cluster is busy with many commands. Otherwise
/// each further command would wake the gate, although the command has to wait for the next batch
/// anyway.
const CLIENT_POLL_INTERVAL: Duration = Duration::from_micros(250);

pub(crate) struct Poller {
    /// For cluster connections, signals and listeners.
    pub(crate) main: Poll,
    pub(crate) clients: Poll,
}

impl Poller {
    pub(crate) fn new() -> io::Result<Poller> {
        Ok(Poller { main: Poll::new()?, clients: Poll::new()? })
    }

    /// Waits up to `timeout` for events, and stores them in `events`. If `is_cluster_busy`, client
    /// input may be noticed slightly later.
    pub(crate) fn wait(
        &mut self,
        events: &mut [Events; 2],
        timeout: Duration,
        is_cluster_busy: bool,
    ) -> io::Result<()> {
        let fds = [&self.main, &self.clients];
        let mut fds = fds.map(|poll| PollFd::new(poll.registry(), PollFlags::IN));
        // While the cluster is busy, only the first poll, `main`, may end the wait.
        let fd_count = if is_cluster_busy { 1 } else { fds.len() };
        let timeout = if is_cluster_busy { timeout.min(CLIENT_POLL_INTERVAL) } else { timeout };
        match poll(&mut fds[..fd_count], Timespec::try_from(timeout).ok().as_ref()) {
            // A signal is an event, too.
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        for (poll, events) in [&mut self.main, &mut self.clients].into_iter().zip(events) {
            poll.poll(events, Some(Duration::ZERO))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix;

    use mio::net::UnixStream;
    use mio::{Interest, Token};

    use super::*;

    #[test]
    fn client_events_are_reported_while_cluster_is_busy() {
        let mut poller = Poller::new().unwrap();
        let mut events = [(); 2].map(|()| Events::with_capacity(8));
        for (index, is_cluster_busy) in [false, true].into_iter().enumerate() {
            let (mut client, gate_socket) = unix::net::UnixStream::pair().unwrap();
            let mut gate_socket = UnixStream::from_std(gate_socket);
            let registry = poller.clients.registry();
            registry.register(&mut gate_socket, Token(index), Interest::READABLE).unwrap();
            client.write_all(b"PING\r\n").unwrap();
            poller.wait(&mut events, Duration::from_secs(60), is_cluster_busy).unwrap();
            let tokens: Vec<Token> = events.iter().flatten().map(|event| event.token()).collect();
            assert_eq!(tokens, [Token(index)]);
        }
    }
}
