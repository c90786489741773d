//! Follows etcd with a watch that begins after the snapshot's revision.

use std::time::{Duration, Instant};

use raft_node::kv::KeyRange;

use super::grpc::{Problem, Stream};
use super::messages::{Empty, EventType, WatchCreateRequest, WatchRequest, WatchResponse};
use super::{Etcd, newest_revision, pages};
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::import::crew::Writer;
use crate::import::probe::Probe;
use crate::import::source::{Follower, Lag, Life, Record, Value};
use crate::output;

/// How long changes are applied before the lag is measured again.
const ROUND_TIME: Duration = Duration::from_millis(250);

/// Before 3.4.25, etcd may report progress ahead of changes that it hasn't sent yet. It sends such
/// changes every 100 ms, so a report only counts if none has followed for this long.
const SETTLING_TIME: Duration = Duration::from_millis(500);

struct Watch<'a> {
    etcd: &'a mut Etcd,
    context: &'a Context,
    writer: Writer<'a>,
    probe: Probe<'a>,
    stream: Option<Stream>,
    /// The revision that etcd says it has sent everything up to, and when it said so.
    progress: Option<(i64, Instant)>,
    changes: u64,
}

pub(super) fn follow(
    etcd: &mut Etcd,
    context: &Context,
    follower: &mut dyn Follower,
) -> Result<(), CliError> {
    let (writer, probe) = (Writer::start(context, etcd.connections)?, Probe::new(context));
    let mut watch =
        Watch { etcd, context, writer, probe, stream: None, progress: None, changes: 0 };
    let followed = watch.run(follower);
    followed.and(watch.writer.finish())
}

impl Watch<'_> {
    fn run(&mut self, follower: &mut dyn Follower) -> Result<(), CliError> {
        let (mut last, mut working_at) = (None, Instant::now());
        while last.is_none_or(|last| self.etcd.revision < last) {
            let is_stopped = follower.is_stopped();
            let Etcd { client, prefix, .. } = &mut *self.etcd;
            let newest = client.patiently(|client| newest_revision(client, prefix));
            let newest = newest.map_err(|problem| client.explain(problem))?;
            last = last.or(is_stopped.then_some(newest));
            let changes_before = self.changes;
            match self.round(newest)? {
                Ok(()) => working_at = Instant::now(),
                Err(Problem::Passing(_)) if working_at.elapsed() < self.etcd.client.timeout => {
                    (self.stream, self.progress) = (None, None);
                    self.etcd.client.disconnect();
                    std::thread::sleep(ROUND_TIME);
                    continue;
                }
                Err(problem) => return Err(self.etcd.client.explain(problem)),
            }
            self.writer.flush()?;
            // Revisions of other keys don't count, once etcd has said that it has no more to send.
            let is_idle = self.changes == changes_before && self.progress.is_some();
            let behind = if is_idle { 0 } else { newest.saturating_sub(self.etcd.revision).max(0) };
            follower.report(Lag {
                behind: behind.cast_unsigned(),
                unit: "revisions",
                changes: self.changes,
            });
            self.etcd.leases.sweep(&mut self.etcd.client, self.context)?;
        }
        Ok(())
    }

    /// Applies what arrives for a while. The inner error is etcd's.
    fn round(&mut self, newest: i64) -> Result<Result<(), Problem>, CliError> {
        let end = Instant::now() + ROUND_TIME;
        if let Err(problem) = self.ask(newest) {
            return Ok(Err(problem));
        }
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            match self.receive(left) {
                Ok(Some(response)) => self.apply(response)?,
                Ok(None) => {
                    let settled = self.progress.filter(|(_, at)| at.elapsed() >= SETTLING_TIME);
                    self.etcd.revision = self.etcd.revision.max(settled.map_or(0, |it| it.0));
                }
                Err(problem) => return Ok(Err(problem)),
            }
        }
        Ok(Ok(()))
    }

    /// Opens the watch, or asks how far it is if etcd has revisions that it hasn't shown.
    fn ask(&mut self, newest: i64) -> Result<(), Problem> {
        let Some(stream) = &mut self.stream else {
            let keys = KeyRange::prefix(&self.etcd.prefix);
            let (key, range_end) = pages::bounds(keys.from(), keys.to());
            let start_revision = self.etcd.revision.saturating_add(1);
            let create_request =
                Some(WatchCreateRequest { key, range_end, start_revision, fragment: true });
            let stream = self.stream.insert(self.etcd.client.open("Watch/Watch")?);
            return stream.send(&WatchRequest { create_request, progress_request: None });
        };
        let is_settled = self.progress.is_none_or(|(revision, _)| revision <= self.etcd.revision);
        match is_settled && self.etcd.revision < newest {
            true => stream
                .send(&WatchRequest { create_request: None, progress_request: Some(Empty {}) }),
            false => Ok(()),
        }
    }

    fn receive(&mut self, time: Duration) -> Result<Option<WatchResponse>, Problem> {
        match self.stream.as_mut().map_or(Ok(None), |stream| stream.receive(time))? {
            Some(WatchResponse { compact_revision: 1.., .. }) => Err(Problem::Refused(
                "changes that the cluster lacks have been compacted".to_owned(),
            )),
            Some(WatchResponse { canceled: true, cancel_reason, .. }) => {
                Err(Problem::Passing(cancel_reason))
            }
            response => Ok(response),
        }
    }

    fn apply(&mut self, response: WatchResponse) -> Result<(), CliError> {
        let WatchResponse { header, created, fragment, events, .. } = response;
        let is_progress = events.is_empty() && !created;
        self.progress = header.filter(|_| is_progress).map(|it| (it.revision, Instant::now()));
        let (mut records, mut leases) = (Vec::new(), Vec::new());
        let mut revision = self.etcd.revision;
        for (kind, pair) in events.into_iter().filter_map(|it| Some((it.r#type, it.kv?))) {
            // The last revision of a fragment may go on in the next one.
            revision = pair.mod_revision.saturating_sub(fragment.into());
            leases.push(pair.lease);
            records.push(match kind == EventType::Delete as i32 {
                true => {
                    Record { key: pair.key.to_vec(), value: Value::Absent, life: Life::Permanent }
                }
                false => self.etcd.record(pair)?,
            });
        }
        self.etcd.leases.hold(leases, self.context)?;
        records.into_iter().try_for_each(|record| self.write(record))?;
        self.etcd.revision = self.etcd.revision.max(revision);
        Ok(())
    }

    fn write(&mut self, record: Record) -> Result<(), CliError> {
        self.changes += 1;
        let Some(why) = self.probe.obstacle(&record, true)? else {
            return self.writer.write(record);
        };
        if record.value == Value::Absent {
            return Ok(());
        }
        let key = output::quoted_within(&record.key, 60);
        Err(CliError::new(
            Code::TooLarge,
            format!("the import stopped at a change of {key}: {why}"),
        )
        .hint("the cluster lacks later changes; run the command again with --replace"))
    }
}
