//! Tests permissions with two clients: an admin that keeps changing a guest's roles, and the guest,
//! which keeps trying to read and write.
//!
//! All other clients in these simulations are admins. Entries and responses have log indexes, so
//! the log determines exactly which of the guest's requests were permitted.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BytesMut;
use raft_client::ClientAuth;
use raft_client::rules::HandshakeOptions;
use raft_model::{
    Batch, CertificateId, EntryHeader, EntryKind, EntryRef, Index, LogId, LogTime, StartNumber,
    Term,
};
use raft_state::kv::{
    AccessRight, Command, Machine, Operation, PermissionChange, Permissions, Query, Role, TokenHash,
};
use raft_state::machine::users::{Holder, Revocation};
use raft_wire::{Consistency, PERMISSION_DENIED, ReplyBody, RequestBody};

use super::connection::{ClientConnection, ConnectionEvent, Timer, endpoint};
use crate::simulation::host::sim_io::SharedNetwork;
use crate::simulation::network::SocketOwner;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::scenario::{Fault, Scenario};

const ADMIN_TOKEN: &[u8] = b"the token of root";

const GUEST_TOKEN: &[u8] = b"the token of guest";

/// The key that the guest reads and writes. Keys from "t" on have checks of their own.
const GUEST_KEY: &[u8] = b"visited";

/// How long an auth client waits for a response.
const RESPONSE_TIMEOUT_NANOS: u64 = 2_000_000_000;

/// Whether this simulation has users. It has none if committed data may be lost, since permissions
/// could be lost too.
pub(super) fn has_users(scenario: &Scenario) -> bool {
    // These check times, and the constant changes of permissions would hold up all writes.
    let checks_times = scenario.has_fault(Fault::Guards) || scenario.flows.is_some();
    let is_allowed = scenario.limits_data_loss && scenario.runs_store() && !checks_times;
    is_allowed && Random::stream(scenario.seed, "users").permille(250)
}

/// Returns the credentials of the ordinary clients, which are admins in a cluster with users.
pub(crate) fn client_auth(scenario: &Scenario) -> ClientAuth {
    if has_users(scenario) { token_auth(ADMIN_TOKEN) } else { ClientAuth::new() }
}

fn token_auth(token: &[u8]) -> ClientAuth {
    ClientAuth::new().token(token).expect("the token has a valid length")
}

/// Returns the changes that create the users and roles and then enable permissions.
fn setup_changes() -> [PermissionChange<'static>; 8] {
    let role = |rights: &[AccessRight]| {
        let mut role = Role::default();
        for right in rights {
            role.permit(GUEST_KEY, *right);
        }
        role
    };
    let token_hash = TokenHash::from_token;
    [
        PermissionChange::SetRole { name: "admin", role: Role::admin() },
        PermissionChange::SetRole { name: "reader", role: role(&[AccessRight::Read]) },
        PermissionChange::SetRole { name: "writer", role: role(&[AccessRight::Write]) },
        PermissionChange::SetUser { name: "root", roles: ["admin"].into() },
        PermissionChange::AddToken { user: "root", token: token_hash(ADMIN_TOKEN) },
        PermissionChange::SetUser { name: "guest", roles: [].into() },
        PermissionChange::AddToken { user: "guest", token: token_hash(GUEST_TOKEN) },
        PermissionChange::Enable { by: "root" },
    ]
}

/// The responses that the guest received, and the permission changes on which they depend.
#[derive(Debug, Default)]
pub(crate) struct AuthHistory {
    /// The user and role changes that any node had in its log, keyed by index and term.
    changes: BTreeMap<(Index, Term), Vec<u8>>,
    /// The last entry that any node had in its log.
    last_index: Index,
    /// The index of the last acknowledged permission change.
    last_acked_index: Index,
    /// The index of the acknowledged change that enabled permissions.
    enabled_at: Option<Index>,
    responses: Vec<GuestResponse>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum GuestResponse {
    /// The guest read the state after this entry.
    Read(Index),
    /// The guest's write became this entry.
    Write(Index),
    /// A linearizable or lease read was denied, based on a state between these two indexes.
    Denied { min_index: Index, max_index: Index },
}

impl AuthHistory {
    /// Records the entries that a node writes to its log.
    pub(crate) fn record_batches(&mut self, batches: &[Batch]) {
        for batch in batches {
            self.last_index = self.last_index.max(batch.last().index);
            let is_change = |entry: &EntryRef<'_>| entry.kind() == EntryKind::PERMISSIONS;
            for entry in batch.iter().filter(is_change) {
                let id = entry.id();
                self.changes.insert((id.index, id.term), entry.payload().to_vec());
            }
        }
    }

    /// Whether the state as of `index` enforces permissions, and so knows the admin.
    pub(crate) fn is_admin_known_at(&self, index: Index) -> bool {
        self.enabled_at.is_some_and(|enabled_at| enabled_at <= index)
    }

