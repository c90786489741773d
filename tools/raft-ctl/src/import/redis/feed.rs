//! Receives the replication stream. Redis drops a replica that reads too slowly, so a thread reads at
//! once, into temporary files, however far the cluster is behind.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use super::link::{Link, Server};
use super::resp::closed;
use super::snapshot::{Position, psync, unwritable};

/// A file is removed when all of it is read.
const FILE_BYTES: u64 = 256 << 20;

/// How often Redis is told how far the cluster is, and how often a lost link is tried again.
const INTERVAL: Duration = Duration::from_millis(250);

/// Redis' default for `repl-timeout`; it sends a ping every 10 s. A lost link is tried for as long.
const PATIENCE: Duration = Duration::from_secs(60);

const GAP: &str = "the link was lost, and Redis no longer has the changes since: it was restarted, \
    or its repl-backlog-size is too small";

/// The stream, from the snapshot on. A read waits for bytes, or fails after the last one of a lost link.
pub(super) struct Feed {
    shared: Arc<Shared>,
    /// The offset of the next byte to read.
    pub(super) offset: u64,
}

struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    received: Position,
    /// The offset up to which the cluster has the changes.
    applied: u64,
    /// Each file with the offset of its first byte.
    files: VecDeque<(u64, File)>,
    failure: Option<io::Error>,
    is_dropped: bool,
}

impl Feed {
    pub(super) fn start(server: Server, link: Link, received: Position) -> Feed {
        let (offset, files) = (received.offset, VecDeque::new());
        let state = State { received, applied: offset, files, failure: None, is_dropped: false };
        let shared = Arc::new(Shared { state: Mutex::new(state), changed: Condvar::new() });
        let receiver = Arc::clone(&shared);
        thread::spawn(move || {
            let failure = receiver.receive(&server, link).err();
            receiver.lock().failure = failure;
            receiver.changed.notify_all();
        });
        Feed { shared, offset }
    }

    pub(super) fn received(&self) -> Position {
        self.shared.lock().received.clone()
    }

    pub(super) fn set_applied(&self, offset: u64) {
        self.shared.lock().applied = offset;
    }

    /// Waits up to this time until a read would return, and tells whether it would.
    pub(super) fn wait(&self, time: Duration) -> bool {
        let is_idle = |it: &mut State| it.received.offset == self.offset && it.failure.is_none();
        let waited = self.shared.changed.wait_timeout_while(self.shared.lock(), time, is_idle);
        !is_idle(&mut waited.unwrap_or_else(PoisonError::into_inner).0)
    }
}

impl Read for Feed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.wait(PATIENCE) {}
        let mut state = self.shared.lock();
        if state.received.offset == self.offset {
            return Err(state.failure.replace(closed()).unwrap_or_else(closed));
        }
        if state.files.get(1).is_some_and(|(start, _)| *start == self.offset) {
            state.files.pop_front();
        }
        // A write that failed may have left more in the file.
        let most = (state.received.offset - self.offset).min(buffer.len() as u64) as usize;
        let (start, file) = &state.files[0];
        let bytes = file.read_at(&mut buffer[..most], self.offset - start)?;
        self.offset += bytes as u64;
        Ok(bytes)
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.shared.lock().is_dropped = true;
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn receive(&self, server: &Server, mut link: Link) -> io::Result<()> {
        loop {
            match self.receive_from(&mut link) {
                Err(error) if error.kind() != ErrorKind::StorageFull => {
                    log::warn!("the link to {} is lost ({error}); trying again", server.remote);
                    drop(link);
                    link = self.resume(server)?;
                    log::info!("the link to {} goes on without a gap", server.remote);
                }
                end => return end,
            }
        }
    }

    fn receive_from(&self, link: &mut Link) -> io::Result<()> {
        link.socket.set_read_timeout(Some(INTERVAL))?;
        let (mut heard, mut next_ack) = (Instant::now(), Instant::now());
        while !self.lock().is_dropped {
            if next_ack <= Instant::now() {
                let applied = self.lock().applied.to_string();
                link.send(&["REPLCONF", "ACK", &applied])?;
                next_ack = Instant::now() + INTERVAL;
            }
            match link.replies.fill_buf() {
                Ok([]) => return Err(closed()),
                Ok(bytes) => {
                    self.lock().append(bytes).map_err(unwritable)?;
                    self.changed.notify_all();
                    let count = bytes.len();
                    link.replies.consume(count);
                    heard = Instant::now();
                }
                Err(it)
                    if ![ErrorKind::WouldBlock, ErrorKind::Interrupted].contains(&it.kind()) =>
                {
                    return Err(it);
                }
                Err(_) if heard.elapsed() > PATIENCE => return Err(ErrorKind::TimedOut.into()),
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Gets a new link that goes on after the last byte that has arrived.
    fn resume(&self, server: &Server) -> io::Result<Link> {
        let (lost, from) = (Instant::now(), self.lock().received.clone());
        loop {
            let attempt =
                server.connect().and_then(|mut it| Ok((psync(&mut it, Some(&from))?, it)));
            match attempt {
                Ok((mut answer, link)) if answer[0] == "+CONTINUE" => {
                    // After a fail-over, the stream has a new id.
                    self.lock().received.id = answer.drain(1..).next().unwrap_or(from.id);
                    return Ok(link);
                }
                Ok(_) => return Err(io::Error::other(GAP)),
                Err(error) if lost.elapsed() > PATIENCE || self.lock().is_dropped => {
                    return Err(error);
                }
                Err(_) => thread::sleep(INTERVAL),
            }
        }
    }
}

impl State {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let end = self.received.offset;
        if self.files.back().is_none_or(|(start, _)| end - start >= FILE_BYTES) {
            self.files.push_back((end, tempfile::tempfile()?));
        }
        let (start, file) = self.files.back().expect("one was just added");
        file.write_all_at(bytes, end - start)?;
        self.received.offset += bytes.len() as u64;
        Ok(())
    }
}
