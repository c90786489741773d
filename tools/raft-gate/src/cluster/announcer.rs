//! The thread that announces a gate with a Redis Sentinel port to the Raft leader. The leader
//! responds with the roster, whose first gate is the Sentinel master.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::time::{Duration, Instant};
use std::{io, thread};

use raft_client::{Client, ClientAuth, ClientError, Options};
use raft_wire::{AdminRequest, Consistency, GateAnnouncement, GateInfo, GateRoster};

pub(crate) const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(200);

/// Clients can make the gate announce itself early, but not more often than this.
const MIN_ANNOUNCE_INTERVAL: Duration = Duration::from_millis(5);

/// How long a master waits until the leader knows that it stops or restarts.
const DEPARTURE_TIMEOUT: Duration = Duration::from_millis(500);

const UNAUTHENTICATED_REASON: &str =
    "permissions are on, and the gate has neither a certificate nor a valid token";

/// The result of one announcement.
pub(crate) struct RosterUpdate {
    /// The live gates, with the master first. `None` if no leader has responded within the timeout.
    pub(crate) gates: Option<Vec<GateInfo>>,
    /// Whether the leader's response to this announcement listed the master.
    pub(crate) is_master_confirmed: bool,
    /// The number of the last refresh that was requested before the announcement was sent.
    pub(crate) refresh: u64,
}

/// Makes the thread announce the gate now.
#[derive(Clone, Copy, Default)]
struct RefreshRequest {
    number: u64,
    /// Replaces the gate's rank from now on.
    departure_rank: Option<u8>,
}

/// The event loop's end of the announcer thread.
pub(crate) struct AnnouncerHandle {
    updates: Receiver<RosterUpdate>,
    requests: Sender<RefreshRequest>,
    last_request: RefreshRequest,
}

impl AnnouncerHandle {
    pub(crate) fn poll_update(&self) -> Option<RosterUpdate> {
        self.updates.try_recv().ok()
    }

    /// Requests the refresh with this number, unless that has been done.
    pub(crate) fn request_refresh(&mut self, number: u64) {
        if number > self.last_request.number {
            self.last_request.number = number;
            // The thread runs for as long as this handle exists.
            let _ = self.requests.send(self.last_request);
        }
    }

    /// Tells the leader with the new refresh `number` that this master stops or restarts. Blocks for
    /// the round trip, because clients ask the other gates as soon as this one disconnects them.
    pub(crate) fn announce_departure(&mut self, rank: u8, number: u64) {
        self.last_request.departure_rank = Some(rank);
        self.request_refresh(number);
        let deadline = Instant::now() + DEPARTURE_TIMEOUT;
        let next = || self.updates.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        while next().is_ok_and(|update| update.refresh < number) {}
    }
}

/// Spawns the announcer thread.
///
/// The thread announces the gate only while its updates are being received. So a gate whose event
/// loop hangs, or has dropped the handle, stops being the master.
pub(crate) fn spawn_announcer(
    announcement: GateAnnouncement,
    options: &Options,
    auth: &ClientAuth,
) -> io::Result<AnnouncerHandle> {
    // `patient: false` fails fast if no node can serve a request.
    let options = Options { patient: false, consistency: Consistency::Lease, ..options.clone() };
    let timeout = options.timeout;
    // The gate speaks for itself here, even if it is an admin.
    let setup = options.with_auth(&auth.clone().anonymous_clients(None));
    let (update_tx, updates) = sync_channel(1);
    let (requests, request_rx) = channel();
    let announcer = Announcer { announcement, known_gates: Vec::new(), is_standalone: false };
    let run = move || announcer.run(Client::from_setup(setup), timeout, &update_tx, &request_rx);
    thread::Builder::new().name("announcer".to_owned()).spawn(run)?;
    Ok(AnnouncerHandle { updates, requests, last_request: RefreshRequest::default() })
}

struct Announcer {
    announcement: GateAnnouncement,
    /// Empty until a leader has responded.
    known_gates: Vec<GateInfo>,
    /// Whether the leader can't list this gate, which then reports itself as the only one.
    is_standalone: bool,
}

impl Announcer {
    fn run(
        mut self,
        mut client: Client,
        timeout: Duration,
        updates: &SyncSender<RosterUpdate>,
        requests: &Receiver<RefreshRequest>,
    ) {
        let mut request = RefreshRequest::default();
        let mut failing_since = None;
        loop {
            let first_attempt_at = failing_since.take().unwrap_or_else(Instant::now);
            self.announcement.rank = request.departure_rank.unwrap_or(self.announcement.rank);
            let is_master_confirmed = match self.fetch_roster(&mut client) {
                Ok(roster) => self.apply_roster(roster),
                Err(_) => {
                    failing_since = Some(first_attempt_at);
                    false
                }
            };
            let is_current = failing_since.is_none_or(|since| since.elapsed() < timeout);
            let gates = is_current.then(|| self.known_gates.clone());
            if updates
                .send(RosterUpdate { gates, is_master_confirmed, refresh: request.number })
                .is_err()
            {
                return;
            }
            thread::sleep(MIN_ANNOUNCE_INTERVAL);
            match requests.recv_timeout(ANNOUNCE_INTERVAL - MIN_ANNOUNCE_INTERVAL) {
                Ok(first) => request = requests.try_iter().last().unwrap_or(first),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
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

    /// Returns whether the leader vouches for the first of `known_gates`.
    fn apply_roster(&mut self, GateRoster { is_complete, gates }: GateRoster) -> bool {
        if is_complete && gates.is_empty() {
            self.become_standalone(UNAUTHENTICATED_REASON);
            return true;
        }
        let position = |target: &GateInfo| gates.iter().position(|gate| gate.id == target.id);
        // A roster is incomplete until every gate has had time to announce itself to a new leader.
        // If a known gate is missing from such a roster, keep the previous one.
        if !is_complete && self.known_gates.iter().any(|gate| position(gate).is_none()) {
            return self.known_gates.first().and_then(position).is_some();
        }
        // A new leader restores the order of the gates from their ranks.
        self.announcement.rank = position(&self.announcement.gate)
            .map_or(GateAnnouncement::UNRANKED, |index| index as u8);
        self.known_gates = gates;
        self.is_standalone = false;
        !self.known_gates.is_empty()
    }

    fn become_standalone(&mut self, reason: &str) {
        if !self.is_standalone {
            gate_event!(SentinelAlone; reason);
        }
        self.known_gates = vec![self.announcement.gate.clone()];
        self.is_standalone = true;
    }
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
