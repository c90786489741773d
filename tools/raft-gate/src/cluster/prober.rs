//! The thread that probes the leader, and logs when the cluster becomes available or unavailable.
//!
//! A *probe* is a linearizable read followed by a request for the leader's status. Its results go
//! into [`ClusterInfo`]. The [`audit`] events of the gate travel over the same connection.

use std::mem;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use raft_client::{Client, ClientAuth, ClientError, Options};
use raft_model::Configuration;
use raft_model::feature_level::{MIN_FEATURE_LEVEL, UPGRADE_ADVICE};
use raft_wire::{Consistency, HelloRejection, StatusReply};

use super::data_loss::DataLossDetector;
use super::health::UnreachableLeader;
use super::{ClusterInfo, HealthError, own_user};
use crate::audit;
use crate::exit::ExitReason;
use crate::login_policy::LoginPolicy;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The interval after a failed probe, while a new cluster has no feature level, and while a member is
/// disconnected. It lets the gate notice a new leader or address quickly.
const FAST_PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// Spawns the prober thread, which runs until the process exits.
pub(crate) fn spawn_prober(
    cluster: Arc<ClusterInfo>,
    options: Options,
    auth: ClientAuth,
    login_policy: LoginPolicy,
) -> Result<(), ExitReason> {
    let run = move || Prober::new(cluster, options, &auth, login_policy).run();
    let spawned = thread::Builder::new().name("cluster".to_owned()).spawn(run);
    spawned.map(drop).map_err(|error| ExitReason::System { action: "spawn a thread", error })
}

struct Prober {
    cluster: Arc<ClusterInfo>,
    client: Client,
    auth: ClientAuth,
    timeout: Duration,
    /// The availability that was logged last. Only changes are logged.
    last_logged: Option<Availability>,
    has_logged_other_name: bool,
    data_loss_detector: DataLossDetector,
    login_policy: LoginPolicy,
}

#[derive(PartialEq, Eq, Debug)]
enum Availability {
    /// An unreachable leader needs another remedy than a missing one, so a change of it is logged.
    Unavailable(Option<UnreachableLeader>),
    /// The cluster is below the lowest feature level.
    Outdated,
    Available,
}

impl Prober {
    fn new(
        cluster: Arc<ClusterInfo>,
        options: Options,
        auth: &ClientAuth,
        login_policy: LoginPolicy,
    ) -> Prober {
        // Like a write, a lease read needs the leader itself. `patient: false` fails fast if no
        // node can serve a request.
        let options = Options { patient: false, consistency: Consistency::Lease, ..options };
        Prober {
            cluster,
            timeout: options.timeout,
            client: Client::from_setup(options.with_auth(auth)),
            auth: auth.clone(),
            last_logged: None,
            has_logged_other_name: false,
            data_loss_detector: DataLossDetector::default(),
            login_policy,
        }
    }

    fn run(mut self) {
        loop {
            audit::log_summary_if_due();
            let deadline = Instant::now() + self.timeout;
            match self.probe() {
                Ok(leader_status) => {
                    self.handle_success(&leader_status);
                    thread::sleep(self.next_probe_delay(&leader_status));
                }
                Err(error) => {
                    self.handle_failure(error, deadline);
                    thread::sleep(FAST_PROBE_INTERVAL);
                }
            }
        }
    }

    /// The status of the leader, if it can commit writes.
    fn probe(&mut self) -> Result<Box<StatusReply>, HealthError> {
        let status = self.confirm_leader().and_then(|()| self.client.status());
        // Level 0 is that of a new cluster. The oldest releases don't know the leader's read.
        let is_old_release =
            self.client.node_feature_level().is_some_and(|level| level < MIN_FEATURE_LEVEL);
        let level = status.as_ref().map_or(0, |status| status.feature_level);
        if is_old_release || (1..MIN_FEATURE_LEVEL).contains(&level) {
            self.log_outdated_cluster();
            return Err(HealthError::Outdated);
        }
        let status = status
            .map_err(|error| HealthError::diagnose(&error, self.client.options(), &self.auth))?;
        self.cluster.update_quorum_size(&status.configuration);
        self.cluster.update_id(&status);
        if has_host_names(&status.configuration) {
            // Fetch the members' IP addresses, in case DNS is stale. A failure leaves the names.
            drop(self.client.update_routes());
        }
        let Some(error) = HealthError::from_leader_status(&status) else { return Ok(status) };
        // Reads still work, so the gate may still have denials to report.
        audit::report_to_node(&mut self.client);
        Err(error)
    }

