//! Loads snapshots. This module connects `machine`, which decodes the content, with `storage`,
//! which reads and writes snapshot files.

use std::any::Any;
use std::io;
use std::panic::resume_unwind;
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread::{Builder, JoinHandle};

use raft_model::{LogId, LogTime};
use raft_state::machine::Error;
use raft_state::machine::checkpoint::FEATURE_LEVEL;
use raft_state::machine::snapshot::{LAYOUT, LoadError};
use raft_storage::{PayloadError, SnapshotSink};

use super::machine_type::MachineType;
use super::{DynLoader, MachineState};

/// The capacity of the loader thread's channel. It exceeds the number of chunks that `storage`
/// reads at a time.
const MAX_QUEUED_CHUNKS: usize = 32;

/// A snapshot sink that loads a state machine.
#[derive(Debug)]
pub enum SnapshotLoader {
    /// Loading is in progress on the calling thread.
    Inline(Box<dyn DynLoader>),
    /// Loading is in progress on a dedicated thread.
    Background(LoaderThread),
    /// The state machine is complete.
    Loaded(MachineState),
    /// The snapshot is being loaded into a state machine that is dropped afterwards.
    Trial(Box<dyn DynLoader>),
    /// The snapshot is verified, but not loaded.
    VerifyOnly,
    /// The snapshot's payload isn't read, because an on-disk state machine resumes from its own
    /// data.
    Skipped,
    /// The snapshot can't be loaded.
    Failed,
}

impl SnapshotLoader {
    /// A sink that loads a snapshot into a new state machine.
    pub fn sink(machine_type: &MachineType) -> Box<dyn SnapshotSink> {
        Box::new(SnapshotLoader::Inline(machine_type.loader()))
    }

    /// Like `sink`, but a dedicated thread loads each chunk while the next ones are read and
    /// verified. This is meant for startup, when nothing else needs the CPU.
    pub(crate) fn background_sink(machine_type: &MachineType) -> Box<dyn SnapshotSink> {
        // Load a custom state machine inline. It has only one instance, and the thread of a dropped
        // sink keeps running for a while, so that thread and the next sink would both write to it.
        if machine_type.custom_machine().is_some() {
            return SnapshotLoader::sink(machine_type);
        }
        match LoaderThread::spawn(machine_type) {
            Ok(thread) => Box::new(SnapshotLoader::Background(thread)),
            // If the thread can't be spawned, load the snapshot on the calling thread.
            Err(_) => SnapshotLoader::sink(machine_type),
        }
    }

    /// A sink that loads nothing, for a snapshot that is only verified.
    pub(crate) fn verify_only_sink() -> Box<dyn SnapshotSink> {
        Box::new(SnapshotLoader::VerifyOnly)
    }

    /// Like `verify_only_sink`, but includes a trial restore if the state machine allows it.
    pub(crate) fn trial_sink(machine_type: &MachineType) -> Box<dyn SnapshotSink> {
        match machine_type.trial_instance() {
            Some(instance) => Box::new(SnapshotLoader::Trial(instance.loader())),
            None => SnapshotLoader::verify_only_sink(),
        }
    }

    /// Whether this sink is from [`SnapshotLoader::verify_only_sink`].
    pub(crate) fn is_verify_only(sink: &dyn SnapshotSink) -> bool {
        let sink: &dyn Any = sink;
        matches!(sink.downcast_ref(), Some(SnapshotLoader::VerifyOnly))
    }

    /// The state machine that was loaded into a sink from [`SnapshotLoader::sink`].
    pub(crate) fn extract_state(sink: Box<dyn SnapshotSink>) -> MachineState {
        let sink: Box<dyn Any> = sink;
        match sink.downcast::<SnapshotLoader>().map(|loader| *loader) {
            Ok(SnapshotLoader::Loaded(machine)) => machine,
            other => {
                unreachable!("`storage` returns sinks only when they are loaded, not {other:?}")
            }
        }
    }
}

/// Checks that a loaded state ends at the entry `last` and the log time `time`, as its snapshot
/// claims. The node that wrote the snapshot may have been faulty.
pub fn check_last_applied(
    machine: &MachineState,
    last: LogId,
    time: LogTime,
) -> Result<(), String> {
    let state = machine.0.common();
    let actual = state.applied();
    let actual_time = state.log_time();
    if actual == last && actual_time == time {
        return Ok(());
    }
    Err(format!(
        "the snapshot should contain the state at entry {last} (log time {}), but contains that at \
         entry {actual} (log time {})",
        time.0, actual_time.0
    ))
}

