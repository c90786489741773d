//! Why the leader and its followers no longer heard each other.
//!
//! `diagnosis.rs` asks for two causes, depending on which side has noticed the silence:
//!
//! - `leader_lost_quorum`: the leader heard no majority, and stepped down.
//! - `leader_fell_silent`: a follower didn't hear the leader, and gave up on it.
//!
//! Both look for a node that was *inactive* during the silence: its process had ended, or
//! *stood still* (it existed, but its event loop answered nobody). Then they look for refused
//! certificates. The network is blamed last, since no event can prove its fault.

use super::cause::{Cause, CauseCode};
use super::change::{LeaderChange, Leadership};
use super::condition::{Condition, describe_all};
use super::departure::Departure;
use super::silence::{REACTION_MILLIS, Silence};
use super::span::Span;
use super::trouble::Trouble;
use super::words::{node_list, the_leader, time_of_day};

/// An old leader that hears the new one within this time can receive, even if the silence was shorter.
const MIN_TIME_TO_HEAR_MILLIS: i64 = 1000;

/// What a leader has recorded when it stepped down because no majority answered it.
pub(super) struct QuorumLoss {
    /// From when it last heard a majority until it stepped down.
    pub(super) silence: Span,
    /// The voters that didn't answer.
    silent_nodes: Vec<u16>,
}

