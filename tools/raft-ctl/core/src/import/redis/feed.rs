//! Receives the replication stream of Redis, and buffers it on the disk.
//!
//! Redis drops a replica that reads too slowly. So a thread reads the stream as it arrives, and appends
//! it to temporary files, however far the cluster lags. If the link breaks, the thread reconnects.
//!
//! All offsets count bytes of the stream, as Redis does. Three of them follow each other:
//!
//! ```text
//! ---- applied_offset ---------- Feed::offset ---------- received.offset ---->
//!      the cluster has these     the reader has          the thread has written
//!      changes; Redis is told    taken these bytes       these to the files
//! ```

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use super::link::{Link, Server};
use super::replication::{self, Position};
use super::resp::closed;
use super::spool::{UNWRITABLE, unwritable};

/// A segment takes no more bytes once it has this size. It is deleted when all of it was read.
const SEGMENT_BYTES: u64 = 256 << 20;

/// How often Redis is told how far the cluster is.
const ACK_INTERVAL: Duration = Duration::from_millis(250);

/// A link that is silent for this long counts as lost. It is Redis' default for `repl-timeout`; Redis
/// sends a ping every 10 s.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long, and how often, the thread tries to reconnect.
const RECONNECT_TIMEOUT: Duration = SILENCE_TIMEOUT;
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);

const GAP: &str = "the link was lost, and Redis no longer has the changes since: it was restarted, \
    or its repl-backlog-size is too small";

/// The reading end of the stream, from the snapshot on. A read blocks until there are bytes. If the
/// thread has given up, it fails after the last byte that was received.
pub(super) struct Feed {
    shared: Arc<Shared>,
    /// The offset of the next byte to read.
    pub(super) offset: u64,
}

/// What the reader and the receiving thread share.
struct Shared {
    buffered: Mutex<StreamBuffer>,
    /// Notified when bytes arrive, and when the thread ends.
    changed: Condvar,
}

/// The part of the stream that has arrived, and the state of the thread.
struct StreamBuffer {
    /// The end of what has arrived.
    received: Position,
    /// The offset up to which the cluster has the changes.
    applied_offset: u64,
    /// The files with the bytes that weren't read yet, oldest first. The thread appends to the last
    /// one, and the reader removes the first one when it reaches the second.
    segments: VecDeque<Segment>,
    /// Why the thread has given up. Once it is set, it stays set, and no more bytes arrive.
    failure: Option<io::Error>,
    /// Whether the [`Feed`] was dropped. The thread then exits.
    is_abandoned: bool,
}

/// A temporary file with a part of the stream.
struct Segment {
    /// The offset of its first byte in the stream.
    start: u64,
    file: File,
}

impl Feed {
    /// Starts the thread. `link` has just delivered a snapshot that was taken at `start`.
    pub(super) fn start(server: Server, link: Link, start: Position) -> Feed {
        let offset = start.offset;
        let buffered = StreamBuffer {
            received: start,
            applied_offset: offset,
            segments: VecDeque::new(),
            failure: None,
            is_abandoned: false,
        };
        let shared = Arc::new(Shared { buffered: Mutex::new(buffered), changed: Condvar::new() });
        let receiver = Arc::clone(&shared);
        thread::spawn(move || {
            let result = receiver.receive(&server, link);
            receiver.lock().failure = result.err();
            receiver.changed.notify_all();
        });
        Feed { shared, offset }
    }

    /// The end of what has arrived.
    pub(super) fn received(&self) -> Position {
        self.shared.lock().received.clone()
    }

    /// Sets the offset that is acknowledged to Redis.
    pub(super) fn set_applied(&self, offset: u64) {
        self.shared.lock().applied_offset = offset;
    }

    /// Whether a read would return at once, with bytes or with an error.
    pub(super) fn is_readable(&self) -> bool {
        self.shared.lock().has_news_after(self.offset)
    }

    /// Waits until the feed [is readable](Feed::is_readable), at most for `timeout`.
    pub(super) fn wait(&self, timeout: Duration) {
        let buffered = self.shared.lock();
        let is_idle = |buffered: &mut StreamBuffer| !buffered.has_news_after(self.offset);
        let _unlocked_on_return =
            self.shared.changed.wait_timeout_while(buffered, timeout, is_idle);
    }
}

