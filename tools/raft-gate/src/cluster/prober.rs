//! The thread that probes the leader, and logs when the cluster becomes available or unavailable.
//!
//! A *probe* is a linearizable read followed by a request for the leader's status. Its results go into
//! [`Cluster`]. The gate's [`audit`] events travel over the same connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use log::{info, warn};
use raft_client::{Access, Client, Failure, Options};
use raft_model::Configuration;
use raft_state::kv::FEATURE_LEVEL;
use raft_wire::{Consistency, StatusReply};

use super::anonymous::AdminCheck;
use super::continuity::Continuity;
use super::{Cluster, MUST_BE_UPGRADED, Obstacle, is_unsupported};
use crate::audit;
use crate::exit::Exit;

/// The pause between two probes of the cluster.
const PAUSE: Duration = Duration::from_secs(1);

/// The shorter pause after a failed probe, while the feature level can still rise, and while a member is
/// away. So the gate soon notices a new leader, level or address.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Starts the thread, which runs until the process ends.
pub(crate) fn spawn_prober(
    cluster: Arc<Cluster>,
    options: Options,
    access: Access,
    requires_login: bool,
) -> Result<(), Exit> {
    let run = move || Prober::new(cluster, options, &access, requires_login).run();
    let spawned = thread::Builder::new().name("cluster".to_owned()).spawn(run);
    spawned.map(drop).map_err(|error| Exit::System { what: "a thread", error })
}

struct Prober {
    cluster: Arc<Cluster>,
    client: Client,
    timeout: Duration,
    /// The cluster's name in raft.ini.
    expected_name: Option<String>,
    /// What was logged last. Only changes are logged.
    logged: Option<Availability>,
    continuity: Continuity,
    /// `None` if all clients must log in.
    admin_check: Option<AdminCheck>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Availability {
    Unavailable,
    /// The cluster lacks the feature level that the gate needs.
    Outdated,
    Available,
}

impl Prober {
    fn new(
        cluster: Arc<Cluster>,
        options: Options,
        access: &Access,
        requires_login: bool,
    ) -> Prober {
        // Like a write, a read with this consistency needs the leader itself.
        let options = Options { patient: false, consistency: Consistency::Lease, ..options };
        Prober {
            cluster,
            timeout: options.timeout,
            expected_name: options.cluster.clone(),
            client: Client::with(options.with(access)),
            logged: None,
            continuity: Continuity::default(),
            admin_check: (!requires_login).then(AdminCheck::default),
        }
    }

    fn run(mut self) {
        loop {
            audit::log_summary_if_due();
            let deadline = Instant::now() + self.timeout;
            match self.probe() {
                Ok(leader) => {
                    self.handle_success(&leader);
                    thread::sleep(self.pause_after(&leader));
                }
                Err(obstacle) => {
                    self.handle_failure(obstacle, deadline);
                    thread::sleep(RETRY_PAUSE);
                }
            }
        }
    }

    /// The status of the leader, if it can commit writes.
    fn probe(&mut self) -> Result<Box<StatusReply>, Obstacle> {
        let status = self.confirm_leader().and_then(|()| self.client.status());
        let status = status.map_err(|failure| Obstacle::of_failure(&failure, &mut self.client))?;
        self.cluster.learn_majority(&status.configuration);
        self.cluster.learn_level(&status);
        if has_host_names(&status.configuration) {
            // Older nodes refuse this, and are then reached only by their names.
            drop(self.client.update_routes());
        }
        let Some(obstacle) = Obstacle::of_leader(&status) else { return Ok(status) };
        // Reads still work. So the gate still has denials to report.
        audit::report(&mut self.client);
        Err(obstacle)
    }

    /// Succeeds if the client reaches a leader that a majority follows.
    fn confirm_leader(&mut self) -> Result<(), Failure> {
        // Nodes may still name a leader that has just died. Only one that a majority follows answers a
        // linearizable read. This one needs no permission.
        match self.client.known_users(&[]) {
            Ok(seen) => self.continuity.answered(seen.read_index),
            // Nodes before version 0.3 know no users.
            Err(failure) if is_unsupported(&failure) => {}
            Err(failure) => {
                self.continuity.failed(&failure);
                return Err(failure);
            }
        }
        Ok(())
    }

    fn handle_success(&mut self, leader: &StatusReply) {
        self.cluster.health.note_success();
        if self.cluster.knows_level() {
            self.log_if_changed(&leader.cluster_name);
        }
        if let Some(admin_check) = &mut self.admin_check {
            admin_check.run_if_due(&mut self.client);
        }
        audit::report(&mut self.client);
    }

    fn handle_failure(&mut self, obstacle: Obstacle, deadline: Instant) {
        self.cluster.health.note_failure(obstacle, deadline);
        if let Err(obstacle) = self.cluster.health.check()
            && self.logged != Some(Availability::Unavailable)
        {
            warn!(reason:% = obstacle; "cluster_waits");
            self.logged = Some(Availability::Unavailable);
        }
    }

    /// Logs whether the cluster that has answered under this name is recent enough to serve the gate.
    fn log_if_changed(&mut self, name: &str) {
        let level = self.cluster.level();
        let needed = self.cluster.needed_level;
        let availability =
            if level < needed { Availability::Outdated } else { Availability::Available };
        if self.logged == Some(availability) {
            return;
        }
        self.logged = Some(availability);
        if availability == Availability::Outdated {
            warn!(name, level, needed, detail = MUST_BE_UPGRADED; "cluster_outdated");
        } else {
            info!(name, level; "cluster_serves");
        }
        if let Some(expected) = self.expected_name.as_deref().filter(|expected| *expected != name) {
            let detail = "the nodes belong to another cluster than the one that raft.ini names";
            warn!(name, expected, detail; "other_cluster");
        }
    }

    fn pause_after(&self, leader: &StatusReply) -> Duration {
        let is_member_away = leader.peers.iter().any(|peer| !peer.connected);
        let may_move = is_member_away && has_host_names(&leader.configuration);
        if may_move || !self.cluster.has_level(FEATURE_LEVEL) { RETRY_PAUSE } else { PAUSE }
    }
}

fn has_host_names(configuration: &Configuration) -> bool {
    configuration.members().iter().any(|member| member.address.parse::<SocketAddr>().is_err())
}
