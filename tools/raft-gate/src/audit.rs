//! Audit events for denied requests and failed logins. The gate logs them and reports them to a node,
//! because the nodes see only the gate's address, and never see a failed login.
//!
//! [`refused`] logs an event, an *incident*, at once. During a flood the throttle only counts further ones.
//! The thread that probes the cluster regularly calls [`log_summary_if_due`] for these counts, and [`report`].

use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use raft_client::Client;
use raft_model::{Actor, Incident, IncidentKind, Time};
use raft_ops::daemon::{Throttle, log_incident};
use raft_state::kv::is_name;
use raft_wire::{MAX_REPORTED, NodeQuestion};

use crate::metrics::Metric;

/// Why a login fails.
pub(crate) const UNKNOWN_TOKEN: &str = "no user has this token";
const OTHER_USER: &str = "the token belongs to another user";

/// All threads that serve clients share it, as they share the log.
static AUDIT: LazyLock<Mutex<Audit>> = LazyLock::new(Mutex::default);
/// The origin of the times that the throttle gets.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

#[derive(Default)]
struct Audit {
    throttle: Throttle,
    /// The incidents that were logged, but not yet reported to a node. Those beyond [`MAX_REPORTED`] are only
    /// logged.
    unreported: Vec<Incident>,
    /// The numbers of denied requests and of failed logins, indexed by [`IncidentKind`].
    totals: [u64; 2],
}

impl Audit {
    fn log(&mut self, incident: Incident) {
        log_incident(module_path!(), &[], &incident);
        self.unreported.push(incident);
        self.unreported.truncate(MAX_REPORTED);
    }

    fn log_summary(&mut self) {
        for incident in self.throttle.take_sums() {
            self.log(incident);
        }
    }
}

fn audit() -> MutexGuard<'static, Audit> {
    AUDIT.lock().unwrap_or_else(PoisonError::into_inner)
}

fn now() -> Time {
    Time::ZERO + START.elapsed()
}

/// Counts a refusal, and logs it unless it is throttled. `user` is empty for a client that hasn't logged in.
/// `reason` must not quote the client's request, which may hold secrets.
pub(crate) fn refused(kind: IncidentKind, user: &str, address: &str, reason: &str) {
    let actor = Actor { user: user.to_owned(), address: address.to_owned(), via: String::new() };
    let mut audit = audit();
    audit.totals[kind as usize] += 1;
    let incident = Incident { kind, actor, reason: reason.to_owned(), count: 1 };
    if let Some(incident) = audit.throttle.admit(now(), incident) {
        audit.log(incident);
    }
}

/// Records a login with a wrong password. If that password is another user's token, `owner` is that user.
pub(crate) fn wrong_password(name: &[u8], address: &str, owner: Option<&str>) {
    // A client may send its token as the name by mistake. A token is too long for a valid name, so this
    // keeps it out of the log.
    let name = str::from_utf8(name).ok().filter(|name| is_name(name)).unwrap_or_default();
    let reason = if owner.is_some() { OTHER_USER } else { UNKNOWN_TOKEN };
    refused(IncidentKind::Login, name, address, reason);
}

/// Logs a summary of the throttled refusals, if one is due.
pub(crate) fn log_summary_if_due() {
    let mut audit = audit();
    if audit.throttle.deadline().is_some_and(|at| at <= now()) {
        audit.log_summary();
    }
}

/// Logs that summary at once, so that a shutdown doesn't lose it.
pub(crate) fn log_summary() {
    audit().log_summary();
}

/// Tells a node what was logged since the last time. If that fails, only the gate's log has it: a second
/// attempt might count it twice.
pub(crate) fn report(client: &mut Client) {
    let incidents = std::mem::take(&mut audit().unreported);
    if !incidents.is_empty() {
        drop(client.ask_node(&NodeQuestion::Report(incidents)));
    }
}

pub(crate) fn metrics() -> Vec<Metric> {
    let [requests, logins] = audit().totals;
    vec![
        ("denied_requests_total", "Requests that were refused for lack of a permission.", requests),
        ("failed_logins_total", "Tokens, passwords and certificates that were refused.", logins),
    ]
}