    /// Returns a violation if the guest received a response that contradicts the committed
    /// permissions.
    pub(crate) fn find_violation(
        &self,
        is_committed: impl Fn(Index, Term) -> bool,
    ) -> Option<String> {
        let mut state_machine = Machine::new();
        // The guest's rights over time, as (first index, may read, may write).
        let mut rights = vec![(Index::ZERO, true, true)];
        for ((index, term), payload) in &self.changes {
            if !is_committed(*index, *term) {
                continue;
            }
            // Only permission changes are replayed, so renumber them to form a log without gaps.
            let id = LogId::new(Term(1), state_machine.applied().index.next());
            let mut entry = BytesMut::new();
            let header = EntryHeader { kind: EntryKind::PERMISSIONS, id, time: LogTime(0) };
            header.encode(payload, &mut entry);
            let entry = EntryRef::read(&entry).expect("the entry was just encoded");
            state_machine
                .apply(entry, &mut BytesMut::new())
                .expect("the nodes have applied the same entry");
            let has_right = |right| guest_has_right(state_machine.permissions(), right);
            rights.push((*index, has_right(AccessRight::Read), has_right(AccessRight::Write)));
        }
        let position_at =
            |index: Index| rights.partition_point(|(min_index, ..)| *min_index <= index) - 1;
        self.responses.iter().find_map(|response| match *response {
            GuestResponse::Read(index) if !rights[position_at(index)].1 => {
                Some(format!("permissions: the guest read the state at {index} without permission"))
            }
            GuestResponse::Write(index) if !rights[position_at(index.previous())].2 => {
                Some(format!("permissions: the guest wrote entry {index} without permission"))
            }
            GuestResponse::Denied { min_index, max_index }
                if rights[position_at(min_index)..=position_at(max_index)]
                    .iter()
                    .all(|(_, may_read, _)| *may_read) =>
            {
                Some(format!(
                    "permissions: the guest was denied a read that every state from {min_index} \
                     to {max_index} permits"
                ))
            }
            _ => None,
        })
    }
}

fn guest_has_right(permissions: &Permissions, right: AccessRight) -> bool {
    let roles = permissions.user_roles("guest").unwrap_or_default();
    !permissions.is_enabled() || roles.iter().any(|role| role.permits_key(right, GUEST_KEY))
}

#[derive(Debug)]
struct PendingRequest {
    connection: ClientConnection,
    kind: AuthRequestKind,
    /// The last permission change that was acknowledged before the request.
    min_index: Index,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum AuthRequestKind {
    ChangePermissions,
    Write,
    Read(Consistency),
}

/// The admin or the guest. Each request uses a new connection, which may go to any node.
pub(crate) struct AuthClient {
    client_index: usize,
    is_admin: bool,
    /// Whether the admin also revokes certificates, which an old node couldn't read.
    revokes_certificates: bool,
    cluster_name: Option<&'static str>,
    node_count: u64,
    rng: Random,
    /// The most recent leader hint from a response.
    leader_hint: Option<u16>,
    /// The number of acknowledged changes, which selects the next setup change.
    completed_changes: usize,
    pending: Option<PendingRequest>,
    pub(crate) timer: Timer,
    /// Whether the client has stopped sending requests.
    pub(crate) is_done: bool,
}

impl AuthClient {
    /// Creates the admin and the guest, if the simulation has users. Their client indexes in the
    /// network start at `first_index`.
    pub(crate) fn create_all(scenario: &Scenario, first_index: usize) -> Vec<AuthClient> {
        let count = if has_users(scenario) { 2 } else { 0 };
        let new_client = |offset| AuthClient {
            client_index: first_index + offset,
            is_admin: offset == 0,
            revokes_certificates: scenario.has_fault(Fault::Upgrades),
            cluster_name: scenario.cluster_name(),
            node_count: scenario.initial_nodes as u64,
            rng: Random::stream(scenario.seed, &format!("visitor {offset}")),
            leader_hint: None,
            completed_changes: 0,
            pending: None,
            timer: Timer::default(),
            is_done: false,
        };
        (0..count).map(new_client).collect()
    }

    /// Handles the timer: sends a request, or abandons the pending one.
    pub(crate) fn handle_timeout(&mut self, network: &SharedNetwork, history: &AuthHistory) {
        if self.pending.take().is_some() {
            self.leader_hint = None;
            return self.schedule_next_request(network);
        }
        if self.is_done {
            return;
        }
        let (kind, body) = self.next_request();
        let random_node = self.rng.between(1, self.node_count) as u16;
        let is_read = matches!(kind, AuthRequestKind::Read(_));
        let node_id = self.leader_hint.filter(|_| !is_read).unwrap_or(random_node);
        let auth = token_auth(if self.is_admin { ADMIN_TOKEN } else { GUEST_TOKEN });
        let handshake = HandshakeOptions::new(self.cluster_name, StartNumber(1)).with_auth(&auth);
        let target = endpoint(node_id.into());
        let Some(mut connection) = ClientConnection::open(
            network,
            SocketOwner::Client(self.client_index),
            target,
            &handshake,
        ) else {
            return self.schedule_next_request(network);
        };
        connection.channel.queue_request(1, Duration::from_secs(1), body);
        self.pending =
            Some(PendingRequest { connection, kind, min_index: history.last_acked_index });
        self.timer.set(network.borrow().now + RESPONSE_TIMEOUT_NANOS);
    }

