//! Receives the Redis replication stream and buffers it on disk.
//!
//! Redis disconnects a replica that reads too slowly. So a receiver thread appends the stream to
//! temporary files as it arrives, however far the cluster lags. If the connection is lost, the
//! thread reconnects.
//!
//! As in Redis, all offsets are byte offsets into the stream. Three are tracked, in this order:
//!
//! ```text
//! ---- applied_offset ---------- ReplicationFeed::offset ---- received.offset ---->
//!      applied to the cluster,   consumed by the reader       written to the files
//!      acknowledged to Redis                                  by the receiver thread
//! ```

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use super::connection::{RedisConnection, RedisServer};
use super::replication::{self, ReplicationPosition};
use super::resp::connection_closed;
use super::spool::{TEMP_FILE_ERROR_KIND, temp_file_error};

/// A new segment is started once the current one reaches this size. A segment is deleted once it is
/// fully read.
const MAX_SEGMENT_BYTES: u64 = 256 << 20;

/// How often the applied offset is acknowledged to Redis.
const ACK_INTERVAL: Duration = Duration::from_millis(250);

/// A connection that is idle for this long is considered lost. This is Redis' default
/// `repl-timeout`; Redis sends a ping every 10 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long, and how often, the thread tries to reconnect.
const RECONNECT_TIMEOUT: Duration = IDLE_TIMEOUT;
const RECONNECT_DELAY: Duration = Duration::from_millis(250);

const BACKLOG_GAP_MESSAGE: &str = "the connection was lost, and Redis no longer has the changes \
                                   made since: it was restarted, or its repl-backlog-size is too \
                                   small";

/// The read end of the replication stream, starting at the snapshot. Reads block until data is
/// available. If the receiver thread has failed, reads fail once all received data is consumed.
pub(super) struct ReplicationFeed {
    shared: Arc<SharedState>,
    /// The offset of the next byte to read.
    pub(super) offset: u64,
}

/// State shared between the reader and the receiver thread.
struct SharedState {
    state: Mutex<FeedState>,
    /// Notified when data arrives, and when the receiver thread exits.
    changed: Condvar,
}

/// The received part of the stream, and the status of the receiver thread.
struct FeedState {
    /// The end of the received data.
    received: ReplicationPosition,
    /// The offset up to which the cluster has applied the stream.
    applied_offset: u64,
    /// The files that hold unread data, oldest first. The receiver thread appends to the last
    /// segment, and the reader removes the first segment when it reaches the second.
    segments: VecDeque<Segment>,
    /// The error that stopped the receiver thread. Once set, it stays set, and no more data
    /// arrives.
    error: Option<io::Error>,
    /// Whether the [`ReplicationFeed`] was dropped. The thread then exits.
    is_reader_dropped: bool,
}

/// A temporary file with a part of the stream.
struct Segment {
    /// The stream offset of the segment's first byte.
    start: u64,
    file: File,
}

impl ReplicationFeed {
    /// Starts the receiver thread. `connection` has just delivered a snapshot that was taken at
    /// `start`.
    pub(super) fn start(
        server: RedisServer,
        connection: RedisConnection,
        start: ReplicationPosition,
    ) -> ReplicationFeed {
        let offset = start.offset;
        let state = FeedState {
            received: start,
            applied_offset: offset,
            segments: VecDeque::new(),
            error: None,
            is_reader_dropped: false,
        };
        let shared = Arc::new(SharedState { state: Mutex::new(state), changed: Condvar::new() });
        let receiver = Arc::clone(&shared);
        thread::spawn(move || {
            let result = receiver.run_receiver(&server, connection);
            receiver.lock().error = result.err();
            receiver.changed.notify_all();
        });
        ReplicationFeed { shared, offset }
    }

    /// The end of the received data.
    pub(super) fn received_position(&self) -> ReplicationPosition {
        self.shared.lock().received.clone()
    }

    /// Sets the offset that is acknowledged to Redis.
    pub(super) fn set_applied_offset(&self, offset: u64) {
        self.shared.lock().applied_offset = offset;
    }

    /// Whether a read would return immediately, with data or with an error.
    pub(super) fn is_readable(&self) -> bool {
        self.shared.lock().is_readable_at(self.offset)
    }

    /// Waits until the feed [is readable](ReplicationFeed::is_readable), at most for `timeout`.
    pub(super) fn wait_readable(&self, timeout: Duration) {
        let state = self.shared.lock();
        let is_idle = |state: &mut FeedState| !state.is_readable_at(self.offset);
        let _guard = self.shared.changed.wait_timeout_while(state, timeout, is_idle);
    }
}

