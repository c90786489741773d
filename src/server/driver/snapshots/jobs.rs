//! The jobs of the snapshot thread: dumping a custom state machine into a snapshot, and restoring
//! the state machine from one.
//!
//! Either may take arbitrarily long, so neither runs on the file thread, which writes and reads the
//! snapshot file. The payload passes between the two threads through a channel, in *steps*. The
//! threads [alternate](super::thread), so the channel holds at most one step.

use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::BytesMut;
use raft_state::machine::custom::UnrestorableError;
use raft_state::machine::snapshot::SnapshotImage;
use raft_storage::{PayloadError, SnapshotHeader, SnapshotSink, SnapshotSource};

use crate::driver::consensus::Job;
use crate::driver::service::{MachineType, SnapshotLoader};

#[derive(Debug)]
pub(crate) enum SnapshotReport {
    /// The state machine can restore this image, so it may be written.
    Verified {
        header: Box<SnapshotHeader>,
        image: Box<SnapshotImage>,
    },
    Unrestorable(UnrestorableError),
    /// The file thread can write another step. The dump is returned unless this was its last step.
    DumpProgress(Option<SnapshotDump>),
    /// The state machine has consumed everything that the file thread has read so far.
    RestoreProgress(SnapshotRestore),
    Restored {
        header: Box<SnapshotHeader>,
        sink: Box<dyn SnapshotSink>,
    },
    RestoreFailed(PayloadError),
}

pub(super) fn verify_job(header: SnapshotHeader, image: SnapshotImage) -> Job {
    new_job(move || {
        Ok(image.verify().map_or_else(SnapshotReport::Unrestorable, |image| {
            SnapshotReport::Verified { header: Box::new(header), image: Box::new(image) }
        }))
    })
}

/// Streams a snapshot image to the file thread.
#[derive(Debug)]
pub(crate) struct SnapshotDump {
    image: Box<SnapshotImage>,
    step_tx: Sender<DumpStep>,
}

#[derive(Debug)]
struct DumpStep {
    payload: BytesMut,
    /// Set in the last step.
    outcome: Option<DumpOutcome>,
}

/// The status of an image after its last byte was read.
#[derive(Debug)]
struct DumpOutcome {
    is_intact: bool,
    error: Option<String>,
}

impl SnapshotDump {
    /// Creates a dump, and the source from which the file thread reads it.
    pub(super) fn start(image: SnapshotImage) -> (SnapshotDump, Box<dyn SnapshotSource>) {
        let (step_tx, step_rx) = channel();
        let dump = SnapshotDump { image: Box::new(image), step_tx };
        (dump, Box::new(DumpSource { step_rx, outcome: None }))
    }

    pub(super) fn into_step_job(mut self, bytes: u64) -> Job {
        new_job(move || {
            let mut payload = BytesMut::new();
            let has_more = self.image.next_chunk(&mut payload, bytes as usize);
            let outcome = (!has_more).then(|| DumpOutcome {
                is_intact: self.image.is_intact(),
                error: self.image.failure.take(),
            });
            // The file thread is gone only if the node has stopped.
            let _ = self.step_tx.send(DumpStep { payload, outcome });
            Ok(SnapshotReport::DumpProgress(has_more.then_some(self)))
        })
    }
}

#[derive(Debug)]
struct DumpSource {
    step_rx: Receiver<DumpStep>,
    outcome: Option<DumpOutcome>,
}

impl SnapshotSource for DumpSource {
    fn next_chunk(&mut self, out: &mut BytesMut, _max_bytes: usize) -> bool {
        if let Ok(step) = self.step_rx.try_recv() {
            out.unsplit(step.payload);
            self.outcome = step.outcome;
        }
        self.outcome.is_none()
    }

    fn is_intact(&self) -> bool {
        self.outcome.as_ref().is_some_and(|outcome| outcome.is_intact)
    }

    fn failure(&self) -> Option<&str> {
        self.outcome.as_ref()?.error.as_deref()
    }
}

/// Streams a snapshot from the file thread into the state machine.
#[derive(Debug)]
pub(crate) struct SnapshotRestore {
    payload_rx: Receiver<Vec<u8>>,
    sink: Box<dyn SnapshotSink>,
}

impl SnapshotRestore {
    /// Creates a restore, and the sink into which the file thread writes.
    pub(super) fn start(machine_type: &MachineType) -> (SnapshotRestore, Box<dyn SnapshotSink>) {
        let (payload_tx, payload_rx) = channel();
        (
            SnapshotRestore { payload_rx, sink: SnapshotLoader::sink(machine_type) },
            Box::new(RestoreSink(payload_tx)),
        )
    }

    pub(super) fn into_step_job(mut self) -> Job {
        new_job(move || {
            self.feed_sink()?;
            Ok(SnapshotReport::RestoreProgress(self))
        })
    }

    /// Creates the job that completes the restore once the file thread has read and verified the
    /// whole file.
    pub(super) fn into_final_job(mut self, header: SnapshotHeader) -> Job {
        new_job(move || {
            self.feed_sink()?;
            self.sink.finish()?;
            Ok(SnapshotReport::Restored { header: Box::new(header), sink: self.sink })
        })
    }

    fn feed_sink(&mut self) -> Result<(), PayloadError> {
        self.payload_rx.try_iter().try_for_each(|payload| self.sink.take(&payload))
    }
}

#[derive(Debug)]
struct RestoreSink(Sender<Vec<u8>>);

impl SnapshotSink for RestoreSink {
    fn take(&mut self, payload: &[u8]) -> Result<(), PayloadError> {
        // The other end is gone only if the node has stopped.
        let _ = self.0.send(payload.to_vec());
        Ok(())
    }

    fn finish(&mut self) -> Result<(), PayloadError> {
        Ok(())
    }
}

fn new_job(work: impl FnOnce() -> Result<SnapshotReport, PayloadError> + Send + 'static) -> Job {
    Job::new(move |_| work().unwrap_or_else(SnapshotReport::RestoreFailed))
}
