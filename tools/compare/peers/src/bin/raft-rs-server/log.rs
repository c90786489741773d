//! The log in raft-engine, written either by the event loop or by a log thread.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::{iter, thread};

use mio::Waker;
use raft::prelude::{Entry, HardState};
use raft_engine::{Command, Config, Engine, LogBatch, MessageExt, ReadableSize};
use raft_peers::Result;

const GROUP_ID: u64 = 1;
const COMPACTION_INTERVAL_BYTES: usize = 8 << 20;

/// What one `Ready` must persist.
#[derive(Clone)]
pub struct LogWrite {
    pub entries: Vec<Entry>,
    pub hard_state: HardState,
    /// Earlier entries may be deleted.
    pub first_needed: u64,
}

struct EntryType;

impl MessageExt for EntryType {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

pub struct DiskLog {
    engine: Arc<Engine>,
    batch: LogBatch,
    first_needed: u64,
    bytes_since_compaction: usize,
    purge_requests: mpsc::Sender<()>,
}

impl DiskLog {
    pub fn open(directory: &str) -> Result<Self> {
        let engine = Arc::new(Engine::open(Config {
            dir: directory.to_owned(),
            // The values are random, so compression would only cost time.
            batch_compression_threshold: ReadableSize(0),
            target_file_size: ReadableSize::mb(16),
            purge_threshold: ReadableSize::mb(64),
            prefill_for_recycle: true,
            ..Config::default()
        })?);
        let (purge_requests, queue) = mpsc::channel();
        let shared_engine = engine.clone();
        thread::spawn(move || {
            for () in queue {
                shared_engine.purge_expired_files().expect("failed to purge the log");
            }
        });
        let batch = LogBatch::with_capacity(64);
        Ok(Self { engine, batch, first_needed: 0, bytes_since_compaction: 0, purge_requests })
    }

    fn add(&mut self, write: &LogWrite) -> Result<()> {
        self.batch.add_entries::<EntryType>(GROUP_ID, &write.entries)?;
        self.batch.put_message(GROUP_ID, b"state".to_vec(), &write.hard_state)?;
        self.first_needed = write.first_needed;
        Ok(())
    }

    fn sync(&mut self) -> Result<()> {
        let should_compact = self.bytes_since_compaction > COMPACTION_INTERVAL_BYTES;
        if should_compact {
            self.batch.add_command(GROUP_ID, Command::Compact { index: self.first_needed });
            self.bytes_since_compaction = 0;
        }
        self.bytes_since_compaction += self.engine.write(&mut self.batch, true)?;
        if should_compact {
            self.purge_requests.send(())?;
        }
        Ok(())
    }

    /// The log thread, which syncs all queued writes together.
    fn serve(
        mut self,
        queue: &mpsc::Receiver<LogWrite>,
        synced: &AtomicU64,
        waker: &Waker,
    ) -> Result<()> {
        let mut written = 0;
        for first in queue {
            for write in iter::once(first).chain(queue.try_iter()) {
                self.add(&write)?;
                written += 1;
            }
            self.sync()?;
            synced.store(written, Ordering::Release);
            waker.wake()?;
        }
        Ok(())
    }
}

pub enum LogWriter {
    Inline(DiskLog),
    Thread { writes: mpsc::Sender<LogWrite>, synced: Arc<AtomicU64> },
}

impl LogWriter {
    pub fn spawn(log: DiskLog, waker: Waker) -> Self {
        let (writes, queue) = mpsc::channel();
        let synced = Arc::new(AtomicU64::new(0));
        let writer = Self::Thread { writes, synced: synced.clone() };
        thread::spawn(move || log.serve(&queue, &synced, &waker).expect("failed to write the log"));
        writer
    }

    pub fn submit(&mut self, write: &LogWrite) -> Result<()> {
        match self {
            Self::Inline(log) => log.add(write).and_then(|()| log.sync()),
            Self::Thread { writes, .. } => Ok(writes.send(write.clone())?),
        }
    }

    /// Whether the first `count` submitted writes are durable.
    pub fn has_synced(&self, count: u64) -> bool {
        match self {
            Self::Inline(_) => true,
            Self::Thread { synced, .. } => synced.load(Ordering::Acquire) >= count,
        }
    }
}
