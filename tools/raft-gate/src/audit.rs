//! Audit events for denied requests and failed logins. The gate logs them and reports them to a
//! node, because the nodes see only the gate's address, and never see a failed login.
//!
//! [`record_denial`] logs an audit record immediately. During a flood, the throttle only counts
//! further records. The thread in `cluster/prober.rs` periodically calls [`log_summary_if_due`] to
//! log these counts, and [`report_to_node`].

use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use raft_client::Client;
use raft_model::{AuditActor, AuditKind, AuditRecord, Time};
use raft_ops::daemon::{AuditThrottle, log_rejection};
use raft_ops::metrics::Metric;
use raft_state::kv::is_valid_name;
use raft_wire::{AdminRequest, MAX_AUDIT_RECORDS};

/// The reasons for a failed login.
pub(crate) const UNKNOWN_TOKEN: &str = "no user has this token";
const TOKEN_USER_MISMATCH: &str = "the token belongs to another user";

/// Shared by all threads that serve clients, like the log itself.
static AUDIT_LOG: LazyLock<Mutex<AuditLog>> = LazyLock::new(Mutex::default);
/// The origin of the timestamps that are passed to the throttle.
static START_TIME: LazyLock<Instant> = LazyLock::new(Instant::now);

#[derive(Default)]
struct AuditLog {
    throttle: AuditThrottle,
    /// The records that were logged but not yet reported to a node. Records beyond
    /// [`MAX_AUDIT_RECORDS`] are only logged.
    unreported: Vec<AuditRecord>,
    /// The numbers of denied requests and of failed logins, indexed by [`AuditKind`].
    totals: [u64; 2],
}

impl AuditLog {
    fn log(&mut self, record: AuditRecord) {
        log_rejection(module_path!(), &[], &record);
        self.unreported.push(record);
        self.unreported.truncate(MAX_AUDIT_RECORDS);
    }

    fn log_summary(&mut self) {
        for record in self.throttle.take_summaries() {
            self.log(record);
        }
    }
}

fn lock_audit_log() -> MutexGuard<'static, AuditLog> {
    AUDIT_LOG.lock().unwrap_or_else(PoisonError::into_inner)
}

fn now() -> Time {
    Time::ZERO + START_TIME.elapsed()
}

/// Counts a denied request or a failed login, and logs it unless it is throttled. `user` is empty
/// for a client that hasn't logged in. `reason` must not quote the client's request, which may
/// contain secrets.
pub(crate) fn record_denial(kind: AuditKind, user: &str, address: &str, reason: &str) {
    let actor =
        AuditActor { user: user.to_owned(), address: address.to_owned(), via: String::new() };
    let mut audit_log = lock_audit_log();
    audit_log.totals[kind as usize] += 1;
    let record = AuditRecord { kind, actor, reason: reason.to_owned(), count: 1 };
    if let Some(record) = audit_log.throttle.admit(now(), record) {
        audit_log.log(record);
    }
}

/// Records a login with a wrong password. If that password is another user's token, `owner` is that user.
pub(crate) fn record_wrong_password(user_name: &[u8], address: &str, owner: Option<&str>) {
    // A client may send its token as the name by mistake. A token is too long for a valid name, so this
    // keeps it out of the log.
    let user_name = str::from_utf8(user_name)
        .ok()
        .filter(|user_name| is_valid_name(user_name))
        .unwrap_or_default();
    let reason = if owner.is_some() { TOKEN_USER_MISMATCH } else { UNKNOWN_TOKEN };
    record_denial(AuditKind::Login, user_name, address, reason);
}

/// Logs a summary of the throttled records, if one is due.
pub(crate) fn log_summary_if_due() {
    let mut audit_log = lock_audit_log();
    if audit_log.throttle.deadline().is_some_and(|deadline| deadline <= now()) {
        audit_log.log_summary();
    }
}

/// Logs a summary of the throttled records immediately, so that a shutdown doesn't lose them.
pub(crate) fn log_summary() {
    lock_audit_log().log_summary();
}

/// Sends a node the records that were logged since the last call. If that fails, they remain only
/// in the gate's log, because a retry might count them twice.
pub(crate) fn report_to_node(client: &mut Client) {
    let records = std::mem::take(&mut lock_audit_log().unreported);
    if !records.is_empty() {
        drop(client.admin_request(&AdminRequest::AuditReport(records)));
    }
}

pub(crate) fn metrics() -> Vec<(Metric, u64)> {
    let [denied_requests, failed_logins] = lock_audit_log().totals;
    vec![
        (Metric::GATE_DENIED_REQUESTS, denied_requests),
        (Metric::GATE_FAILED_LOGINS, failed_logins),
    ]
}