impl Read for Feed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.is_readable() {
            self.wait(SILENCE_TIMEOUT);
        }
        let mut buffered = self.shared.lock();
        let unread_bytes = buffered.received.offset - self.offset;
        if unread_bytes == 0 {
            // The feed is readable without bytes, so the thread has failed. An error can't be
            // cloned, so later reads get a general one.
            let failure = buffered.failure.replace(closed());
            return Err(failure.unwrap_or_else(closed));
        }
        let has_reached_next_segment =
            buffered.segments.get(1).is_some_and(|next| next.start == self.offset);
        if has_reached_next_segment {
            buffered.segments.pop_front();
        }
        // The file's length is no limit: a write that failed may have left more bytes in it.
        let wanted_bytes = unread_bytes.min(buffer.len() as u64) as usize;
        let Segment { start, file } = &buffered.segments[0];
        let read_bytes = file.read_at(&mut buffer[..wanted_bytes], self.offset - start)?;
        self.offset += read_bytes as u64;
        Ok(read_bytes)
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.shared.lock().is_abandoned = true;
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, StreamBuffer> {
        self.buffered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The body of the thread. It succeeds when the [`Feed`] is dropped.
    fn receive(&self, server: &Server, mut link: Link) -> io::Result<()> {
        loop {
            let error = match self.receive_from(&mut link) {
                Ok(()) => return Ok(()),
                // A new link doesn't help against a full disk.
                Err(error) if error.kind() == UNWRITABLE => return Err(error),
                Err(error) => error,
            };
            log::warn!("the link to {} is lost ({error}); trying again", server.remote);
            drop(link);
            link = self.reconnect(server)?;
            log::info!("the link to {} goes on without a gap", server.remote);
        }
    }

    /// Buffers what arrives on one link, and sends acknowledgements, until the link or the disk
    /// fails. It succeeds when the [`Feed`] is dropped.
    fn receive_from(&self, link: &mut Link) -> io::Result<()> {
        // A read must time out when the next acknowledgement is due.
        link.socket.set_read_timeout(Some(ACK_INTERVAL))?;
        let mut last_arrival = Instant::now();
        let mut next_ack = Instant::now();
        while !self.lock().is_abandoned {
            if next_ack <= Instant::now() {
                let applied_offset = self.lock().applied_offset.to_string();
                link.send(&["REPLCONF", "ACK", &applied_offset])?;
                next_ack = Instant::now() + ACK_INTERVAL;
            }
            match link.replies.fill_buf() {
                Ok([]) => return Err(closed()),
                Ok(bytes) => {
                    self.lock().append(bytes).map_err(unwritable)?;
                    self.changed.notify_all();
                    let count = bytes.len();
                    link.replies.consume(count);
                    last_arrival = Instant::now();
                }
                Err(error) if is_only_silence(&error) => {
                    if last_arrival.elapsed() > SILENCE_TIMEOUT {
                        return Err(ErrorKind::TimedOut.into());
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Opens a new link that continues after the last byte that has arrived.
    fn reconnect(&self, server: &Server) -> io::Result<Link> {
        let lost_at = Instant::now();
        let position = self.lock().received.clone();
        loop {
            let attempt = server.connect().and_then(|mut link| {
                let stream_id = replication::continue_at(&mut link, &position)?;
                Ok((link, stream_id))
            });
            match attempt {
                Ok((link, Some(stream_id))) => {
                    self.lock().received.id = stream_id;
                    return Ok(link);
                }
                // Redis answers, but can't continue at that position.
                Ok((_, None)) => return Err(io::Error::other(GAP)),
                Err(error) if lost_at.elapsed() > RECONNECT_TIMEOUT || self.lock().is_abandoned => {
                    return Err(error);
                }
                Err(_) => thread::sleep(RECONNECT_PAUSE),
            }
        }
    }
}

/// Whether a read has merely timed out, or was interrupted by a signal.
fn is_only_silence(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

impl StreamBuffer {
    /// Whether there are bytes or a failure for a reader at `offset`.
    fn has_news_after(&self, offset: u64) -> bool {
        self.received.offset != offset || self.failure.is_some()
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let end = self.received.offset;
        let has_room = self.segments.back().is_some_and(|last| end - last.start < SEGMENT_BYTES);
        if !has_room {
            self.segments.push_back(Segment { start: end, file: tempfile::tempfile()? });
        }
        let Segment { start, file } = self.segments.back().expect("one has room, or was added");
        file.write_all_at(bytes, end - start)?;
        self.received.offset += bytes.len() as u64;
        Ok(())
    }
}
