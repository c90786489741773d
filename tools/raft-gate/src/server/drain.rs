//! Drains client connections when the gate shuts down.
//!
//! If a socket is closed with unread input, the kernel resets the connection. The client then loses
//! the replies that it hasn't read yet, and resends commands that were already executed.

use std::io::Read;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// A client that has sent nothing for this long is assumed to have seen the end of the gate's
/// output.
const QUIET_PERIOD: Duration = Duration::from_millis(200);

/// How long to wait for clients that keep sending.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Drops what clients still send after their last reply, until they have closed their connections or are
/// silent.
pub(crate) fn discard_input(mut streams: Vec<socket2::Socket>) {
    let started_at = Instant::now();
    let mut scratch = vec![0; 64 << 10];
    while !streams.is_empty() && started_at.elapsed() < DRAIN_TIMEOUT {
        let mut fds: Vec<_> =
            streams.iter().map(|stream| PollFd::new(stream, PollFlags::IN)).collect();
        let timeout = Timespec::try_from(QUIET_PERIOD).expect("the duration fits into a timespec");
        if poll(&mut fds, Some(&timeout)) == Ok(0) {
            return;
        }
        // A socket that would block is still open.
        streams.retain_mut(|stream| match stream.read(&mut scratch) {
            Ok(count) => count > 0,
            Err(error) => error.kind() == std::io::ErrorKind::WouldBlock,
        });
    }
}
