//! What the snapshot thread does: it reads the chunks of a program's own machine, and restores one.
//!
//! Either may take any time, so the file thread must not wait for it. The payload passes between the two threads
//! through a channel. They [take turns](super::thread), so the channel holds at most one step.

use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::BytesMut;
use raft_state::machine::snapshot::Image;
use raft_storage::{Refusal, SnapshotHead, SnapshotSink, SnapshotSource};

use crate::driver::core::Job;
use crate::driver::log::STEP_BYTES;
use crate::driver::service::{Loading, MachineType};

#[derive(Debug)]
pub(crate) enum SnapshotReport {
    /// The file thread can write another step. The dump comes back unless that is its last one.
    Dumped(Option<Dump>),
    /// The machine has taken all that the file thread has read so far.
    Fed(Restore),
    Restored {
        head: Box<SnapshotHead>,
        sink: Box<dyn SnapshotSink>,
    },
    Refused(Refusal),
}

/// An image on its way to the file thread.
#[derive(Debug)]
pub(crate) struct Dump {
    image: Box<Image>,
    steps: Sender<DumpStep>,
}

#[derive(Debug)]
struct DumpStep {
    payload: BytesMut,
    end: Option<DumpEnd>,
}

/// What an image says of itself after its last byte.
#[derive(Debug)]
struct DumpEnd {
    is_sound: bool,
    failure: Option<String>,
}

impl Dump {
    /// Also returns the file thread's end of the channel.
    pub(super) fn begin(image: Image) -> (Dump, Box<dyn SnapshotSource>) {
        let (sender, receiver) = channel();
        let dump = Dump { image: Box::new(image), steps: sender };
        (dump, Box::new(DumpSource { steps: receiver, end: None }))
    }

    pub(super) fn step(mut self) -> Job {
        job(move || {
            let mut payload = BytesMut::new();
            let has_more = self.image.next(&mut payload, STEP_BYTES as usize);
            let end = (!has_more).then(|| DumpEnd {
                is_sound: self.image.is_sound(),
                failure: self.image.failure.take(),
            });
            // The file thread is gone only if the node has stopped.
            let _ = self.steps.send(DumpStep { payload, end });
            Ok(SnapshotReport::Dumped(has_more.then_some(self)))
        })
    }
}

#[derive(Debug)]
struct DumpSource {
    steps: Receiver<DumpStep>,
    end: Option<DumpEnd>,
}

impl SnapshotSource for DumpSource {
    fn next(&mut self, out: &mut BytesMut, _max_bytes: usize) -> bool {
        if let Ok(step) = self.steps.try_recv() {
            out.unsplit(step.payload);
            self.end = step.end;
        }
        self.end.is_none()
    }

    fn is_sound(&self) -> bool {
        self.end.as_ref().is_some_and(|end| end.is_sound)
    }

    fn failure(&self) -> Option<&str> {
        self.end.as_ref()?.failure.as_deref()
    }
}

/// A snapshot on its way from the file thread into the machine.
#[derive(Debug)]
pub(crate) struct Restore {
    payloads: Receiver<Vec<u8>>,
    sink: Box<dyn SnapshotSink>,
}

impl Restore {
    /// Also returns the file thread's end of the channel.
    pub(super) fn begin(machine: &MachineType) -> (Restore, Box<dyn SnapshotSink>) {
        let (sender, payloads) = channel();
        (Restore { payloads, sink: Loading::sink(machine) }, Box::new(RestoreSink(sender)))
    }

    pub(super) fn step(mut self) -> Job {
        job(move || {
            self.feed()?;
            Ok(SnapshotReport::Fed(self))
        })
    }

    /// For when the file thread has read and verified the whole file.
    pub(super) fn last_step(mut self, head: SnapshotHead) -> Job {
        job(move || {
            self.feed()?;
            self.sink.finish()?;
            Ok(SnapshotReport::Restored { head: Box::new(head), sink: self.sink })
        })
    }

    fn feed(&mut self) -> Result<(), Refusal> {
        self.payloads.try_iter().try_for_each(|payload| self.sink.take(&payload))
    }
}

#[derive(Debug)]
struct RestoreSink(Sender<Vec<u8>>);

impl SnapshotSink for RestoreSink {
    fn take(&mut self, payload: &[u8]) -> Result<(), Refusal> {
        // The other end is gone only if the node has stopped.
        let _ = self.0.send(payload.to_vec());
        Ok(())
    }

    fn finish(&mut self) -> Result<(), Refusal> {
        Ok(())
    }
}

fn job(work: impl FnOnce() -> Result<SnapshotReport, Refusal> + Send + 'static) -> Job {
    Job::new(move |_| work().unwrap_or_else(SnapshotReport::Refused))
}
