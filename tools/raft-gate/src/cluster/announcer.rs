//! The thread that announces a gate with a Sentinel port to the leader, and learns of the other gates.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use std::{io, thread};

use raft_client::{Access, Client, Failure, Options, Reason};
use raft_wire::{Announcement, Consistency, ListedGate, NodeQuestion, Roster};

/// The pause between two announcements.
pub(crate) const ANNOUNCEMENT_PAUSE: Duration = Duration::from_millis(200);

const OLD_LEADER: &str = "the leader is too old to list gates: upgrade the nodes";
const ANONYMOUS: &str =
    "permissions are on, and the gate has neither a certificate nor a valid token";

/// The gates that are present, the master first. `None` if no leader has answered within the timeout.
pub(crate) type Presence = Option<Vec<ListedGate>>;

/// Starts the thread.
///
/// It announces the gate only while its results are received. So a gate whose event loop hangs, or has
/// dropped the receiver, ceases to be the master.
pub(crate) fn announce(
    own: Announcement,
    options: &Options,
    access: &Access,
) -> io::Result<Receiver<Presence>> {
    let options = Options { patient: false, consistency: Consistency::Lease, ..options.clone() };
    let timeout = options.timeout;
    let setup = options.with(access);
    let (sender, receiver) = sync_channel(1);
    let announcer = Announcer { own, known: Vec::new(), is_alone: false };
    let run = move || announcer.run(Client::with(setup), timeout, &sender);
    thread::Builder::new().name("announcer".to_owned()).spawn(run)?;
    Ok(receiver)
}

struct Announcer {
    own: Announcement,
    /// Empty until a leader has answered.
    known: Vec<ListedGate>,
    /// Whether the leader doesn't list this gate.
    is_alone: bool,
}

impl Announcer {
    fn run(mut self, mut client: Client, timeout: Duration, sender: &SyncSender<Presence>) {
        let mut failing_since = None;
        loop {
            let began = failing_since.take().unwrap_or_else(Instant::now);
            match self.ask(&mut client) {
                Ok(roster) => self.adopt(roster),
                Err(failure) if is_final(&failure) => self.stand_alone(OLD_LEADER),
                Err(_) => failing_since = Some(began),
            }
            let is_current = failing_since.is_none_or(|since| since.elapsed() < timeout);
            if sender.send(is_current.then(|| self.known.clone())).is_err() {
                return;
            }
            thread::sleep(ANNOUNCEMENT_PAUSE);
        }
    }

    fn ask(&self, client: &mut Client) -> Result<Roster, Failure> {
        // Any node takes a question, but this read brings the client to the leader.
        client.known_users(&[])?;
        let answer = client.ask_node(&NodeQuestion::Roster(self.own.clone()))?;
        Ok(Roster::decode(&answer).unwrap_or_default())
    }

    fn adopt(&mut self, Roster { is_complete, gates }: Roster) {
        if is_complete && gates.is_empty() {
            return self.stand_alone(ANONYMOUS);
        }
        let index_of = |wanted: &ListedGate| gates.iter().position(|gate| gate.id == wanted.id);
        // A gate that a new leader lacks may still be on its way there.
        if !is_complete && self.known.iter().any(|gate| index_of(gate).is_none()) {
            return;
        }
        self.own.rank =
            index_of(&self.own.gate).map_or(Announcement::NEWCOMER, |index| index as u8);
        self.known = gates;
        self.is_alone = false;
    }

    fn stand_alone(&mut self, reason: &str) {
        if !self.is_alone {
            log::warn!(reason; "sentinel_alone");
        }
        self.known = vec![self.own.gate.clone()];
        self.is_alone = true;
    }
}

fn is_final(failure: &Failure) -> bool {
    let Failure::Refused(refused) = failure else { return false };
    matches!(refused.reason, Reason::Node { code, .. } if !code.retry_safe())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gates(ids: &[u64]) -> Vec<ListedGate> {
        ids.iter().map(|&id| ListedGate { id, ..ListedGate::default() }).collect()
    }

    #[test]
    fn a_gate_is_missed_only_when_the_roster_is_complete() {
        let mut announcer =
            Announcer { own: Announcement::default(), known: Vec::new(), is_alone: false };
        let mut adopt = |is_complete, ids: &[u64]| {
            announcer.adopt(Roster { is_complete, gates: gates(ids) });
            (announcer.known.clone(), announcer.own.rank)
        };
        assert_eq!(adopt(false, &[5, 0]), (gates(&[5, 0]), 1));
        assert_eq!(adopt(false, &[0, 6]), (gates(&[5, 0]), 1));
        assert_eq!(adopt(true, &[0, 6]), (gates(&[0, 6]), 0));
        assert_eq!(adopt(true, &[]), (gates(&[0]), 0));
    }
}
