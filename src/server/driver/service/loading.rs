//! Loads snapshots. It connects `machine`, which knows what the content means, and `storage`,
//! which knows how snapshot files are written and read.

use std::any::Any;
use std::io;
use std::panic::resume_unwind;
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread::{Builder, JoinHandle};

use raft_model::{LogId, LogTime};
use raft_state::machine::Error;
use raft_state::machine::checkpoint::FEATURE_LEVEL;
use raft_state::machine::snapshot::{LAYOUT, LoadError};
use raft_storage::{Refusal, SnapshotSink};

use super::machine_type::MachineType;
use super::{Load, MachineState};

/// How many chunks may wait for the loading thread. That is more than `storage` reads at a time.
const WAITING_CHUNKS: usize = 32;

/// A state machine that is being loaded from a snapshot.
#[derive(Debug)]
pub enum Loading {
    /// There is more to load.
    Open(Box<dyn Load>),
    /// There is more to load, and a thread of its own loads it.
    OnThread(LoadingThread),
    /// The state machine is complete.
    Loaded(MachineState),
    /// The snapshot is verified, but not loaded.
    Verified,
    /// The snapshot isn't even read.
    Skipped,
    /// The snapshot can't be loaded.
    Failed,
}

impl Loading {
    /// A sink that loads a snapshot into a new state machine.
    pub fn sink(machine: &MachineType) -> Box<dyn SnapshotSink> {
        Box::new(Loading::Open(machine.loader()))
    }

    /// The same, but a thread of its own loads each chunk while the next ones are read and
    /// verified. This is for the start of a node, when nothing else needs the processor.
    pub(crate) fn sink_on_thread(machine: &MachineType) -> Box<dyn SnapshotSink> {
        // The thread of a dropped sink works on for a while. The next sink would share a program's machine with it.
        if machine.instance().is_some() {
            return Loading::sink(machine);
        }
        match LoadingThread::start(machine) {
            Ok(thread) => Box::new(Loading::OnThread(thread)),
            // If the system can't create another thread, the calling one loads the snapshot.
            Err(_) => Loading::sink(machine),
        }
    }

    /// A sink that loads nothing, for a snapshot that is only verified.
    pub(crate) fn sink_without_memory() -> Box<dyn SnapshotSink> {
        Box::new(Loading::Verified)
    }

    /// Whether this sink is from [`Loading::sink_without_memory`].
    pub(crate) fn is_without_memory(sink: &dyn SnapshotSink) -> bool {
        let sink: &dyn Any = sink;
        matches!(sink.downcast_ref(), Some(Loading::Verified))
    }

    /// The state machine that was loaded into a sink from [`Loading::sink`].
    pub(crate) fn machine(sink: Box<dyn SnapshotSink>) -> MachineState {
        let sink: Box<dyn Any> = sink;
        match sink.downcast::<Loading>().map(|loading| *loading) {
            Ok(Loading::Loaded(machine)) => machine,
            other => {
                unreachable!("`storage` returns sinks only when they are loaded, not {other:?}")
            }
        }
    }
}

/// Checks that a snapshot that should end with the entry `last` at this log time contains that
/// state. The node that wrote the snapshot may have been faulty.
pub fn check_end(machine: &MachineState, last: LogId, time: LogTime) -> Result<(), String> {
    let state = machine.0.common();
    let found = state.applied();
    let found_time = state.log_time();
    if found == last && found_time == time {
        return Ok(());
    }
    Err(format!(
        "the snapshot should contain the state at entry {last} (log time {}), but contains that at \
         entry {found} (log time {})",
        time.0, found_time.0
    ))
}

impl SnapshotSink for Loading {
    fn wants_payload(&self) -> bool {
        !matches!(self, Loading::Skipped)
    }

    fn take(&mut self, payload: &[u8]) -> Result<(), Refusal> {
        match self {
            Loading::Open(loader) => loader.take(payload).map_err(|error| refusal(&error)),
            Loading::OnThread(thread) => {
                thread.take(payload);
                Ok(())
            }
            Loading::Verified | Loading::Skipped => Ok(()),
            Loading::Loaded(_) | Loading::Failed => {
                Err(Refusal::Malformed("the content continues after its end".to_owned()))
            }
        }
    }

    fn finish(&mut self) -> Result<(), Refusal> {
        let machine = match std::mem::replace(self, Loading::Failed) {
            Loading::Open(loader) => loader.finish().map_err(|error| refusal(&error))?,
            Loading::OnThread(thread) => thread.finish()?,
            unloaded @ (Loading::Verified | Loading::Skipped) => {
                *self = unloaded;
                return Ok(());
            }
            Loading::Loaded(_) | Loading::Failed => {
                return Err(Refusal::Malformed("the content ends twice".to_owned()));
            }
        };
        *self = Loading::Loaded(machine);
        Ok(())
    }
}

/// A thread that loads a state machine.
#[derive(Debug)]
pub struct LoadingThread {
    chunks: SyncSender<Vec<u8>>,
    /// The buffers of loaded chunks, to be used again.
    used: Receiver<Vec<u8>>,
    thread: JoinHandle<Result<MachineState, Refusal>>,
}

impl LoadingThread {
    fn start(machine: &MachineType) -> io::Result<LoadingThread> {
        let (chunks, waiting) = sync_channel(WAITING_CHUNKS);
        let (loaded, used) = channel();
        let loader = machine.loader();
        let body = move || load(loader, waiting, loaded).map_err(|error| refusal(&error));
        let thread = Builder::new().name("raft-load".to_owned()).spawn(body)?;
        Ok(LoadingThread { chunks, used, thread })
    }

