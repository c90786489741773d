//! The cluster as a whole: whether it takes writes, and whether its version can do what the gate asks.

mod announcer;
mod continuity;
mod health;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use log::{info, warn};
use raft_node::client::{Access, Client, Failure, Options, Reason};
use raft_node::kv::FEATURE_LEVEL;
use raft_node::model::{Configuration, MemberRole};
use raft_node::wire::{
    Consistency, Intent, NodeQuestion, RefusalCause, RefusalCode, StatusReply, StatusRole,
};

pub(crate) use self::announcer::{ANNOUNCEMENT_PAUSE, Presence, announce};
use self::continuity::Continuity;
pub(crate) use self::health::{Health, Obstacle};
use crate::audit;
use crate::exit::Exit;

/// The lowest feature levels at which nodes understand everything that the gate sends for Redis clients,
/// and for etcd clients.
pub(crate) const REDIS_LEVEL: u32 = raft_node::kv::MAPS_LEVEL;
pub(crate) const ETCD_LEVEL: u32 = raft_node::etcd::LEVEL;

/// The pause between two probes of the cluster.
const PAUSE: Duration = Duration::from_secs(1);

/// The shorter pause after a failed probe, while the feature level can still rise, and while a member is
/// away. So the gate soon notices a new leader, level or address.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long the leader of a new cluster may take to propose the first feature level.
const FIRST_LEVEL_TIME: Duration = Duration::from_secs(5);

/// How often the gate asks whether its own user is an admin. Roles change while it runs.
const ADMIN_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Stands for the cluster's id until a node has reported it.
const UNKNOWN_ID: u64 = 0;

/// What the gate knows of the cluster. A thread probes the leader regularly, and keeps this up to date.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    pub(crate) health: Arc<Health>,
    needed_level: u32,
    /// The highest feature level that a node has told.
    level: AtomicU32,
    /// Whether a leader has told the level.
    knows_level: AtomicBool,
    /// The first 63 bits of the cluster's id, or [`UNKNOWN_ID`].
    id: AtomicU64,
    /// How many voters are a majority; 0 until a leader has told its members.
    majority: AtomicUsize,
}

/// The state of the cluster that the gate has logged last. Only changes are logged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Told {
    Nothing,
    Waits,
    Outdated,
    Serves,
}

impl Cluster {
    pub(crate) fn new(needed_level: u32) -> Cluster {
        Cluster { needed_level, ..Cluster::default() }
    }

    /// A cluster whose feature level the gate needn't ask for.
    pub(crate) fn at_level(needed_level: u32, level: u32) -> Cluster {
        Cluster { level: level.into(), knows_level: true.into(), ..Cluster::new(needed_level) }
    }

    /// A number that identifies the cluster. It has 63 bits, and is 0 until a node has told it.
    pub(crate) fn id(&self) -> u64 {
        self.id.load(Ordering::Relaxed)
    }

    /// Whether a node has told this feature level, or a higher one.
    pub(crate) fn has_level(&self, level: u32) -> bool {
        self.level.load(Ordering::Relaxed) >= level
    }

    pub(crate) fn knows_level(&self) -> bool {
        self.knows_level.load(Ordering::Acquire)
    }

    /// Takes the id and the feature level from the status of a node that has just answered a read as the leader.
    pub(crate) fn learn_level(&self, status: &StatusReply) {
        self.id.store(id_in(status), Ordering::Relaxed);
        // The level never falls, but a node reports a lower one until it has applied its log.
        self.level.fetch_max(status.feature_level, Ordering::Relaxed);
        if status.feature_level > 0 || stays_without_level(status) {
            self.knows_level.store(true, Ordering::Release);
        }
    }

    fn is_outdated(&self) -> bool {
        self.knows_level() && !self.has_level(self.needed_level)
    }

    /// How many nodes sync a write before it is acknowledged, if that is known.
    pub(crate) fn majority(&self) -> Option<usize> {
        Some(self.majority.load(Ordering::Relaxed)).filter(|majority| *majority > 0)
    }

