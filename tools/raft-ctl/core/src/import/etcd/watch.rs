//! Follows etcd with a watch that begins after the snapshot's revision.
//!
//! It works in rounds: ask etcd for its newest revision, apply events for a while, and report the lag.
//! A revision that changes only keys outside the prefix causes no event. So the watch also asks etcd for
//! *progress reports*, which say up to which revision all events were sent.
//!
//! `etcd.revision` is the revision up to which all changes were given to the writer. It rises with
//! each applied event, and with each progress report that has *settled*: no message has followed it
//! for [`SETTLING_TIME`]. After a failure, a new watch begins there.

use std::thread;
use std::time::{Duration, Instant};

use raft_commands::etcd::messages::{
    Empty, EventType, WatchCreateRequest, WatchRequest, WatchResponse,
};
use raft_state::kv::KeyRange;

use super::grpc::{CallError, Stream};
use super::{Etcd, newest_revision, pages};
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::import::probe::{Permission, Probe};
use crate::import::source::{Follower, Lag, Life, Record, Value};
use crate::import::writer::Writer;
use crate::output;

/// How long events are applied before the lag is measured again.
const ROUND_TIME: Duration = Duration::from_millis(250);

/// Before 3.4.25, etcd may report progress ahead of events that it hasn't sent yet. It sends such
/// events every 100 ms, so a report is trusted only if none has followed for this long.
const SETTLING_TIME: Duration = Duration::from_millis(500);

struct Watch<'a> {
    etcd: &'a mut Etcd,
    context: &'a Context,
    /// Queues the changes for the cluster. It is flushed after each successful round.
    writer: Writer<'a>,
    /// Checks each change against the cluster's limits and the user's permissions.
    probe: Probe<'a>,
    /// `None` until the watch is opened, and after it has failed.
    stream: Option<Stream>,
    /// etcd's last message, if that was a progress report.
    progress: Option<ProgressReport>,
    /// How many events were applied.
    changes: u64,
}

#[derive(Clone, Copy)]
struct ProgressReport {
    revision: i64,
    received_at: Instant,
}

/// Why a round has ended early.
enum RoundError {
    /// The watch has failed. A new one may succeed.
    Etcd(CallError),
    /// An event can't be applied. That ends the import.
    Apply(CliError),
}

/// Applies etcd's changes to the cluster until the operator stops that.
pub(super) fn follow(
    etcd: &mut Etcd,
    context: &Context,
    follower: &mut dyn Follower,
) -> Result<(), CliError> {
    let writer = Writer::start(context, etcd.connections)?;
    let probe = Probe::new(context);
    let mut watch =
        Watch { etcd, context, writer, probe, stream: None, progress: None, changes: 0 };
    let followed = watch.run(follower);
    // Also after a failure, the cluster gets all that came before it.
    let finished = watch.writer.finish();
    followed.and(finished)
}