impl Read for ReplicationFeed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.is_readable() {
            self.wait_readable(IDLE_TIMEOUT);
        }
        let mut state = self.shared.lock();
        let unread_bytes = state.received.offset - self.offset;
        if unread_bytes == 0 {
            // The feed is readable but has no data, so the receiver thread has failed. `io::Error`
            // can't be cloned, so later reads get a generic error.
            let error = state.error.replace(connection_closed());
            return Err(error.unwrap_or_else(connection_closed));
        }
        let has_reached_next_segment =
            state.segments.get(1).is_some_and(|next| next.start == self.offset);
        if has_reached_next_segment {
            state.segments.pop_front();
        }
        // Don't rely on the file's length: a failed write may have left extra bytes in it.
        let read_len = unread_bytes.min(buffer.len() as u64) as usize;
        let Segment { start, file } = &state.segments[0];
        let bytes_read = file.read_at(&mut buffer[..read_len], self.offset - start)?;
        self.offset += bytes_read as u64;
        Ok(bytes_read)
    }
}

impl Drop for ReplicationFeed {
    fn drop(&mut self) {
        self.shared.lock().is_reader_dropped = true;
    }
}

impl SharedState {
    fn lock(&self) -> MutexGuard<'_, FeedState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The main loop of the receiver thread. Returns `Ok` when the [`ReplicationFeed`] is dropped.
    fn run_receiver(
        &self,
        server: &RedisServer,
        mut connection: RedisConnection,
    ) -> io::Result<()> {
        loop {
            let error = match self.receive_from(&mut connection) {
                Ok(()) => return Ok(()),
                // Reconnecting doesn't help if the disk is full.
                Err(error) if error.kind() == TEMP_FILE_ERROR_KIND => return Err(error),
                Err(error) => error,
            };
            log::warn!("lost the connection to {} ({error}); trying again", server.remote);
            drop(connection);
            connection = self.reconnect(server)?;
            log::info!("replication from {} resumed without a gap", server.remote);
        }
    }

    /// Buffers the data from one connection and sends acknowledgements, until the connection or the
    /// disk fails. Returns `Ok` when the [`ReplicationFeed`] is dropped.
    fn receive_from(&self, connection: &mut RedisConnection) -> io::Result<()> {
        // A read must time out when the next acknowledgement is due.
        connection.socket.set_read_timeout(Some(ACK_INTERVAL))?;
        let mut last_received_at = Instant::now();
        let mut next_ack_at = Instant::now();
        while !self.lock().is_reader_dropped {
            if next_ack_at <= Instant::now() {
                let applied_offset = self.lock().applied_offset.to_string();
                connection.send(&["REPLCONF", "ACK", &applied_offset])?;
                next_ack_at = Instant::now() + ACK_INTERVAL;
            }
            match connection.reader.fill_buf() {
                Ok([]) => return Err(connection_closed()),
                Ok(bytes) => {
                    self.lock().append(bytes).map_err(temp_file_error)?;
                    self.changed.notify_all();
                    let len = bytes.len();
                    connection.reader.consume(len);
                    last_received_at = Instant::now();
                }
                Err(error) if is_transient(&error) => {
                    if last_received_at.elapsed() > IDLE_TIMEOUT {
                        return Err(ErrorKind::TimedOut.into());
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Opens a new connection that resumes after the last received byte.
    fn reconnect(&self, server: &RedisServer) -> io::Result<RedisConnection> {
        let lost_at = Instant::now();
        let position = self.lock().received.clone();
        loop {
            let attempt = server.connect().and_then(|mut connection| {
                let replication_id = replication::resume_at(&mut connection, &position)?;
                Ok((connection, replication_id))
            });
            match attempt {
                Ok((connection, Some(replication_id))) => {
                    self.lock().received.id = replication_id;
                    return Ok(connection);
                }
                // Redis is reachable, but can't resume at that position.
                Ok((_, None)) => return Err(io::Error::other(BACKLOG_GAP_MESSAGE)),
                Err(error)
                    if lost_at.elapsed() > RECONNECT_TIMEOUT || self.lock().is_reader_dropped =>
                {
                    return Err(error);
                }
                Err(_) => thread::sleep(RECONNECT_DELAY),
            }
        }
    }
}

/// Whether a read has merely timed out, or was interrupted by a signal.
fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

impl FeedState {
    /// Whether a reader at `offset` would get data or an error.
    fn is_readable_at(&self, offset: u64) -> bool {
        self.received.offset != offset || self.error.is_some()
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let end = self.received.offset;
        let has_capacity =
            self.segments.back().is_some_and(|last| end - last.start < MAX_SEGMENT_BYTES);
        if !has_capacity {
            self.segments.push_back(Segment { start: end, file: tempfile::tempfile()? });
        }
        let Segment { start, file } =
            self.segments.back().expect("a segment was added if there was none");
        file.write_all_at(bytes, end - start)?;
        self.received.offset += bytes.len() as u64;
        Ok(())
    }
}
