//! Follows etcd with a watch that starts after the snapshot's revision.
//!
//! Each round fetches etcd's latest revision, applies events for a while, and reports the lag. A
//! revision that changes only keys outside the prefix causes no event. So the watch also requests
//! *progress reports*, which give the revision up to which all events were sent.
//!
//! The `EtcdSource` holds the *imported revision*, up to which all changes were passed to the
//! writer. It advances with each applied event, and with each progress report that has *settled*:
//! no message has followed it for [`SETTLING_TIME`]. After a failure, a new watch resumes from that
//! revision.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use raft_commands::etcd::messages::{
    Empty, EventType, WatchCreateRequest, WatchRequest, WatchResponse,
};
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output;
use raft_state::kv::KeyRange;

use super::grpc::{GrpcStream, RpcError};
use super::{EtcdSource, fetch_latest_revision, paginator};
use crate::guard::WriteGuard;
use crate::probe::{Permission, RecordValidator};
use crate::source::{FollowObserver, ImportRecord, RecordExpiry, RecordValue, ReplicationLag};
use crate::writer::RecordWriter;

/// How long events are applied before the lag is measured again.
const ROUND_DURATION: Duration = Duration::from_millis(250);

/// Before 3.4.25, etcd may report progress ahead of events that it hasn't sent yet. It sends such
/// events every 100 ms, so a report is trusted only if none has followed for this long.
const SETTLING_TIME: Duration = Duration::from_millis(500);

const RESTART_HINT: &str =
    "the cluster lacks later changes; run the command again with --replace and its range";

struct EtcdWatcher<'a> {
    etcd: &'a mut EtcdSource,
    context: &'a Context,
    /// Queues the changes for the cluster. It is flushed after each successful round.
    writer: RecordWriter<'a>,
    /// Checks each change against the cluster's limits and the user's permissions.
    validator: RecordValidator<'a>,
    /// `None` until the watch is opened, and after it has failed.
    stream: Option<GrpcStream>,
    /// etcd's last message, if that was a progress report.
    progress_report: Option<ProgressReport>,
    /// How many events were applied.
    change_count: u64,
}

#[derive(Clone, Copy)]
struct ProgressReport {
    revision: i64,
    received_at: Instant,
}

/// Why a round has ended early.
enum RoundError {
    /// The watch has failed. A new one may succeed.
    Etcd(RpcError),
    /// An event can't be applied, which aborts the import.
    Apply(CliError),
}

/// Applies etcd's changes to the cluster until the operator stops the import.
pub(super) fn follow(
    etcd: &mut EtcdSource,
    context: &Context,
    guard: &Arc<WriteGuard>,
    observer: &mut dyn FollowObserver,
) -> Result<(), CliError> {
    let writer = RecordWriter::start(context, etcd.connection_count, guard)?;
    let validator = RecordValidator::new(context);
    let mut watcher = EtcdWatcher {
        etcd,
        context,
        writer,
        validator,
        stream: None,
        progress_report: None,
        change_count: 0,
    };
    let follow_result = watcher.run(observer);
    // Even after a failure, write all changes that preceded it.
    let finish_result = watcher.writer.finish();
    follow_result.and(finish_result)
}