    /// Takes the id from a node's status, unless it is known.
    pub(crate) fn learn_id(&self, status: &StatusReply) {
        let id = id_in(status);
        let _ = self.id.compare_exchange(UNKNOWN_ID, id, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Starts the thread that probes the cluster, and logs when it becomes available or unavailable.
    pub(crate) fn watch(
        cluster: Arc<Cluster>,
        options: Options,
        access: Access,
        requires_login: bool,
    ) -> Result<(), Exit> {
        let watch = move || cluster.watch_for_ever(options, &access, requires_login);
        let begun = thread::Builder::new().name("cluster".to_owned()).spawn(watch);
        begun.map(drop).map_err(|error| Exit::System { what: "a thread", error })
    }

    fn watch_for_ever(&self, options: Options, access: &Access, requires_login: bool) {
        let timeout = options.timeout;
        let expected_name = options.cluster.clone();
        // Like a write, a read with this consistency needs the leader itself.
        let options = Options { patient: false, consistency: Consistency::Lease, ..options };
        let mut client = Client::with(options.with(access));
        let mut told = Told::Nothing;
        let mut anonymous = (!requires_login).then(Anonymous::default);
        let mut continuity = Continuity::default();
        loop {
            let is_stopping = false;
            audit::sum_up(is_stopping);
            let deadline = Instant::now() + timeout;
            match self.probe(&mut client, &mut continuity) {
                Ok(status) => {
                    self.health.note_success();
                    told = self.note_status(&status, expected_name.as_deref(), told);
                    if let Some(anonymous) = &mut anonymous {
                        anonymous.check(&mut client);
                    }
                    audit::report(&mut client);
                    thread::sleep(self.pause_after(&status));
                }
                Err(obstacle) => {
                    self.health.note_failure(obstacle, deadline);
                    if let Err(obstacle) = self.health.check()
                        && told != Told::Waits
                    {
                        warn!(reason:% = obstacle; "cluster_waits");
                        told = Told::Waits;
                    }
                    thread::sleep(RETRY_PAUSE);
                }
            }
        }
    }

    fn pause_after(&self, leader: &StatusReply) -> Duration {
        let is_member_away = leader.peers.iter().any(|peer| !peer.connected);
        let may_move = is_member_away && has_host_names(&leader.configuration);
        if may_move || !self.has_level(FEATURE_LEVEL) { RETRY_PAUSE } else { PAUSE }
    }

    /// The status of the leader, if it can commit writes.
    fn probe(
        &self,
        client: &mut Client,
        continuity: &mut Continuity,
    ) -> Result<Box<StatusReply>, Obstacle> {
        let status = check_leader(client, continuity).and_then(|()| client.status());
        let status = status.map_err(|failure| Obstacle::of_failure(&failure, client))?;
        self.majority.store(majority_of(&status.configuration), Ordering::Relaxed);
        self.learn_level(&status);
        if has_host_names(&status.configuration) {
            // Older nodes refuse this, and are then reached only by their names.
            drop(client.update_routes());
        }
        let Some(obstacle) = Obstacle::of_leader(&status) else { return Ok(status) };
        // Reads still work. So the gate still has denials to report.
        audit::report(client);
        Err(obstacle)
    }

    /// Logs if the cluster's state differs from `told`. Returns the state that is logged now.
    fn note_status(&self, status: &StatusReply, expected: Option<&str>, told: Told) -> Told {
        if !self.knows_level() {
            return told;
        }
        let name = status.cluster_name.as_str();
        let level = self.level.load(Ordering::Relaxed);
        let is_outdated = level < self.needed_level;
        let state = if is_outdated { Told::Outdated } else { Told::Serves };
        if state == told {
            return told;
        }
        if is_outdated {
            warn!(name, level, needed = self.needed_level, detail = MUST_BE_UPGRADED; "cluster_outdated");
        } else {
            info!(name, level; "cluster_serves");
        }
        if let Some(expected) = expected.filter(|expected| *expected != name) {
            let detail = "the nodes belong to another cluster than the one that raft.ini names";
            warn!(name, expected, detail; "other_cluster");
        }
        state
    }

    /// What to do if the cluster is too old.
    pub(crate) fn advice(&self) -> Option<&'static str> {
        self.is_outdated().then_some(MUST_BE_UPGRADED)
    }

    /// If an outdated cluster has refused a request that it doesn't know, replaces the refusal's text by
    /// the advice to upgrade. Other failures are returned as they are.
    pub(crate) fn explain(&self, mut failure: Failure) -> Failure {
        if let Failure::Refused(refused) = &mut failure
            && let Reason::Node { code, text } = &mut refused.reason
            && [RefusalCode::BadRequest, RefusalCode::Unsupported, RefusalCode::NotYet]
                .contains(code)
            && !RefusalCause::of(*code, text).is_some_and(RefusalCause::is_denial)
            && let Some(advice) = self.advice()
        {
            // Trying again doesn't help.
            *code = RefusalCode::Unsupported;
            *text = advice.to_owned();
        }
        failure
    }
}

fn has_host_names(configuration: &Configuration) -> bool {
    configuration.members().iter().any(|member| member.address.parse::<SocketAddr>().is_err())
}

/// While the members change, this is the smaller one of the old and the new majority.
fn majority_of(configuration: &Configuration) -> usize {
    let count = |votes: fn(MemberRole) -> bool| {
        configuration.members().iter().filter(|member| votes(member.standing)).count()
    };
    let voters = count(MemberRole::votes_in_outgoing).min(count(MemberRole::votes_in_incoming));
    voters / 2 + 1
}

/// Whether a cluster at level 0 isn't just new. Before version 0.5, an absent member keeps it there.
fn stays_without_level(status: &StatusReply) -> bool {
    let has_had_time = status.role == StatusRole::Leader && status.role_for >= FIRST_LEVEL_TIME;
    has_had_time && status.applied == status.last
}

/// The first 63 of the 128 bits of the cluster's id.
fn id_in(status: &StatusReply) -> u64 {
    status.cluster.map_or(UNKNOWN_ID, |cluster| (cluster.0 >> 65) as u64)
}

/// The clients that don't log in. They act as the gate's own user.
#[derive(Default)]
struct Anonymous {
    /// The gate's user, if the gate has warned that it is an admin.
    admin: Option<String>,
    checked: Option<Instant>,
}

impl Anonymous {
    /// Warns if the gate's own user is an admin, since these clients then bypass all permissions.
    fn check(&mut self, client: &mut Client) {
        if self.checked.is_some_and(|checked| checked.elapsed() < ADMIN_CHECK_INTERVAL) {
            return;
        }
        self.checked = Some(Instant::now());
        let Ok(admin) = own_admin(client) else { return };
        if let Some(user) = admin.as_deref().filter(|_| admin != self.admin) {
            let detail = "clients that don't log in act as this admin, and may read and change all \
                          keys. Use --require-login, or give the gate a user of its own with \
                          --cert or --token-file";
            warn!(user, detail; "anonymous_admin");
        }
        self.admin = admin;
    }
}

/// The client's user, if permissions are on and it is an admin.
fn own_admin(client: &mut Client) -> Result<Option<String>, Failure> {
    let known = client.known_users(&[])?.answer;
    let Some(user) = known.client.filter(|_| known.is_enabled) else { return Ok(None) };
    // A user who may not change members is no admin. Asking that first avoids the audit event that a denied
    // `permissions()` would cause. Nodes before version 0.8 don't know the question.
    let denial = client.ask_node(&NodeQuestion::Permits(Intent::ChangeMembers));
    if denial.is_ok_and(|reason| !reason.is_empty()) {
        return Ok(None);
    }
    let roles = match client.permissions() {
        Err(failure) if failure.is_permission_denied() => return Ok(None),
        // A node with --ignore-permissions answers everybody.
        permissions => permissions?.answer.roles_of(&user).unwrap_or_default(),
    };
    Ok(roles.iter().any(|role| role.is_admin()).then_some(user))
}

pub(crate) const MUST_BE_UPGRADED: &str = concat!(
    "the cluster must be upgraded: run raft ",
    env!("CARGO_PKG_VERSION"),
    " or later on every node, have all of them up, and remove MaxFeatureLevel if it is set; \
     `raft-ctl status` shows which of these is missing"
);

/// Succeeds if the client reaches a leader that a majority follows.
fn check_leader(client: &mut Client, continuity: &mut Continuity) -> Result<(), Failure> {
    // Nodes may still name a leader that has just died. Only one that a majority follows answers a
    // linearizable read. This one needs no permission.
    match client.known_users(&[]) {
        // Nodes before version 0.3 know no users.
        Err(failure) if is_unsupported(&failure) => Ok(()),
        known => known
            .map(|seen| continuity.answered(seen.read_index))
            .inspect_err(|failure| continuity.failed(failure)),
    }
}

pub(crate) fn is_unsupported(failure: &Failure) -> bool {
    let Failure::Refused(refused) = failure else { return false };
    matches!(refused.reason, Reason::Node { code: RefusalCode::Unsupported, .. })
}

/// Closes these sessions, so that the cluster no longer remembers them. The result disconnects when
/// that is done.
pub(crate) fn close_sessions(options: Options, sessions: Vec<(Access, Vec<u8>)>) -> Receiver<()> {
    let (done, closed) = channel();
    let close = move || {
        // The receiver disconnects when this is dropped, at the end of the thread.
        let _done = done;
        let until = Instant::now() + options.timeout;
        for of_user in sessions.chunk_by(|(one, _), (other, _)| one == other) {
            let timeout = until.saturating_duration_since(Instant::now());
            let options = Options { timeout, ..options.clone() };
            let mut client = Client::with(options.with(&of_user[0].0));
            let mut names = of_user.iter().map(|(_, name)| name);
            if let Err(failure) = names.try_for_each(|name| client.end_session(name).map(drop)) {
                let detail = "the cluster closes them when they were idle for their timeout";
                warn!(reason:% = failure, detail; "sessions_left");
                if Instant::now() >= until {
                    return;
                }
            }
        }
    };
    // Without a thread, the sessions expire by themselves.
    let _ = thread::Builder::new().name("sessions".to_owned()).spawn(close);
    closed
}

#[cfg(test)]
mod tests {
    use raft_node::client::Refused;
    use raft_node::wire::PERMISSION_DENIED;

    use super::*;

    #[test]
    fn an_old_cluster_is_not_the_reason_why_a_user_lacks_a_permission() {
        let cluster = Cluster::at_level(ETCD_LEVEL, 1);
        let explained = |text: &str| {
            let reason = Reason::Node { code: RefusalCode::Unsupported, text: text.to_owned() };
            let refused = Refused { reason, tried: Vec::new() };
            cluster.explain(Failure::Refused(Box::new(refused))).to_string()
        };
        let denied = format!("{PERMISSION_DENIED}user bot may not read \"cat/1\"");
        assert!(explained(&denied).contains(&denied));
        assert!(explained("the command needs feature level 5").contains(MUST_BE_UPGRADED));
    }
}