impl LeaderChange<'_> {
    /// `None` unless the old leader has recorded the event `quorum_lost` in its term.
    pub(super) fn quorum_loss(&self, old: &Leadership) -> Option<QuorumLoss> {
        let own_events = self.events_since_old_term(old.leader);
        let event =
            own_events.iter().rfind(|event| event.is("quorum_lost") && event.term() == old.term)?;
        let silence = Span::ending_at(event.at, event.millis("seconds")?.max(0));
        let numbers = event.text("silent").split(", ");
        let silent_nodes = numbers.filter_map(|number| number.parse().ok()).collect();
        Some(QuorumLoss { silence, silent_nodes })
    }

    /// The leader has stepped down because no majority answered it. That may be its own fault, that of
    /// its followers, or that of the network.
    pub(super) fn leader_lost_quorum(&self, old: &Leadership) -> Option<Cause> {
        let leader = old.leader;
        let QuorumLoss { silence, silent_nodes } = self.quorum_loss(old)?;
        if let Some(trouble) = self.timeline.inactivity(leader, silence) {
            return Some(self.inactive_leader_cause(leader, &trouble, silence));
        }

        // The leader was active, so the silent followers are examined.
        let mut conditions = Vec::new();
        let mut unexplained = Vec::new();
        for follower in silent_nodes {
            match self.why_follower_was_silent(follower, leader, silence) {
                Some(condition) => conditions.push((follower, condition)),
                None => unexplained.push(follower),
            }
        }
        let Some(&(first_follower, _)) = conditions.first() else {
            return Some(self.cause_between_healthy_nodes(leader, &unexplained, silence));
        };
        let are_all_certificates =
            conditions.iter().all(|(_, condition)| *condition == Condition::BadCertificate);
        if are_all_certificates && unexplained.is_empty() {
            return self.certificate_cause(leader, first_follower, silence);
        }
        conditions.extend(unexplained.iter().map(|follower| (*follower, Condition::DidNotAnswer)));
        let reasons = describe_all(conditions);
        let message = format!("{} lost its majority, because {reasons}", the_leader(leader));
        Some(Cause::of_node(CauseCode::LostMajority, leader, message).since(silence.from))
    }

    /// The leader lost its quorum, although no event shows trouble at it or at these silent
    /// followers.
    fn cause_between_healthy_nodes(&self, leader: u16, followers: &[u16], silence: Span) -> Cause {
        let took_leader_for_ended = |follower: &u16| {
            self.silence_at(*follower).is_some_and(|of_follower| of_follower.sign_of_end.is_some())
        };
        if followers.iter().any(took_leader_for_ended) {
            return port_refused_cause(leader, silence);
        }
        self.network_cause(leader, followers, silence)
    }

    /// `None` if the follower was alive, and no event shows trouble.
    fn why_follower_was_silent(
        &self,
        follower: u16,
        leader: u16,
        silence: Span,
    ) -> Option<Condition> {
        if let Some(condition) = self.identity_condition(follower, silence) {
            return Some(condition);
        }
        if let Some(trouble) = self.timeline.inactivity(follower, silence) {
            return Some(trouble.condition());
        }
        if self.timeline.certificate_trouble(leader, follower, silence).is_some() {
            return Some(Condition::BadCertificate);
        }
        let last_event = self.timeline.events_of(follower).last();
        let has_later_events = last_event.is_some_and(|event| event.at > silence.to);
        let was_alive = has_later_events || self.timeline.is_running(follower);
        if was_alive { None } else { Some(Condition::IsUnreachable) }
    }

    /// The followers have heard nothing from the leader.
    pub(super) fn leader_fell_silent(&self, old: &Leadership) -> Option<Cause> {
        let silence = self.silence()?;
        let cause = self.why_leader_was_silent(old.leader, &silence);
        if cause.code.is_guess()
            && silence.is_connected
            && let Some(message) = self.timeline.heartbeat_mismatch(silence.follower, old.term)
        {
            // The leader was healthy, so writes went on until the follower gave up on it.
            let cause = Cause::of_node(CauseCode::HeartbeatInterval, old.leader, message);
            return Some(cause.since(silence.span.to));
        }
        let writes_stopped_at = silence.start_is_time_of_loss.then_some(silence.span.from);
        Some(Cause { writes_stopped_at, ..cause })
    }

    /// Tries the causes that an event states, and then infers one from the leader's connections.
    fn why_leader_was_silent(&self, leader: u16, silence: &Silence) -> Cause {
        let span = silence.span;
        if let Some(cause) = self.identity_cause(leader, span.from) {
            return cause;
        }
        let departure = self.departure(leader, span);
        // Its disk isn't considered: a leader with a slow or full disk still sends heartbeats.
        if let Some(trouble) = self.timeline.inactivity(leader, span) {
            return self.silent_because_of(&trouble, leader, departure, silence);
        }
        if let Some(cause) = self.certificate_cause(leader, silence.follower, span) {
            return cause;
        }
        // The leader kept running if it has events both before the silence and well after its start.
        let own_events = self.timeline.events_of(leader);
        let kept_running = own_events.first().is_some_and(|first| first.at <= span.from)
            && own_events.last().is_some_and(|last| last.at > span.end_of_first_third());
        let seemed_to_have_ended = silence.sign_of_end.is_some();
        if kept_running && seemed_to_have_ended {
            port_refused_cause(leader, span)
        } else if kept_running {
            self.network_cause(leader, &[silence.follower], span)
        } else if seemed_to_have_ended {
            departure.with_closed_port().cause(leader)
        } else {
            departure.cause(leader)
        }
    }

    /// Combines `trouble`, which the leader's own events show, with `departure`, which the other
    /// nodes saw. A leader whose events just break off counts as `Killed`, and then the others may
    /// know better.
    fn silent_because_of(
        &self,
        trouble: &Trouble<'_>,
        leader: u16,
        departure: Departure,
        silence: &Silence,
    ) -> Cause {
        match (trouble, departure) {
            // The leader told the others that it was ending, but didn't store its last events.
            (Trouble::Killed { .. }, Departure::Stopped | Departure::Failed) => {
                departure.cause(leader)
            }
            // Only its closed port suggests that it has ended, and that may be another host's.
            (Trouble::Killed { restarted_at: None }, Departure::Displaced) => {
                departure.cause(leader)
            }
            // The kernel would have closed the connections of a process that was simply killed.
            (Trouble::Killed { restarted_at }, Departure::Silent) if silence.is_connected => {
                let Some(restarted_at) = restarted_at else { return departure.cause(leader) };
                let message = format!(
                    "{} fell silent, and was started again at {}: its host had crashed, or its \
                     process hung and was killed",
                    the_leader(leader),
                    time_of_day(*restarted_at)
                );
                Cause::of_node(CauseCode::Killed, leader, message)
            }
            _ => self.inactive_leader_cause(leader, trouble, silence.span),
        }
    }

    /// The leader had this trouble. If most nodes stood still together with it, the cause names them all.
    fn inactive_leader_cause(&self, leader: u16, trouble: &Trouble<'_>, during: Span) -> Cause {
        let cause = trouble.cause_at_leader(leader, during.from);
        if !trouble.is_standstill() {
            return cause;
        }
        let standing_still: Vec<u16> =
            self.timeline.nodes().filter(|node| self.timeline.stood_still(*node, during)).collect();
        let Some(majority) = self.timeline.name_majority(&standing_still) else { return cause };
        let message = format!("{majority} stood still at once; {}", cause.message);
        Cause { node: None, message, ..cause }
    }

    /// The leader and a follower didn't accept each other's certificates.
    pub(super) fn certificate_cause(
        &self,
        leader: u16,
        follower: u16,
        during: Span,
    ) -> Option<Cause> {
        let complaint = self.timeline.certificate_trouble(leader, follower, during)?;
        let message = format!(
            "{} lost its connections because of a certificate; {complaint}",
            the_leader(leader)
        );
        Some(Cause::of_node(CauseCode::Certificate, leader, message).since(during.from))
    }

    /// No event shows that anything was wrong with the leader. `followers` are the nodes that didn't
    /// hear it, or that it didn't hear. The network is blamed only if all of them were provably active.
    fn network_cause(&self, leader: u16, followers: &[u16], silence: Span) -> Cause {
        // An active leader notices that nobody answers, and records that, before it is replaced.
        let window = silence.end_of_first_third()..=self.end() + REACTION_MILLIS;
        let leader_was_active =
            self.timeline.events_of(leader).iter().any(|event| window.contains(&event.at));
        let followers_were_active = followers.iter().all(|&node| {
            let first_event = self.timeline.events_of(node).first();
            let has_events_of_then = first_event.is_some_and(|first| first.at <= silence.from);
            has_events_of_then && self.timeline.inactivity(node, silence).is_none()
        });

        let the_leader = the_leader(leader);
        let followers = node_list(followers);
        if !leader_was_active || !followers_were_active {
            let message =
                format!("{the_leader} lost contact with {followers}; the events don't show why");
            return Cause::of_node(CauseCode::Unknown, leader, message).since(silence.from);
        }
        let message = if self.could_only_receive(leader, silence) {
            format!(
                "the network lost what {the_leader} sent to {followers}; the other direction worked"
            )
        } else {
            format!(
                "the network between {the_leader} and {followers} seems to have lost or delayed \
                 messages: no event shows that any of them stood still"
            )
        };
        Cause::of_node(CauseCode::Network, leader, message).since(silence.from)
    }

    /// Whether the old leader soon heard the new one, while the new one didn't hear the old one.
    fn could_only_receive(&self, old_leader: u16, silence: Span) -> bool {
        let Some(new) = self.new.filter(|new| new.leader != old_leader) else { return false };
        let events_in_new_term =
            |node| self.timeline.events_of(node).iter().filter(|event| event.term() == new.term);
        let soon = new.began_at + silence.length().max(MIN_TIME_TO_HEAR_MILLIS);
        let old_heard_new =
            events_in_new_term(old_leader).any(|event| event.is("leader") && event.at <= soon);
        let new_never_heard_old = events_in_new_term(new.leader)
            .filter(|event| event.is("peer_silent") && event.has_peer(old_leader))
            .filter_map(|event| event.reported_span("seconds"))
            // A silence that begins well after the election has another cause.
            .any(|unheard| unheard.from <= new.began_at + REACTION_MILLIS);
        old_heard_new && new_never_heard_old
    }
}

/// The followers took the leader for ended, but it has recorded later events.
fn port_refused_cause(leader: u16, silence: Span) -> Cause {
    let message = format!(
        "{} kept running, but its port refused connections, as when a firewall rejects them, a \
         proxy has ended, or another host has the same IP address",
        the_leader(leader)
    );
    Cause::of_node(CauseCode::Network, leader, message).since(silence.from)
}