impl Watch<'_> {
    /// Runs until `follower` is stopped, and the cluster has all that etcd had at that moment.
    fn run(&mut self, follower: &mut dyn Follower) -> Result<(), CliError> {
        // etcd's revision when the operator stopped the import.
        let mut final_revision = None;
        let mut last_success = Instant::now();
        while final_revision.is_none_or(|end| self.etcd.revision < end) {
            // This is read before etcd is asked, so the answer covers all writes before the stop.
            let is_stopped = follower.is_stopped();
            let newest = self.ask_for_newest_revision()?;
            if is_stopped && final_revision.is_none() {
                final_revision = Some(newest);
            }
            let changes_before = self.changes;
            match self.round(newest) {
                Ok(()) => last_success = Instant::now(),
                Err(RoundError::Etcd(CallError::Transient(_)))
                    if last_success.elapsed() < self.etcd.client.timeout =>
                {
                    self.disconnect();
                    thread::sleep(ROUND_TIME);
                    continue;
                }
                Err(RoundError::Etcd(error)) => return Err(self.etcd.client.explain(error)),
                Err(RoundError::Apply(error)) => return Err(error),
            }
            self.writer.flush()?;
            follower.report(self.lag(newest, changes_before));
            self.etcd.leases.sweep(&mut self.etcd.client, self.context)?;
        }
        Ok(())
    }

    /// The lag after a round. `newest` is etcd's revision, and `changes_before` the count of
    /// changes, when the round began.
    fn lag(&self, newest: i64, changes_before: u64) -> Lag {
        // If etcd has only reported progress, its later revisions concern other keys, and are no lag.
        let is_idle = self.changes == changes_before && self.progress.is_some();
        let missing_revisions = newest.saturating_sub(self.etcd.revision).max(0);
        let behind = if is_idle { 0 } else { missing_revisions.cast_unsigned() };
        Lag { behind, unit: "revisions", changes: self.changes }
    }

    fn ask_for_newest_revision(&mut self) -> Result<i64, CliError> {
        let Etcd { client, prefix, .. } = &mut *self.etcd;
        let newest = client.with_retries(|client| newest_revision(client, prefix));
        newest.map_err(|error| client.explain(error))
    }

    fn disconnect(&mut self) {
        self.stream = None;
        self.progress = None;
        self.etcd.client.disconnect();
    }

    /// Applies what arrives during [`ROUND_TIME`].
    fn round(&mut self, newest: i64) -> Result<(), RoundError> {
        let end = Instant::now() + ROUND_TIME;
        let sent = if self.stream.is_none() { self.open() } else { self.request_progress(newest) };
        sent.map_err(RoundError::Etcd)?;
        while let Some(time_left) = end.checked_duration_since(Instant::now()) {
            match self.receive(time_left).map_err(RoundError::Etcd)? {
                Some(response) => self.apply(response).map_err(RoundError::Apply)?,
                None => self.accept_settled_progress(),
            }
        }
        Ok(())
    }

    /// Opens a watch that begins with the first revision that the cluster lacks.
    fn open(&mut self) -> Result<(), CallError> {
        let keys = KeyRange::prefix(&self.etcd.prefix);
        let create = WatchCreateRequest {
            key: pages::range_start(keys.from()),
            range_end: pages::range_end(keys.to()),
            start_revision: self.etcd.revision.saturating_add(1),
            // etcd may then split a response that would be too large.
            fragment: true,
            ..Default::default()
        };
        let stream = self.etcd.client.open("Watch/Watch")?;
        let stream = self.stream.insert(stream);
        stream.send(&WatchRequest { create_request: Some(create), ..Default::default() })
    }

    /// Asks for a progress report if etcd has revisions that the watch hasn't shown.
    fn request_progress(&mut self, newest: i64) -> Result<(), CallError> {
        let is_behind = self.etcd.revision < newest;
        // A new report would start the settling time again.
        let is_settling = self.progress.is_some_and(|report| report.revision > self.etcd.revision);
        match &mut self.stream {
            Some(stream) if is_behind && !is_settling => stream
                .send(&WatchRequest { progress_request: Some(Empty {}), ..Default::default() }),
            _ => Ok(()),
        }
    }

    /// Advances the revision to that of the last progress report, if that has settled.
    fn accept_settled_progress(&mut self) {
        if let Some(report) = self.progress
            && report.received_at.elapsed() >= SETTLING_TIME
        {
            self.etcd.revision = self.etcd.revision.max(report.revision);
        }
    }

    /// Returns `None` if nothing arrives within `timeout`.
    fn receive(&mut self, timeout: Duration) -> Result<Option<WatchResponse>, CallError> {
        let Some(stream) = &mut self.stream else { return Ok(None) };
        let Some(response) = stream.receive::<WatchResponse>(timeout)? else { return Ok(None) };
        if response.compact_revision > 0 {
            let why = "changes that the cluster lacks have been compacted";
            return Err(CallError::Refused(why.to_owned()));
        }
        if response.canceled {
            return Err(CallError::Transient(response.cancel_reason));
        }
        Ok(Some(response))
    }

    /// Queues the events of a response for the cluster, or notes it as a progress report.
    fn apply(&mut self, response: WatchResponse) -> Result<(), CliError> {
        let WatchResponse { header, created, fragment: is_continued, events, .. } = response;
        // The response that confirms a new watch has no events either, but says nothing about
        // progress.
        let is_progress_report = events.is_empty() && !created;
        self.progress = match header {
            Some(header) if is_progress_report => {
                Some(ProgressReport { revision: header.revision, received_at: Instant::now() })
            }
            _ => None,
        };

        let mut records = Vec::new();
        let mut lease_ids = Vec::new();
        // The last revision of which all events have arrived.
        let mut complete_revision = self.etcd.revision;
        for event in events {
            let Some(pair) = event.kv else { continue };
            // The events of a fragment's last revision may continue in the next fragment.
            complete_revision =
                if is_continued { pair.mod_revision.saturating_sub(1) } else { pair.mod_revision };
            lease_ids.push(pair.lease);
            let record = if event.r#type == EventType::Delete as i32 {
                Record { key: pair.key.to_vec(), value: Value::Absent, life: Life::Permanent }
            } else {
                self.etcd.record_of(pair)?
            };
            records.push(record);
        }
        // A lease must exist in the cluster before a key can be attached to it.
        self.etcd.leases.hold(lease_ids, self.context)?;
        for record in records {
            self.write(record)?;
        }
        self.etcd.revision = self.etcd.revision.max(complete_revision);
        Ok(())
    }

    /// Queues a change. Fails if the cluster can't hold its key or value.
    fn write(&mut self, record: Record) -> Result<(), CliError> {
        self.changes += 1;
        let Some(why) = self.probe.why_unfit(&record, Permission::ReadWrite)? else {
            return self.writer.write(record);
        };
        // The cluster can't have a key that is unfit for it, so there is nothing to delete.
        if record.value == Value::Absent {
            return Ok(());
        }
        let key = output::quoted_briefly(&record.key);
        let text = format!("the import stopped at a change of {key}: {why}");
        let hint = "the cluster lacks later changes; run the command again with --replace";
        Err(CliError::new(Code::TooLarge, text).hint(hint))
    }
}