    fn take(&mut self, payload: &[u8]) {
        let mut chunk = self.used.try_recv().unwrap_or_default();
        chunk.clear();
        chunk.extend_from_slice(payload);
        // If the thread has ended, it has found an error, which `finish` returns.
        let _ = self.chunks.send(chunk);
    }

    fn finish(self) -> Result<MachineState, Refusal> {
        drop(self.chunks);
        self.thread.join().unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// Loads chunks until there are no more.
fn load(
    mut loader: Box<dyn Load>,
    chunks: Receiver<Vec<u8>>,
    used: Sender<Vec<u8>>,
) -> Result<MachineState, Error> {
    for chunk in chunks {
        loader.take(&chunk)?;
        // The other side is gone if the read of the file has failed.
        let _ = used.send(chunk);
    }
    loader.finish()
}

fn refusal(error: &Error) -> Refusal {
    let Some(error) = error.downcast_ref() else { return Refusal::Unreadable(error.to_string()) };
    match error {
        LoadError::UnknownLayout { layout } => Refusal::Newer {
            what: "the snapshot's content",
            found: u16::from(*layout),
            supported: u16::from(LAYOUT),
        },
        LoadError::NewerLevel { level } => Refusal::Newer {
            what: "the snapshot's state",
            found: u16::try_from(*level).unwrap_or(u16::MAX),
            supported: FEATURE_LEVEL as u16,
        },
        _ => Refusal::Malformed(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::LazyCell;
    use std::sync::Arc;

    use raft_model::{EntryHeader, EntryKind, EntryRef, Index, Term};
    use raft_state::machine::own::{FromDefault, Own, Shared};
    use raft_state::machine::state::Replicated;
    use raft_state::machine::{BytesMut, Chunks, Context, StateMachine};

    use super::*;

    /// A state machine whose snapshot is one chunk.
    #[derive(Default)]
    struct Note(Vec<u8>);

    impl StateMachine for Note {
        const NAME: &'static str = "note";
        type Command<'a> = ();

        fn decode(_: &[u8]) -> Result<(), Error> {
            Ok(())
        }

        fn apply(&mut self, _: &Context<'_>, (): (), _: &mut BytesMut) {}

        fn query(&self, _: &Context<'_>, _: &[u8], _: &mut BytesMut) -> Result<(), Error> {
            Ok(())
        }

        fn snapshot(&self) -> Chunks {
            Box::new([Ok(self.0.clone())].into_iter())
        }

        fn restore(&mut self, _: &Context<'_>, chunk: &[u8]) -> Result<(), Error> {
            self.0 = chunk.to_vec();
            Ok(())
        }
    }

    /// A state with one note, the content of its snapshot, and its type.
    fn example() -> (Replicated<Own<FromDefault<Note>>>, Vec<u8>, MachineType) {
        let note = Shared::new(FromDefault(LazyCell::new(|| Note(vec![7; 1000]))));
        let mut state = Replicated::new(Own::new(Arc::new(note)));
        let (id, mut entry) = (LogId::new(Term(1), Index(1)), BytesMut::new());
        EntryHeader { kind: EntryKind::NOOP, id, time: LogTime(5) }.encode(&[], &mut entry);
        state.apply(EntryRef::read(&entry).unwrap(), &mut BytesMut::new()).unwrap();
        let (mut image, mut content) = (state.image(), BytesMut::new());
        while image.next(&mut content, 1000) {}
        (state, content.to_vec(), MachineType::of::<Note>())
    }

    fn on_thread(machine: &MachineType) -> Box<dyn SnapshotSink> {
        Box::new(Loading::OnThread(LoadingThread::start(machine).unwrap()))
    }

    /// Loads a state machine from these bytes in many small chunks.
    fn load_into(mut sink: Box<dyn SnapshotSink>, content: &[u8]) -> Result<MachineState, Refusal> {
        content.chunks(7).try_for_each(|chunk| sink.take(chunk))?;
        sink.finish()?;
        Ok(Loading::machine(sink))
    }

    #[test]
    fn a_thread_loads_the_same_state() {
        let (machine, content, notes) = example();
        for sink in [Loading::sink(&notes), on_thread(&notes)] {
            let MachineState(loaded) = load_into(sink, &content).unwrap();
            assert_eq!(loaded.state_hash(), machine.state_hash());
            assert_eq!(loaded.common().applied(), machine.applied());
        }
    }

    #[test]
    fn a_thread_refuses_bad_content_with_the_same_error() {
        let (_, content, notes) = example();
        let later_layout = [[0xee].as_slice(), &content[1..]].concat();
        let damaged = [&content[..40], [0xee; 40].as_slice(), &content[80..]].concat();
        for bad in [later_layout.as_slice(), &damaged, &content[..content.len() - 1], &[]] {
            let expected = load_into(Loading::sink(&notes), bad).unwrap_err();
            assert_eq!(load_into(on_thread(&notes), bad).unwrap_err(), expected);
        }
    }

    #[test]
    fn the_thread_ends_if_the_snapshot_is_not_read_to_its_end() {
        raft_test_support::deadline::start();
        let (_, content, notes) = example();
        let mut sink = LoadingThread::start(&notes).unwrap();
        sink.take(&content[..100]);
        let LoadingThread { chunks, thread, .. } = sink;
        drop(chunks);
        assert!(matches!(thread.join().unwrap(), Err(Refusal::Malformed(_))));
    }
}