    /// Succeeds if the client reaches a leader that a majority follows.
    fn confirm_leader(&mut self) -> Result<(), ClientError> {
        // Nodes may still report a leader that has just died. Only a leader that a majority follows
        // serves a linearizable read. This particular read needs no permission.
        let mut users = None;
        let read = || {
            let response = self.client.known_users(&[])?;
            self.cluster.set_permissions_enabled(response.answer.is_enabled);
            users = Some(response.answer);
            Ok(response.read_index)
        };
        match self.cluster.served_index.run_probe(read) {
            Ok(read_index) => self.data_loss_detector.on_probe_success(read_index),
            Err(error) => {
                self.data_loss_detector.on_probe_error(&error);
                self.log_other_name(&error);
                return Err(error);
            }
        }
        let was_admin = self.cluster.is_gate_admin();
        // After an error, the previous result stays until the next probe.
        if self.login_policy == LoginPolicy::Automatic
            && let Some(users) = users
            && let Ok(is_admin) = own_user::is_admin(&mut self.client, &users, was_admin)
        {
            self.cluster.set_gate_admin(is_admin);
        }
        Ok(())
    }

    fn handle_success(&mut self, leader_status: &StatusReply) {
        self.cluster.health.record_success();
        self.has_logged_other_name = false;
        if leader_status.feature_level > 0 {
            self.log_available_cluster(leader_status);
        }
        audit::report_to_node(&mut self.client);
    }

    fn handle_failure(&mut self, error: HealthError, deadline: Instant) {
        let is_logged = error == HealthError::Outdated;
        self.cluster.health.record_failure(error, deadline);
        let availability = Availability::Unavailable(self.cluster.health.unreachable_leader());
        if let Err(error) = self.cluster.health.check_writable()
            && !is_logged
            && self.last_logged.as_ref() != Some(&availability)
        {
            gate_event!(ClusterWaits; reason:% = error);
            self.last_logged = Some(availability);
        }
    }

    fn log_other_name(&mut self, error: &ClientError) {
        if let Some((HelloRejection::WRONG_NAME, text)) = error.handshake_rejection()
            && !mem::replace(&mut self.has_logged_other_name, true)
        {
            let expected = self.client.options().cluster.as_deref().unwrap_or_default();
            gate_event!(OtherCluster; expected, detail = text);
        }
    }

    fn log_outdated_cluster(&mut self) {
        if self.last_logged != Some(Availability::Outdated)
            && let Ok(status) = self.client.status()
        {
            self.last_logged = Some(Availability::Outdated);
            let (name, level) = (status.cluster_name.as_str(), status.feature_level);
            let needed = MIN_FEATURE_LEVEL;
            gate_event!(ClusterOutdated; name, level, needed, detail = UPGRADE_ADVICE);
        }
    }

    fn log_available_cluster(&mut self, leader_status: &StatusReply) {
        if self.last_logged.replace(Availability::Available) == Some(Availability::Available) {
            return;
        }
        let (name, level) = (leader_status.cluster_name.as_str(), leader_status.feature_level);
        gate_event!(ClusterServes; name, level);
    }

    fn next_probe_delay(&self, leader_status: &StatusReply) -> Duration {
        let has_disconnected_member = leader_status.peers.iter().any(|peer| !peer.connected);
        let may_change_address =
            has_disconnected_member && has_host_names(&leader_status.configuration);
        if may_change_address || leader_status.feature_level == 0 {
            FAST_PROBE_INTERVAL
        } else {
            PROBE_INTERVAL
        }
    }
}

fn has_host_names(configuration: &Configuration) -> bool {
    configuration.members().iter().any(|member| member.address.parse::<SocketAddr>().is_err())
}
