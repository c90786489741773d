//! The log in Databend's raft-log, which syncs in groups on its own thread.

use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use openraft::impls::{Entry, EntryPayload};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, PayloadOf, VoteOf};
use raft_log::RaftLog;
use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::codeq::{Decode, Encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use crate::TypeConfig;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Bincode<T>(T);

impl<T: Serialize> Encode for Bincode<T> {
    fn encode<W: io::Write>(&self, mut to: W) -> io::Result<usize> {
        // Each write updates a checksum, so a small value is buffered and written once.
        let size = bincode::serialized_size(&self.0).map_err(io::Error::other)? as usize;
        let mut small = [0; 64];
        if size <= small.len() {
            bincode::serialize_into(&mut small[..], &self.0).map_err(io::Error::other)?;
            to.write_all(&small[..size])?;
        } else {
            bincode::serialize_into(to, &self.0).map_err(io::Error::other)?;
        }
        Ok(size)
    }
}

impl<T: DeserializeOwned> Decode for Bincode<T> {
    fn decode<R: io::Read>(from: R) -> io::Result<Self> {
        bincode::deserialize_from(from).map(Bincode).map_err(io::Error::other)
    }
}

enum FlushCallback {
    Entries(IOFlushed<TypeConfig>),
    Vote(oneshot::Sender<io::Result<()>>),
}

impl raft_log::Callback for FlushCallback {
    fn send(self, result: io::Result<()>) {
        match self {
            FlushCallback::Entries(callback) => callback.io_completed(result),
            FlushCallback::Vote(sender) => drop(sender.send(result)),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct LogTypes;

impl raft_log::Types for LogTypes {
    type LogId = Bincode<LogIdOf<TypeConfig>>;
    type LogPayload = Bincode<PayloadOf<TypeConfig>>;
    type Vote = Bincode<VoteOf<TypeConfig>>;
    type Callback = FlushCallback;
    type UserData = Bincode<()>;

    fn log_index(id: &Self::LogId) -> u64 {
        id.0.index()
    }

    fn payload_size(payload: &Self::LogPayload) -> u64 {
        if let EntryPayload::Normal(put) = &payload.0 { put.0.len() as u64 } else { 0 }
    }
}

#[derive(Clone)]
pub struct LogStore(Arc<Mutex<RaftLog<LogTypes>>>);

impl LogStore {
    pub fn open(directory: &str) -> raft_peers::Result<Self> {
        std::fs::create_dir_all(directory)?;
        let mut config = raft_log::Config::new(directory);
        config.wal.chunk_max_size = Some(64 << 20);
        // The default waits for a millisecond, and zero would sync each batch separately.
        config.wal.flush_batch_wait = Some(Duration::from_micros(3));
        Ok(Self(Arc::new(Mutex::new(RaftLog::open(Arc::new(config))?))))
    }

    fn lock(&self) -> MutexGuard<'_, RaftLog<LogTypes>> {
        self.0.lock().expect("a panic aborts the process")
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + std::fmt::Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<TypeConfig>>> {
        let from = match range.start_bound() {
            Bound::Included(&index) => index,
            Bound::Excluded(&index) => index + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(&index) => index + 1,
            Bound::Excluded(&index) => index,
            Bound::Unbounded => u64::MAX,
        };
        let log = self.lock();
        let mut entries = Vec::with_capacity(to.saturating_sub(from).min(4096) as usize);
        for record in log.read(from, to) {
            let (id, payload) = record?;
            entries.push(Entry { log_id: id.0, payload: payload.0 });
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<TypeConfig>>> {
        Ok(self.lock().log_state().vote().map(|vote| vote.0))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let log = self.lock();
        let state = log.log_state();
        Ok(LogState {
            last_purged_log_id: state.purged().map(|id| id.0),
            last_log_id: state.last().map(|id| id.0),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<TypeConfig>) -> io::Result<()> {
        let (sender, synced) = oneshot::channel();
        {
            let mut log = self.lock();
            log.save_vote(Bincode(*vote))?;
            log.flush(true, Some(FlushCallback::Vote(sender)))?;
        }
        synced.await.map_err(io::Error::other)?
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<TypeConfig>> + Send,
        I::IntoIter: Send,
    {
        let mut log = self.lock();
        log.append(
            entries.into_iter().map(|entry| (Bincode(entry.log_id), Bincode(entry.payload))),
        )?;
        log.flush(true, Some(FlushCallback::Entries(callback)))
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<TypeConfig>>) -> io::Result<()> {
        self.lock().truncate(last.map_or(0, |id| id.index() + 1)).map(drop)
    }

    async fn purge(&mut self, upto: LogIdOf<TypeConfig>) -> io::Result<()> {
        self.lock().purge(Bincode(upto)).map(drop)
    }
}
