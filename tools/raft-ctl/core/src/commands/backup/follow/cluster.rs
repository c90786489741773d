//! The real nodes, clocks and keys, as the archiver uses them.

use std::sync::mpsc::Sender;
use std::sync::{Mutex, MutexGuard, Once};
use std::time::{Duration, Instant};
use std::{io, thread};

use raft_archive::archiver::{self, Event, Outside, Sink};
use raft_archive::{Error, Upload, WallTime};
use raft_model::{SnapshotId, Time};
use raft_wire::{ArchiverStatus, KeptSnapshot};

use super::leader::Leader;
use super::reports;
use crate::archive::{Recipients, wall_time};
use crate::commands::nodes::Nodes;
use crate::commands::snapshot::{chunks, kept::Kept, trigger};
use crate::context::Context;

/// How long the leader may take to write a snapshot. `--timeout` is meant for shorter requests.
const SNAPSHOT_TIME: Duration = Duration::from_secs(3600);

pub(super) struct Cluster {
    /// Its endpoints follow the members.
    context: Mutex<Context>,
    recipients: Recipients,
    events: Sender<Result<Event, Error>>,
    started_at: Instant,
    warning_of_setting: Once,
}

impl Cluster {
    pub(super) fn new(
        context: Context,
        recipients: Recipients,
        events: Sender<Result<Event, Error>>,
    ) -> Cluster {
        let context = Mutex::new(context);
        Cluster {
            context,
            recipients,
            events,
            started_at: Instant::now(),
            warning_of_setting: Once::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Context> {
        self.context.lock().expect("nobody panics while holding it")
    }

    fn context(&self) -> Context {
        self.lock().clone()
    }
}

impl Outside for Cluster {
    fn now(&self) -> Time {
        Time::ZERO + self.started_at.elapsed()
    }

    fn wall_time(&self) -> WallTime {
        wall_time()
    }

    fn sleep(&self, time: Duration) -> Result<(), Error> {
        thread::sleep(time);
        Ok(())
    }

    fn find_leader(&self) -> Result<Box<dyn archiver::Leader>, Error> {
        Ok(Box::new(Leader::find(&self.context())?))
    }

    fn take_snapshot(&self) -> Result<KeptSnapshot, Error> {
        Ok(trigger::take_within(SNAPSHOT_TIME, &self.context())?)
    }

    fn copy_snapshot(&self, id: SnapshotId, write: Sink<'_>) -> Result<(), Error> {
        let context = &self.context();
        let sources = Kept::ask(context)?.sources(id);
        if sources.is_empty() {
            return Err(Error::NotYet("no node that answers has the new snapshot"));
        }
        chunks::copy(id, sources, write, context).map(drop)
    }

    fn report(&self, status: &(dyn Fn() -> ArchiverStatus + Sync)) {
        let context = self.context();
        let nodes = Nodes::ask(&context);
        // In time, all nodes that raft.ini named at the start may be replaced.
        if nodes.has_quorum() {
            self.lock().endpoints = reports::endpoints_of_members(&nodes, &context.endpoints);
        }
        let answers = nodes.ask_further(&context, |client| reports::send(client, status()));
        let mut states = answers.into_iter().filter_map(|answer| answer?.ok()?);
        if states.any(|state| state.age.is_some() && !state.is_configured) {
            self.warning_of_setting.call_once(|| {
                log::warn!(
                    "set MaxArchiveAge in [Cluster] of the nodes' raft.ini: without it, a node that \
                     restarts while this backup is down neither misses it nor keeps entries for it"
                );
            });
        }
    }

    fn encrypt<'a>(&self, upload: Box<dyn Upload + 'a>) -> io::Result<Box<dyn Upload + 'a>> {
        self.recipients.encrypt_upload(upload)
    }

    fn tell(&self, event: Event) {
        // The receiver is gone only while the process exits.
        let _ = self.events.send(Ok(event));
    }
}
