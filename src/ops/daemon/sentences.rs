//! The sentences that the text log prints for a node's events.
//!
//! They are built from an event's fields, so `raft-ctl events` can also print them for the recorded
//! events of any release.

use super::readable::{format_nodes, format_seconds};

/// An event's name with an optional `FIELD=VALUE` condition, and its sentence. The first row applies
/// whose condition holds and whose `{FIELD}`s all exist.
#[rustfmt::skip]
const TEMPLATES: &[(&str, &str)] = &[
    ("listening", "accepting connections at {address}"),
    ("waiting_to_form", "waiting for {text_nodes} to bootstrap: {detail}"),
    ("waiting_to_form", "waiting to bootstrap: {detail}"),
    ("waiting_to_join", "waiting to join: {detail}"),
    ("founding", "bootstrapping {detail}"),
    ("founding_accepted", "accepted the bootstrap entry of {detail}"),
    ("founding_stored", "the bootstrap entry is stored {detail}"),
    ("founding_given_up_for", "giving up this node's bootstrap entry for that of {detail}"),
    ("serving", "now serving {detail}"),
    ("reading_data", "still reading the data directory: {bytes} bytes in {seconds}"),
    ("replaying", "replaying the log: {applied} of {entries} entries applied"),
    ("caught_up", "replayed {entries} entries in {seconds}"),
    ("role role=pre_candidate", "asking for pre-votes: {reason}"),
    ("role role=candidate", "asking for votes in term {term}: {reason}"),
    ("role role=leader", "elected leader in term {term} with {text_votes} votes"),
    ("role role=leader", "elected leader in term {term}: {reason}"),
    ("role role=follower", "became a follower in term {term}: {reason}"),
    ("voted", "voted for node {candidate} in term {term}"),
    ("vote_refused pre_vote=true", "denied node {candidate} a pre-vote for term {asked_term}: {reason}"),
    ("vote_refused pre_vote=false", "denied node {candidate} a vote in term {asked_term}: {reason}"),
    ("leader role=leader", "leading term {term} as node {leader}"),
    ("leader", "following node {leader}, the leader of term {term}"),
    ("leader_lost", "no leader is known in term {term}"),
    ("leader_ready", "committed the first entry of term {term}; ready for clients"),
    ("leader_silent connected=true", "lost leader {leader} after {seconds} of silence on an open connection: {reason}"),
    ("leader_silent connected=false", "lost leader {leader} after {seconds} of silence: {reason}"),
    ("peer_silent connected=true", "node {peer} is connected, but hasn't responded for {seconds}"),
    ("peer_silent connected=false", "node {peer} is disconnected, and hasn't responded for {seconds}"),
    ("large_messages_lost", "small messages reach node {peer}, and large ones don't: check the MTU"),
    ("quorum_lost", "stepping down: no majority for {seconds}, with no response from {silent}"),
    ("no_quorum", "{reachable} voters reachable, need {needed}"),
    ("transfer what=begins", "transferring leadership to node {to}: {reason}"),
    ("transfer what=done", "transferred leadership to node {to}: {reason}"),
    ("transfer what=failed", "failed to transfer leadership to node {to}; tried because {reason}"),
    ("transfer what=goes to another node", "transferring leadership to node {to} instead: {reason}"),
    ("transfer", "the leadership transfer to node {to} {what}: {reason}"),
    ("log_end_replaced", "discarded the uncommitted entries after {keep}, up to {dropped}, for those of the leader"),
    ("configuration", "entry {index} sets the members: {members}"),
    ("feature_level", "the cluster uses feature level {level}"),
    ("connection_dropped peer=0", "connection with {address} dropped: {reason}"),
    ("connection_dropped", "connection with node {peer} at {address} dropped: {reason}"),
    ("snapshot", "took a snapshot at entry {index}: {bytes} bytes in {took_seconds}"),
    ("log_compacted", "compacted the log to {log_bytes} bytes, from entry {first} on; segments removed: {segments}"),
    ("snapshot_sending", "sending snapshot {index} to node {to}: the transfer {what} at {has} of {bytes} bytes"),
    ("snapshot_receiving", "receiving snapshot {index}: the transfer {what} at {has} of {bytes} bytes"),
    ("snapshot_loading", "dropped the state to load snapshot {index} of {bytes} bytes"),
    ("snapshot_installed", "installed a snapshot of {bytes} bytes, advancing from entry {applied_before} to {index}"),
    ("snapshot_unrestorable", "discarded snapshot {index}, and kept the log: {reason}"),
    ("snapshot_lost", "snapshot {index} of {bytes} bytes is missing or damaged"),
    ("member_too_far_behind", "node {peer} can't catch up: the log begins after entry {log_begins_behind}, and no snapshot is intact"),
    ("slow_sync", "syncing the log took {last_seconds}, and recently up to {took_seconds}"),
    ("slow_commit", "a commit took {seconds}"),
    ("disk_waits", "a disk operation has been pending for {since_seconds}"),
    ("was_away", "stalled for {seconds}, with {ran_seconds} on a CPU and {waited_seconds} waiting for one"),
    ("was_away", "stalled for {seconds}"),
    ("clock_set", "the host's clock jumped by {by_seconds}"),
    ("log_levels", "the log levels are now {detail}"),
    ("tls_mode", "the TLS mode is now {detail}"),
    ("not_reloaded", "rejected the new configuration: {detail}"),
    ("certificates_not_loaded", "the certificates weren't loaded: {detail}"),
    ("stopping", "stopping: {detail}"),
    ("stopped", "stopped with exit code {code}: {reason}"),
];

/// The sentence of any other event that has a `detail`.
const DETAIL_TEMPLATE: &str = "{detail}";

/// Settings that events carry for `raft-ctl explain`.
const SETTING_FIELDS: [&str; 2] = ["heartbeat_seconds", "election_timeout_seconds"];

pub(super) struct Sentence {
    /// Not escaped yet.
    pub(super) text: String,
    /// The fields that needn't be printed in addition.
    pub(super) covered_fields: Vec<&'static str>,
}

/// Returns the sentence for an event, if it has one. `field` looks up the event's fields.
pub(super) fn describe_event<'a>(
    event: &str,
    field: &impl Fn(&str) -> Option<&'a str>,
) -> Option<Sentence> {
    let specific = TEMPLATES.iter().find_map(|(selector, template)| {
        let condition = selector.strip_prefix(event)?;
        if condition.is_empty() {
            return fill_template(template, field);
        }
        let (name, value) = condition.strip_prefix(' ')?.split_once('=')?;
        let mut sentence = fill_template(template, field).filter(|_| field(name) == Some(value))?;
        sentence.covered_fields.push(name);
        Some(sentence)
    });
    specific.or_else(|| fill_template(DETAIL_TEMPLATE, field))
}

fn fill_template<'a>(
    template: &'static str,
    field: &impl Fn(&str) -> Option<&'a str>,
) -> Option<Sentence> {
    let mut parts = template.split('{');
    let mut text = parts.next()?.to_owned();
    let mut covered_fields = SETTING_FIELDS.to_vec();
    for part in parts {
        let (name, literal) = part.split_once('}')?;
        let value = field(name)?;
        match name {
            "silent" => text += &format_nodes(value.split(", ")),
            _ if name.ends_with("seconds") => text += &format_seconds(value.parse().ok()?),
            _ => text += value,
        }
        text += literal;
        covered_fields.push(name);
        if name == "text_votes" {
            // The reason only says that the vote was won.
            covered_fields.push("reason");
        }
    }
    Some(Sentence { text, covered_fields })
}