    fn next_request(&mut self) -> (AuthRequestKind, RequestBody) {
        let mut payload = BytesMut::new();
        if self.is_admin {
            let roles = [&[][..], &["reader"], &["writer"], &["reader", "writer"]];
            let roles = roles[self.rng.below(4) as usize].iter().copied().collect();
            let setup_change = setup_changes().into_iter().nth(self.completed_changes);
            let change = match setup_change {
                Some(change) => change,
                None if self.revokes_certificates && self.rng.permille(250) => {
                    let certificate = CertificateId::new(b"CA", &[self.rng.below(16) as u8]);
                    let holder = Holder::Unknown;
                    PermissionChange::RevokeCertificates(vec![Revocation { certificate, holder }])
                }
                None => PermissionChange::SetUser { name: "guest", roles },
            };
            change.encode(&mut payload);
            return (AuthRequestKind::ChangePermissions, RequestBody::Write(payload.freeze()));
        }
        if self.rng.permille(500) {
            let operation = Operation::Put { key: GUEST_KEY, value: b"v" };
            Command::Change { session: None, operation }.encode(&mut payload);
            return (AuthRequestKind::Write, RequestBody::Write(payload.freeze()));
        }
        let consistency = match self.rng.below(4) {
            0 => Consistency::Stale,
            1 => Consistency::Lease,
            _ => Consistency::Linearizable,
        };
        Query::Get { keys: vec![GUEST_KEY] }.encode(&mut payload);
        (
            AuthRequestKind::Read(consistency),
            RequestBody::Read { consistency, query: payload.freeze() },
        )
    }

    /// Handles a readiness event on a connection.
    pub(crate) fn on_readiness(
        &mut self,
        network: &SharedNetwork,
        connection_id: usize,
        history: &mut AuthHistory,
    ) {
        let Some(PendingRequest { ref mut connection, kind, min_index }) = self.pending else {
            return;
        };
        match connection.poll(connection_id) {
            None => return,
            Some(ConnectionEvent::Accepted) => {
                // The handshake has completed. Poll again, since the reply may have arrived too.
                return self.on_readiness(network, connection_id, history);
            }
            Some(ConnectionEvent::Reply(reply)) => {
                self.handle_response(kind, min_index, &reply.body, history)
            }
            // The outcome is unknown.
            Some(ConnectionEvent::Closed(_)) => self.leader_hint = None,
        }
        self.pending = None;
        self.schedule_next_request(network);
    }

    fn handle_response(
        &mut self,
        kind: AuthRequestKind,
        min_index: Index,
        reply: &ReplyBody,
        history: &mut AuthHistory,
    ) {
        if let ReplyBody::Refused { leader, .. } = reply {
            self.leader_hint =
                leader.as_ref().map(|leader| leader.id.number()).or(self.leader_hint);
        }
        match (kind, reply) {
            (AuthRequestKind::ChangePermissions, ReplyBody::Done { at, .. }) => {
                history.last_acked_index = history.last_acked_index.max(at.index);
                self.completed_changes += 1;
                if self.completed_changes == setup_changes().len() {
                    history.enabled_at = Some(at.index);
                }
            }
            (AuthRequestKind::Write, ReplyBody::Done { at, .. }) => {
                history.responses.push(GuestResponse::Write(at.index))
            }
            (AuthRequestKind::Read(_), ReplyBody::Answer { read_index, .. }) => {
                recorder::mark("world", "a guest is served");
                history.responses.push(GuestResponse::Read(*read_index));
            }
            (AuthRequestKind::Read(consistency), ReplyBody::Refused { text, .. })
                if text.starts_with(PERMISSION_DENIED) =>
            {
                recorder::mark("world", "a guest is refused");
                if consistency != Consistency::Stale {
                    history
                        .responses
                        .push(GuestResponse::Denied { min_index, max_index: history.last_index });
                }
            }
            _ => {}
        }
    }

    fn schedule_next_request(&mut self, network: &SharedNetwork) {
        let max_delay_nanos = if self.is_admin { 50_000_000 } else { 100_000_000 };
        let delay = self.rng.between(1_000_000, max_delay_nanos);
        self.timer.set(network.borrow().now + delay);
    }
}
