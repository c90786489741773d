//! The log events that explain elections. The parent module describes `event!` and rate limiting.

use std::time::Duration;

use raft_consensus::{Event, VoterCount};
use raft_model::Time;
use raft_model::events::{LogEvent, log_event};
use raft_ops::daemon::TEXT_ONLY_TARGET;
use raft_wire::cause_text::format_node_ids;

use super::{EventLogger, REPEAT_INTERVAL};

/// How long the number of reachable voters must be stable before it is logged. A starting node
/// connects to its peers sooner.
const MINORITY_LOG_DELAY: Duration = Duration::from_secs(1);

impl EventLogger {
    /// Logs that too few voters are reachable: after each change, and then every ten seconds.
    pub(crate) fn log_minority(&mut self, now: Time, reachable: Option<VoterCount>) {
        let previous = self.minority.take();
        let Some(reachable) = reachable else { return };
        let unchanged = previous.filter(|(previous, _)| *previous == reachable);
        let mut due_at = unchanged.map_or(now + MINORITY_LOG_DELAY, |(_, due_at)| due_at);
        if due_at <= now {
            event!(self, NoQuorum, target: TEXT_ONLY_TARGET; reachable = reachable.to_string(),
                needed = reachable.format_majority());
            due_at = now + REPEAT_INTERVAL;
        }
        self.minority = Some((reachable, due_at));
    }

    /// Logs a Raft event that explains why a leader was lost or who was elected.
    pub(super) fn log_election_event(&mut self, now: Time, event: &Event) {
        match event {
            // This event carries its own term, so it can't use `event!`, which writes the last
            // logged term.
            Event::VoteGranted { candidate, term } => {
                let candidate = candidate.id.number();
                log_event!(LogEvent::Voted; term = term.0, role = self.role, candidate);
            }
            Event::VoteRejected { candidate, term, is_pre_vote, reason } => {
                let candidate = candidate.id.number();
                let requested_term = term.0;
                let key = format!("{candidate} {requested_term} {is_pre_vote} {reason}");
                let Some(suppressed) = self.limiter.allow(now, LogEvent::VoteRefused, &key) else {
                    return;
                };
                event!(self, VoteRefused; candidate, asked_term = requested_term,
                    pre_vote = is_pre_vote, reason = reason.as_str(), repeated = suppressed);
            }
            Event::LeaderSilent { leader, since_last_contact, is_connected, reason } => {
                event!(self, LeaderSilent; leader = leader.id.number(),
                    seconds = since_last_contact.as_secs_f64(), connected = is_connected,
                    reason = reason.as_str(),
                    election_timeout_seconds = self.election_timeout.as_secs_f64());
            }
            Event::PeerSilent { peer, since_last_contact, is_connected } => {
                let peer = peer.id.number();
                let route = self.stall_limiter.route(now, LogEvent::PeerSilent, &peer.to_string());
                let Some((target, suppressed)) = route else { return };
                event!(self, PeerSilent, target: target; peer,
                    seconds = since_last_contact.as_secs_f64(), connected = is_connected,
                    repeated = suppressed);
            }
            Event::LargeMessagesLost { peer } => {
                let peer = peer.id.number();
                let allowed =
                    self.limiter.allow(now, LogEvent::LargeMessagesLost, &peer.to_string());
                let Some(suppressed) = allowed else { return };
                event!(self, LargeMessagesLost; peer, repeated = suppressed);
            }
            Event::QuorumLost { since_last_contact, silent_voters } => {
                event!(self, QuorumLost; seconds = since_last_contact.as_secs_f64(),
                    silent = format_node_ids(silent_voters));
            }
            Event::LeaderReady { term } => {
                let heartbeat_seconds = self.heartbeat_interval.as_secs_f64();
                log_event!(LogEvent::LeaderReady; term = term.0, role = self.role,
                    heartbeat_seconds);
            }
            Event::LeadershipTransfer { to, status, reason } => {
                let to = to.id.number();
                event!(self, Transfer; to, what = status.as_str(), reason = reason.as_str());
            }
            _ => {}
        }
    }
}