impl SnapshotSink for SnapshotLoader {
    fn wants_payload(&self) -> bool {
        !matches!(self, SnapshotLoader::Skipped)
    }

    fn take(&mut self, payload: &[u8]) -> Result<(), PayloadError> {
        match self {
            SnapshotLoader::Inline(loader) | SnapshotLoader::Trial(loader) => {
                loader.load_chunk(payload).map_err(|error| to_payload_error(&error))
            }
            SnapshotLoader::Background(thread) => {
                thread.send_chunk(payload);
                Ok(())
            }
            SnapshotLoader::VerifyOnly | SnapshotLoader::Skipped => Ok(()),
            SnapshotLoader::Loaded(_) | SnapshotLoader::Failed => {
                Err(PayloadError::Malformed("the content continues after its end".to_owned()))
            }
        }
    }

    fn finish(&mut self) -> Result<(), PayloadError> {
        let machine = match std::mem::replace(self, SnapshotLoader::Failed) {
            SnapshotLoader::Inline(loader) => {
                loader.finish().map_err(|error| to_payload_error(&error))?
            }
            SnapshotLoader::Background(thread) => thread.finish()?,
            SnapshotLoader::Trial(loader) => {
                loader.finish().map_err(|error| to_payload_error(&error))?;
                *self = SnapshotLoader::VerifyOnly;
                return Ok(());
            }
            unloaded @ (SnapshotLoader::VerifyOnly | SnapshotLoader::Skipped) => {
                *self = unloaded;
                return Ok(());
            }
            SnapshotLoader::Loaded(_) | SnapshotLoader::Failed => {
                return Err(PayloadError::Malformed("the content ends twice".to_owned()));
            }
        };
        *self = SnapshotLoader::Loaded(machine);
        Ok(())
    }
}

/// A thread that loads a state machine.
#[derive(Debug)]
pub struct LoaderThread {
    chunk_tx: SyncSender<Vec<u8>>,
    /// Returns the buffers of loaded chunks for reuse.
    recycle_rx: Receiver<Vec<u8>>,
    thread: JoinHandle<Result<MachineState, PayloadError>>,
}

impl LoaderThread {
    fn spawn(machine_type: &MachineType) -> io::Result<LoaderThread> {
        let (chunk_tx, chunk_rx) = sync_channel(MAX_QUEUED_CHUNKS);
        let (recycle_tx, recycle_rx) = channel();
        let loader = machine_type.loader();
        let run = move || {
            load_chunks(loader, chunk_rx, recycle_tx).map_err(|error| to_payload_error(&error))
        };
        let thread = Builder::new().name("raft-load".to_owned()).spawn(run)?;
        Ok(LoaderThread { chunk_tx, recycle_rx, thread })
    }

    fn send_chunk(&mut self, payload: &[u8]) {
        let mut chunk = self.recycle_rx.try_recv().unwrap_or_default();
        chunk.clear();
        chunk.extend_from_slice(payload);
        // If the thread has exited, it hit an error, which `finish` returns.
        let _ = self.chunk_tx.send(chunk);
    }

