//! The end of the connections when the gate stops.
//!
//! If a socket is closed before everything is read from it, the system resets the connection. The client then
//! loses the replies that it hasn't read yet, and sends commands again that were carried out.

use std::io::Read;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// Who has sent nothing for so long has seen that the gate has said its last.
const QUIET_PERIOD: Duration = Duration::from_millis(200);

/// How long clients that go on sending are waited for.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Drops what clients still send after their last reply, until they have closed their connections or are
/// silent.
pub(crate) fn discard_input(mut streams: Vec<socket2::Socket>) {
    let started_at = Instant::now();
    let mut scratch = vec![0; 64 << 10];
    while !streams.is_empty() && started_at.elapsed() < DRAIN_TIMEOUT {
        let mut fds: Vec<_> =
            streams.iter().map(|stream| PollFd::new(stream, PollFlags::IN)).collect();
        let timeout = Timespec::try_from(QUIET_PERIOD).expect("it is short");
        if poll(&mut fds, Some(&timeout)) == Ok(0) {
            return;
        }
        // One that would block is still there.
        streams.retain_mut(|stream| match stream.read(&mut scratch) {
            Ok(count) => count > 0,
            Err(error) => error.kind() == std::io::ErrorKind::WouldBlock,
        });
    }
}