impl EtcdWatcher<'_> {
    /// Runs until `observer` is stopped, and the cluster has every change that etcd had at that
    /// moment.
    fn run(&mut self, observer: &mut dyn FollowObserver) -> Result<(), CliError> {
        // etcd's revision when the operator stopped the import.
        let mut final_revision = None;
        let mut last_success = Instant::now();
        while final_revision.is_none_or(|end| self.etcd.imported_revision < end) {
            // Read the flag before querying etcd, so that the revision covers all writes before the
            // stop.
            let is_stopped = observer.is_stopped();
            let latest_revision = self.query_latest_revision()?;
            if is_stopped && final_revision.is_none() {
                final_revision = Some(latest_revision);
            }
            let changes_before = self.change_count;
            match self.run_round(latest_revision) {
                Ok(()) => last_success = Instant::now(),
                Err(RoundError::Etcd(RpcError::Transient(_)))
                    if last_success.elapsed() < self.etcd.client.timeout =>
                {
                    self.disconnect();
                    thread::sleep(ROUND_DURATION);
                    continue;
                }
                Err(RoundError::Etcd(error)) => return Err(self.etcd.client.to_cli_error(error)),
                Err(RoundError::Apply(error)) => return Err(error),
            }
            self.writer.flush()?;
            self.ensure_no_conflicts()?;
            observer.report_lag(self.lag(latest_revision, changes_before));
            // Check the next few leases, and revoke those that have expired in etcd.
            self.etcd.leases.sweep(&mut self.etcd.client, self.context)?;
        }
        Ok(())
    }

    /// Fails if etcd has changed a key that a client of the cluster has written.
    fn ensure_no_conflicts(&self) -> Result<(), CliError> {
        let conflicts = self.writer.stats().conflicts();
        let Some(description) = conflicts.describe_conflicts(false) else { return Ok(()) };
        Err(conflicts
            .to_error(format!("the import stopped: {description}"))
            .detail("a client has written to the cluster; --overwrite would undo that")
            .hint(RESTART_HINT))
    }

    /// Returns the lag after a round. `latest_revision` and `changes_before` are etcd's revision
    /// and the change count at the start of the round.
    fn lag(&self, latest_revision: i64, changes_before: u64) -> ReplicationLag {
        // If etcd has only reported progress, its later revisions concern other keys, and don't
        // count as lag.
        let is_idle = self.change_count == changes_before && self.progress_report.is_some();
        let missing_revisions = latest_revision.saturating_sub(self.etcd.imported_revision).max(0);
        let behind = if is_idle { 0 } else { missing_revisions.cast_unsigned() };
        ReplicationLag { behind, unit: "revisions", change_count: self.change_count }
    }

    fn query_latest_revision(&mut self) -> Result<i64, CliError> {
        let EtcdSource { client, prefix, .. } = &mut *self.etcd;
        let latest_revision = client.with_retries(|client| fetch_latest_revision(client, prefix));
        latest_revision.map_err(|error| client.to_cli_error(error))
    }

    fn disconnect(&mut self) {
        self.stream = None;
        self.progress_report = None;
        self.etcd.client.disconnect();
    }

    /// Applies the events that arrive during [`ROUND_DURATION`].
    fn run_round(&mut self, latest_revision: i64) -> Result<(), RoundError> {
        let deadline = Instant::now() + ROUND_DURATION;
        let send_result = if self.stream.is_none() {
            self.open_stream()
        } else {
            self.request_progress(latest_revision)
        };
        send_result.map_err(RoundError::Etcd)?;
        while let Some(remaining) = deadline.checked_duration_since(Instant::now()) {
            match self.receive(remaining).map_err(RoundError::Etcd)? {
                Some(response) => self.handle_response(response).map_err(RoundError::Apply)?,
                None => self.accept_settled_progress(),
            }
        }
        Ok(())
    }

    /// Opens a watch that begins with the first revision that the cluster lacks.
    fn open_stream(&mut self) -> Result<(), RpcError> {
        let range = KeyRange::prefix(&self.etcd.prefix);
        let create = WatchCreateRequest {
            key: paginator::range_start(range.start()),
            range_end: paginator::range_end(range.end()),
            start_revision: self.etcd.imported_revision.saturating_add(1),
            // etcd may then split a response that would be too large.
            fragment: true,
            ..Default::default()
        };
        let stream = self.etcd.client.open_stream("Watch/Watch")?;
        let stream = self.stream.insert(stream);
        stream.send(&WatchRequest { create_request: Some(create), ..Default::default() })
    }

    /// Requests a progress report if etcd has revisions that the watch hasn't delivered.
    fn request_progress(&mut self, latest_revision: i64) -> Result<(), RpcError> {
        let is_behind = self.etcd.imported_revision < latest_revision;
        // A new report would start the settling time again.
        let is_settling = self
            .progress_report
            .is_some_and(|report| report.revision > self.etcd.imported_revision);
        match &mut self.stream {
            Some(stream) if is_behind && !is_settling => stream
                .send(&WatchRequest { progress_request: Some(Empty {}), ..Default::default() }),
            _ => Ok(()),
        }
    }

    /// Advances the revision to that of the last progress report, if that has settled.
    fn accept_settled_progress(&mut self) {
        if let Some(report) = self.progress_report
            && report.received_at.elapsed() >= SETTLING_TIME
        {
            self.etcd.imported_revision = self.etcd.imported_revision.max(report.revision);
        }
    }

    /// Returns `None` if nothing arrives within `timeout`.
    fn receive(&mut self, timeout: Duration) -> Result<Option<WatchResponse>, RpcError> {
        let Some(stream) = &mut self.stream else { return Ok(None) };
        let Some(response) = stream.receive::<WatchResponse>(timeout)? else { return Ok(None) };
        if response.compact_revision > 0 {
            let reason = "changes that the cluster lacks have been compacted";
            return Err(RpcError::Permanent(reason.to_owned()));
        }
        if response.canceled {
            return Err(RpcError::Transient(response.cancel_reason));
        }
        Ok(Some(response))
    }

    /// Queues a response's events for the cluster, or records the response as a progress report.
    fn handle_response(&mut self, response: WatchResponse) -> Result<(), CliError> {
        let WatchResponse { header, created, fragment: is_continued, events, .. } = response;
        // The response that confirms a new watch has no events either, but says nothing about
        // progress.
        let is_progress_report = events.is_empty() && !created;
        self.progress_report = match header {
            Some(header) if is_progress_report => {
                Some(ProgressReport { revision: header.revision, received_at: Instant::now() })
            }
            _ => None,
        };

        let mut records = Vec::new();
        let mut lease_ids = Vec::new();
        // The last revision whose events have all arrived.
        let mut complete_revision = self.etcd.imported_revision;
        for event in events {
            let Some(kv) = event.kv else { continue };
            // The events of a fragment's last revision may continue in the next fragment.
            complete_revision =
                if is_continued { kv.mod_revision.saturating_sub(1) } else { kv.mod_revision };
            lease_ids.push(kv.lease);
            let record = if event.r#type == EventType::Delete as i32 {
                ImportRecord {
                    key: kv.key.to_vec(),
                    value: RecordValue::Absent,
                    expiry: RecordExpiry::Permanent,
                }
            } else {
                self.etcd.make_record(kv)?
            };
            records.push(record);
        }
        // A lease must exist in the cluster before a key can be attached to it.
        self.etcd.leases.ensure_granted(lease_ids, self.context)?;
        for record in records {
            self.write_record(record)?;
        }
        self.etcd.imported_revision = self.etcd.imported_revision.max(complete_revision);
        Ok(())
    }

    /// Queues a change. Fails if the cluster can't store its key or value.
    fn write_record(&mut self, record: ImportRecord) -> Result<(), CliError> {
        self.change_count += 1;
        let Some(reason) = self.validator.rejection_reason(&record, Permission::ReadWrite)? else {
            return self.writer.write(record);
        };
        // The cluster can't have a key that it would reject, so there is nothing to delete.
        if record.value == RecordValue::Absent {
            return Ok(());
        }
        let key = output::quote_short(&record.key);
        let message = format!("the import stopped at a change of {key}: {reason}");
        Err(CliError::new(ErrorCode::TooLarge, message).hint(RESTART_HINT))
    }
}