    fn finish(self) -> Result<MachineState, PayloadError> {
        drop(self.chunk_tx);
        self.thread.join().unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// Loads chunks until there are no more.
fn load_chunks(
    mut loader: Box<dyn DynLoader>,
    chunk_rx: Receiver<Vec<u8>>,
    recycle_tx: Sender<Vec<u8>>,
) -> Result<MachineState, Error> {
    for chunk in chunk_rx {
        loader.load_chunk(&chunk)?;
        // The receiver is gone if reading the file failed.
        let _ = recycle_tx.send(chunk);
    }
    loader.finish()
}

fn to_payload_error(error: &Error) -> PayloadError {
    let Some(error) = error.downcast_ref() else {
        return PayloadError::Incompatible(error.to_string());
    };
    match error {
        LoadError::UnknownLayout { layout } => PayloadError::UnsupportedFormat {
            component: "the snapshot's content",
            found: u16::from(*layout),
            supported: u16::from(LAYOUT),
        },
        LoadError::NewerLevel { level } => PayloadError::UnsupportedFormat {
            component: "the snapshot's state",
            found: u16::try_from(*level).unwrap_or(u16::MAX),
            supported: FEATURE_LEVEL as u16,
        },
        _ => PayloadError::Malformed(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::LazyCell;
    use std::sync::Arc;

    use raft_model::{EntryHeader, EntryKind, EntryRef, Index, Term};
    use raft_state::machine::custom::{CustomMachine, SharedMachine, StateMachineAdapter};
    use raft_state::machine::state::ReplicatedState;
    use raft_state::machine::{BytesMut, Context, SnapshotChunks, StateMachine};

    use super::*;

    /// A state machine whose snapshot is one chunk.
    #[derive(Default)]
    struct BlobMachine(Vec<u8>);

    impl StateMachine for BlobMachine {
        const NAME: &'static str = "note";
        type Command<'a> = ();

        fn decode(_: &[u8]) -> Result<(), Error> {
            Ok(())
        }

        fn apply(&mut self, _: &Context<'_>, (): (), _: &mut BytesMut) {}

        fn query(&self, _: &Context<'_>, _: &[u8], _: &mut BytesMut) -> Result<(), Error> {
            Ok(())
        }

        fn snapshot(&self) -> SnapshotChunks {
            Box::new([Ok(self.0.clone())].into_iter())
        }

        fn restore(&mut self, _: &Context<'_>, chunk: &[u8]) -> Result<(), Error> {
            self.0 = chunk.to_vec();
            Ok(())
        }
    }

    /// Returns a state with a 1000-byte blob, the content of its snapshot, and its type.
    fn fixture()
    -> (ReplicatedState<CustomMachine<StateMachineAdapter<BlobMachine>>>, Vec<u8>, MachineType)
    {
        let machine =
            SharedMachine::new(StateMachineAdapter(LazyCell::new(|| BlobMachine(vec![7; 1000]))));
        let mut state = ReplicatedState::new(CustomMachine::new(Arc::new(machine)));
        let (id, mut entry) = (LogId::new(Term(1), Index(1)), BytesMut::new());
        EntryHeader { kind: EntryKind::NOOP, id, time: LogTime(5) }.encode(&[], &mut entry);
        state.apply(EntryRef::read(&entry).unwrap(), &mut BytesMut::new()).unwrap();
        let (mut image, mut content) = (state.image(), BytesMut::new());
        while image.next_chunk(&mut content, 1000) {}
        (state, content.to_vec(), MachineType::of::<BlobMachine>())
    }

    fn thread_sink(machine_type: &MachineType) -> Box<dyn SnapshotSink> {
        Box::new(SnapshotLoader::Background(LoaderThread::spawn(machine_type).unwrap()))
    }

    /// Loads a state machine from these bytes in many small chunks.
    fn load_into(
        mut sink: Box<dyn SnapshotSink>,
        content: &[u8],
    ) -> Result<MachineState, PayloadError> {
        content.chunks(7).try_for_each(|chunk| sink.take(chunk))?;
        sink.finish()?;
        Ok(SnapshotLoader::extract_state(sink))
    }

    #[test]
    fn background_load_produces_same_state() {
        let (original, content, machine_type) = fixture();
        for sink in [SnapshotLoader::sink(&machine_type), thread_sink(&machine_type)] {
            let MachineState(loaded) = load_into(sink, &content).unwrap();
            assert_eq!(loaded.state_hash(), original.state_hash());
            assert_eq!(loaded.common().applied(), original.applied());
        }
    }

    #[test]
    fn background_load_rejects_invalid_content_with_same_error() {
        let (_, content, machine_type) = fixture();
        let newer_layout = [[0xee].as_slice(), &content[1..]].concat();
        let corrupt = [&content[..40], [0xee; 40].as_slice(), &content[80..]].concat();
        for invalid in [newer_layout.as_slice(), &corrupt, &content[..content.len() - 1], &[]] {
            let expected = load_into(SnapshotLoader::sink(&machine_type), invalid).unwrap_err();
            assert_eq!(load_into(thread_sink(&machine_type), invalid).unwrap_err(), expected);
        }
    }

    #[test]
    fn loader_thread_exits_if_snapshot_is_incomplete() {
        raft_test_support::deadline::start();
        let (_, content, machine_type) = fixture();
        let mut loader = LoaderThread::spawn(&machine_type).unwrap();
        loader.send_chunk(&content[..100]);
        let LoaderThread { chunk_tx, thread, .. } = loader;
        drop(chunk_tx);
        assert!(matches!(thread.join().unwrap(), Err(PayloadError::Malformed(_))));
    }
}
