//! The thread that announces a gate (a proxy instance) with a Redis Sentinel port to the Raft
//! leader. The leader responds with the *roster*: the list of live gates, the first of which is the
//! Sentinel master.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use std::{io, thread};

use raft_client::{Client, ClientAuth, ClientError, Options, RejectionReason};
use raft_wire::{AdminRequest, Consistency, GateAnnouncement, GateInfo, GateRoster};

pub(crate) const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(200);

const OLD_LEADER_REASON: &str = "the leader is too old to list gates: upgrade the nodes";
const UNAUTHENTICATED_REASON: &str =
    "permissions are on, and the gate has neither a certificate nor a valid token";

/// The live gates, with the master first. `None` if no leader has responded within the timeout.
pub(crate) type RosterUpdate = Option<Vec<GateInfo>>;

/// Spawns the announcer thread.
///
/// The thread announces the gate only while its updates are being received. So a gate whose event
/// loop hangs, or has dropped the receiver, stops being the master.
pub(crate) fn spawn_announcer(
    announcement: GateAnnouncement,
    options: &Options,
    auth: &ClientAuth,
) -> io::Result<Receiver<RosterUpdate>> {
    // `patient: false` fails fast if no node can serve a request.
    let options = Options { patient: false, consistency: Consistency::Lease, ..options.clone() };
    let timeout = options.timeout;
    let setup = options.with_auth(auth);
    let (sender, receiver) = sync_channel(1);
    let announcer = Announcer { announcement, known_gates: Vec::new(), is_standalone: false };
    let run = move || announcer.run(Client::from_setup(setup), timeout, &sender);
    thread::Builder::new().name("announcer".to_owned()).spawn(run)?;
    Ok(receiver)
}

struct Announcer {
    announcement: GateAnnouncement,
    /// Empty until a leader has responded.
    known_gates: Vec<GateInfo>,
    /// Whether the leader can't list this gate, which then reports itself as the only one.
    is_standalone: bool,
}

impl Announcer {
    fn run(mut self, mut client: Client, timeout: Duration, sender: &SyncSender<RosterUpdate>) {
        let mut failing_since = None;
        loop {
            let first_attempt_at = failing_since.take().unwrap_or_else(Instant::now);
            match self.fetch_roster(&mut client) {
                Ok(roster) => self.apply_roster(roster),
                Err(error) if is_permanent_error(&error) => {
                    self.become_standalone(OLD_LEADER_REASON)
                }
                Err(_) => failing_since = Some(first_attempt_at),
            }
            let is_current = failing_since.is_none_or(|since| since.elapsed() < timeout);
            if sender.send(is_current.then(|| self.known_gates.clone())).is_err() {
                return;
            }
            thread::sleep(ANNOUNCE_INTERVAL);
        }
    }

    fn fetch_roster(&self, client: &mut Client) -> Result<GateRoster, ClientError> {
        // Any node accepts an admin request, but the announcement must reach the leader. This lease
        // read serves only to redirect the client there.
        client.known_users(&[])?;
        let response =
            client.admin_request(&AdminRequest::AnnounceGate(self.announcement.clone()))?;
        Ok(GateRoster::decode(&response).unwrap_or_default())
    }

    fn apply_roster(&mut self, GateRoster { is_complete, gates }: GateRoster) {
        if is_complete && gates.is_empty() {
            return self.become_standalone(UNAUTHENTICATED_REASON);
        }
        let position = |target: &GateInfo| gates.iter().position(|gate| gate.id == target.id);
        // A roster is incomplete until every gate has had time to announce itself to a new leader.
        // If a known gate is missing from such a roster, keep the previous one.
        if !is_complete && self.known_gates.iter().any(|gate| position(gate).is_none()) {
            return;
        }
        // A new leader restores the order of the gates from their ranks.
        self.announcement.rank = position(&self.announcement.gate)
            .map_or(GateAnnouncement::UNRANKED, |index| index as u8);
        self.known_gates = gates;
        self.is_standalone = false;
    }

    fn become_standalone(&mut self, reason: &str) {
        if !self.is_standalone {
            log::warn!(reason; "sentinel_alone");
        }
        self.known_gates = vec![self.announcement.gate.clone()];
        self.is_standalone = true;
    }
}

fn is_permanent_error(error: &ClientError) -> bool {
    let ClientError::Refused(rejection) = error else { return false };
    matches!(rejection.reason, RejectionReason::Node { code, .. } if !code.retry_safe())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gates(ids: &[u64]) -> Vec<GateInfo> {
        ids.iter().map(|&id| GateInfo { id, ..GateInfo::default() }).collect()
    }

    #[test]
    fn gate_is_removed_only_when_roster_is_complete() {
        let mut announcer = Announcer {
            announcement: GateAnnouncement::default(),
            known_gates: Vec::new(),
            is_standalone: false,
        };
        let mut apply = |is_complete, ids: &[u64]| {
            announcer.apply_roster(GateRoster { is_complete, gates: gates(ids) });
            (announcer.known_gates.clone(), announcer.announcement.rank)
        };
        // The local gate has id 0. `apply` returns the known gates and the local gate's position
        // among them.
        assert_eq!(apply(false, &[5, 0]), (gates(&[5, 0]), 1));
        assert_eq!(apply(false, &[0, 6]), (gates(&[5, 0]), 1));
        assert_eq!(apply(true, &[0, 6]), (gates(&[0, 6]), 0));
        assert_eq!(apply(true, &[]), (gates(&[0]), 0));
    }
}
