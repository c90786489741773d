//! Converts client errors into user-facing errors that state the cause, what happened to the data,
//! and what to do next.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_client::{
    Attempt, AttemptResult, ClientError, Options, RejectedError, RejectionReason,
    UnknownOutcomeError, UnknownOutcomeReason, survey_with,
};
use raft_model::events::HealthCode;
use raft_model::{Configuration, Member, MemberRole, NodeId};
use raft_ops::config::describe_unlisted_members;
use raft_ops::daemon::format_nodes;
use raft_state::kv::CommandRejection;
use raft_wire::cause_text::{reports_unreachable, strip_os_error_codes};
use raft_wire::{HelloRejection, RejectionCause, RejectionCode, StatusReply, StatusRole};

use crate::codes::ErrorCode;
use crate::commands::cluster_status::unreachable_leader_error;
use crate::context::Context;
use crate::error::CliError;
use crate::output;

/// The timeout of the status requests that diagnose a missing leader.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The hint for authentication errors.
const AUTH_HINT: &str = "see --ca, --cert and --token-file, and [Tls] in raft.ini";

const STRANGER_HINT: &str = "run this on one of the cluster's hosts, or use TLS";

/// The hint for nodes that may be running, but whose host names couldn't be resolved.
pub const DNS_HINT: &str = "check the host names, the name servers in /etc/resolv.conf, and that the nodes are running; if DNS is slow, raise --timeout";

/// The hint for a port at which no node listens, but something else does, or usually does.
const WRONG_PORT_HINT: &str = "use a node's Port from raft.ini (such as 3111), not its Http port \
                               or a Redis or etcd port, and check that the node has this version";

/// The default ports of Redis, Sentinel and etcd, which `raft-gate` uses too.
const GATE_PORTS: [u16; 3] = [6379, 26379, 2379];

const IPV4_HINT: &str = "check the host: an IPv4 address has four numbers in 0..255";

const CONNECTION_LIMIT_HINT: &str = "MaxConnections in raft.ini sets the limit";

const NAME_HINT: &str = "correct the nodes' addresses, or Name in raft.ini";

const RETRY_HINT: &str = "try again; nothing was written";

/// Converts a client error into a user-facing error.
pub fn to_cli_error(error: &ClientError, context: &Context) -> CliError {
    match error {
        ClientError::Refused(rejection) => rejection_error(rejection, context),
        ClientError::Unknown(unknown) => unknown_outcome_error(unknown, context),
    }
}

fn rejection_error(rejection: &RejectedError, context: &Context) -> CliError {
    let text = rejection.reason.to_string();
    match &rejection.reason {
        RejectionReason::CannotConnect => connect_error(&rejection.tried),
        // A stale read seldom needs a leader, so show why this one does.
        RejectionReason::NoLeader if context.consistency() == raft_wire::Consistency::Stale => {
            let mut answered = rejection.tried.clone();
            answered.retain(|attempt| matches!(attempt.result, AttemptResult::Refused { .. }));
            no_leader_error(context).details(format_attempts(&answered))
        }
        RejectionReason::NoLeader => no_leader_error(context),
        RejectionReason::TimedOut(_) => CliError::new(ErrorCode::TimedOut, text)
            .details(format_attempts(&rejection.tried))
            .hint("`raft-ctl status` shows the nodes; --timeout gives more time"),
        RejectionReason::Node { code, text } => node_error(*code, text, context),
        // The node rejected the connection during the handshake.
        RejectionReason::Door { code, text } => handshake_error(*code, text),
        RejectionReason::Store(store_rejection) => store_error(*store_rejection),
        RejectionReason::TooLarge { .. } => CliError::new(ErrorCode::TooLarge, text),
        RejectionReason::SessionName => CliError::usage(text).hint("see --client-id"),
        // The node's response was malformed or unexpected.
        RejectionReason::Answer(_) => CliError::new(ErrorCode::Corrupt, text)
            .hint("raft-ctl and the nodes may have different versions; nothing was changed"),
    }
}

fn connect_error(attempts: &[Attempt]) -> CliError {
    let message = match attempts {
        [attempt] => format!("{} can't be reached: {}", attempt.endpoint, attempt.result),
        _ => format!("none of {} nodes can be reached", attempts.len()),
    };
    let error = CliError::new(ErrorCode::CannotConnect, message);
    let error = if attempts.len() > 1 { error.details(format_attempts(attempts)) } else { error };
    if has_mistyped_ipv4(attempts) {
        return error.hint(format!("{IPV4_HINT}; nothing was written"));
    }
    if has_lookup_failure(attempts) {
        return error.hint(format!("{DNS_HINT}; nothing was written"));
    }
    if has_only_gate_ports(attempts) {
        return error.hint(format!("{WRONG_PORT_HINT}; nothing was written"));
    }
    let pronoun = if attempts.len() > 1 { "them" } else { "it" };
    error.hint(format!(
        "start raft on {pronoun}, or see --config and --endpoints; nothing was written"
    ))
}

/// A resolver takes `10.0.1` for `10.0.0.1`, and looks `10.0.0.256` up as a name.
fn has_mistyped_ipv4(attempts: &[Attempt]) -> bool {
    attempts.iter().map(|attempt| &attempt.endpoint.address.host).any(|host| {
        host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
            && host.parse::<std::net::Ipv4Addr>().is_err()
    })
}

/// Whether all attempts went to the port of a gate. The addresses in raft.ini are those of nodes.
fn has_only_gate_ports(attempts: &[Attempt]) -> bool {
    let is_gate_port = |Attempt { endpoint, .. }: &Attempt| {
        endpoint.node.is_none() && GATE_PORTS.contains(&endpoint.address.port)
    };
    !attempts.is_empty() && attempts.iter().all(is_gate_port)
}

/// Whether the host name of any of these nodes couldn't be resolved.
pub fn has_lookup_failure(attempts: &[Attempt]) -> bool {
    attempts.iter().any(|attempt| attempt.result.is_lookup_failure())
}

/// Returns the hint to show when every node failed with one of `errors`.
pub fn unreachable_hint<'a>(errors: impl Iterator<Item = &'a ClientError>) -> &'static str {
    let errors: Vec<&ClientError> = errors.collect();
    let has_rejection = |code| errors.iter().any(|error| error.is_handshake_rejected_as(&[code]));
    if has_rejection(HelloRejection::AUTHENTICATION) {
        AUTH_HINT
    } else if has_rejection(HelloRejection::STRANGER) {
        STRANGER_HINT
    } else if has_rejection(HelloRejection::WRONG_NAME) {
        NAME_HINT
    } else if has_rejection(HelloRejection::TOO_MANY) {
        CONNECTION_LIMIT_HINT
    } else if errors.iter().any(|error| has_mistyped_ipv4(error.attempts())) {
        IPV4_HINT
    } else if errors.iter().any(|error| has_lookup_failure(error.attempts())) {
        DNS_HINT
    } else if has_rejection(HelloRejection::PROTOCOL)
        || errors.iter().any(|error| has_only_gate_ports(error.attempts()))
    {
        WRONG_PORT_HINT
    } else {
        "start raft on them, or see --config and --endpoints"
    }
}

/// Formats one line per attempted node.
fn format_attempts(attempts: &[Attempt]) -> Vec<String> {
    let mut attempts: Vec<&Attempt> = attempts.iter().collect();
    attempts.sort_by_key(|attempt| &attempt.endpoint);
    attempts.iter().map(|attempt| format!("{}  {}", attempt.endpoint, attempt.result)).collect()
}

/// Queries the status of all nodes, and builds an error that explains why there is no leader.
pub fn no_leader_error(context: &Context) -> CliError {
    let options = Options { timeout: STATUS_TIMEOUT, ..context.client_options() };
    let responses = survey_with(&options, &context.auth);
    let statuses: Vec<&StatusReply> =
        responses.iter().filter_map(|(_, response)| response.as_deref().ok()).collect();
    if !statuses.is_empty() && statuses.iter().all(|status| status.role == StatusRole::Forming) {
        return not_bootstrapped_error(&statuses);
    }
    if statuses.iter().any(|status| status.leader.is_some())
        && let Some(error) = unreachable_leader_error(context, STATUS_TIMEOUT)
    {
        return error;
    }
    // A node that hasn't joined a cluster has no vote.
    let is_bootstrapping = |status: &StatusReply| status.role == StatusRole::Forming;
    let statuses: Vec<&StatusReply> =
        statuses.into_iter().filter(|status| !is_bootstrapping(status)).collect();
    let voters = RespondingVoters::from_statuses(&statuses, responses.len());
    let summaries: Vec<String> = statuses
        .iter()
        .map(|status| {
            format!("node {}, {}, term {}", status.node.id, status.role.name(), status.term)
        })
        .collect();
    let message = if context.fixed_endpoints {
        format!("no leader: {}", summaries.join("; "))
    } else {
        format!("no leader: {}", voters.describe(&summaries.join("; ")))
    };
    let details = responses.iter().filter_map(|(endpoint, response)| match response {
        Err(client_error) => Some(format!("{endpoint}  {}", short_reason(client_error))),
        Ok(status) if is_bootstrapping(status) => {
            Some(format!("{endpoint}  has lost its data or is new, so it has no vote"))
        }
        Ok(_) => None,
    });
    let unreachable = responses.iter().filter(|(_, response)| response.is_err());
    let unreachable_names: Vec<String> = unreachable
        .map(|(target, _)| target.node.map_or_else(|| target.to_string(), |id| id.to_string()))
        .collect();
    let mut reasons = statuses.iter().flat_map(|status| &status.reasons);
    let votes_missing = reasons.find(|reason| reason.has_code(HealthCode::VotesMissing));
    let mut errors = responses.iter().filter_map(|(_, response)| response.as_ref().err());
    let is_dns_failing = errors.any(|error| has_lookup_failure(error.attempts()));
    let hint = match (votes_missing, voters.has_quorum(), &unreachable_names[..]) {
        (Some(reason), ..) => reason.message.clone(),
        (None, false, _) if is_dns_failing => DNS_HINT.to_owned(),
        (None, false, [name]) => format!("start raft on node {name}, then `raft-ctl status`"),
        (None, false, [rest @ .., last]) => {
            format!("start raft on nodes {} or {last}, then `raft-ctl status`", rest.join(", "))
        }
        (None, false, []) if responses.len() > statuses.len() => {
            "most voters have lost their data: see docs/guide/how-to/recovery.md".to_owned()
        }
        _ => "an election is probably in progress: try again, or see `raft-ctl status`".to_owned(),
    };
    let newest = statuses.iter().max_by_key(|status| status.configuration_index);
    let unlisted_members = context.config.as_ref().zip(newest).and_then(|(config, status)| {
        describe_unlisted_members(config, status.configuration.members(), &context.command_prefix())
    });
    CliError::new(ErrorCode::NoLeader, message)
        .details(details.chain(unlisted_members))
        .hint(format!("{hint}; nothing was written"))
}

/// How many voters of one set responded to a status request.
#[derive(Clone, Copy)]
struct VoterTally {
    responding: usize,
    total: usize,
}

impl VoterTally {
    const fn majority(self) -> usize {
        self.total / 2 + 1
    }

    const fn has_majority(self) -> bool {
        self.responding >= self.majority()
    }
}

/// The tally of each voter set in which a candidate needs a majority.
enum RespondingVoters {
    Simple(VoterTally),
    Joint { outgoing: VoterTally, incoming: VoterTally },
}

impl RespondingVoters {
    /// If no node responded, each of the `endpoint_count` endpoints is assumed to be a voter.
    fn from_statuses(statuses: &[&StatusReply], endpoint_count: usize) -> Self {
        // A lagging node may still have a joint configuration that the cluster has left.
        let newest = statuses.iter().max_by_key(|status| status.configuration_index);
        if let Some(status) = newest
            && status.configuration.is_joint()
        {
            let responders: Vec<Member> = statuses.iter().map(|status| status.node).collect();
            return Self::from_joint_configuration(&status.configuration, &responders);
        }
        let responding =
            statuses.iter().filter(|status| status.configuration.is_voter(status.node)).count();
        let total = statuses.iter().map(|status| status.configuration.voter_count()).max();
        let total = total.unwrap_or(endpoint_count).max(responding);
        Self::Simple(VoterTally { responding, total })
    }

    fn from_joint_configuration(configuration: &Configuration, responders: &[Member]) -> Self {
        let tally = |is_in_set: fn(MemberRole) -> bool| {
            let voters = configuration.members().iter().filter(|info| is_in_set(info.standing));
            let total = voters.clone().count();
            let identities = voters.filter_map(|info| info.identity());
            let responding = identities.filter(|voter| responders.contains(voter)).count();
            VoterTally { responding, total }
        };
        Self::Joint {
            outgoing: tally(MemberRole::votes_in_outgoing),
            incoming: tally(MemberRole::votes_in_incoming),
        }
    }

    const fn has_quorum(&self) -> bool {
        match self {
            Self::Simple(voters) => voters.has_majority(),
            Self::Joint { outgoing, incoming } => {
                outgoing.has_majority() && incoming.has_majority()
            }
        }
    }

    fn describe(&self, node_summaries: &str) -> String {
        match self {
            Self::Simple(voters) => format!(
                "{} of {} voters responded ({node_summaries}); {} are needed",
                voters.responding,
                voters.total,
                voters.majority()
            ),
            Self::Joint { outgoing, incoming } => format!(
                "{} of {} old voters and {} of {} new voters responded ({node_summaries}); a \
                 membership change is in progress, so a majority of each is needed",
                outgoing.responding, outgoing.total, incoming.responding, incoming.total
            ),
        }
    }
}

/// Describes what the nodes of a new cluster are waiting for: a summary, and a line for each node.
pub fn describe_bootstrap_wait(statuses: &[&StatusReply]) -> (String, Vec<String>) {
    let mut lines: Vec<String> = Vec::new();
    for missing in statuses.iter().flat_map(|status| &status.waits_for) {
        let state = if has_responded(missing.id, statuses) { " (running)" } else { "" };
        let reason = strip_os_error_codes(&missing.why);
        let line = format!("node {} at {}{state}: {reason}", missing.id, missing.address);
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    let mut summary = "the cluster hasn't been bootstrapped yet".to_owned();
    let stopped = stopped_nodes(statuses);
    if !stopped.is_empty() {
        summary += &format!("; it is waiting for {}", format_nodes(stopped));
    }
    (summary, lines)
}

fn has_responded(id: NodeId, statuses: &[&StatusReply]) -> bool {
    statuses.iter().any(|status| status.node.id == id)
}

/// Returns the awaited nodes that nobody could connect to. The other awaited nodes are running: they
/// have rejected a peer, or are to bootstrap the cluster.
fn stopped_nodes(statuses: &[&StatusReply]) -> BTreeSet<NodeId> {
    let awaited = statuses.iter().flat_map(|status| &status.waits_for);
    let unreached = awaited.filter(|node| reports_unreachable(&node.why));
    unreached.map(|node| node.id).filter(|id| !has_responded(*id, statuses)).collect()
}

fn not_bootstrapped_error(statuses: &[&StatusReply]) -> CliError {
    let (summary, details) = describe_bootstrap_wait(statuses);
    let stopped = stopped_nodes(statuses);
    let advice = if stopped.is_empty() {
        "check that all nodes run and accept each other".to_owned()
    } else {
        format!("start raft on {}", format_nodes(stopped))
    };
    CliError::new(ErrorCode::NotFormed, summary)
        .details(details)
        .hint(format!("{advice}, then `raft-ctl wait --leader`; nothing was written"))
}

/// Returns a short description of why a request to a node failed.
pub fn short_reason(error: &ClientError) -> String {
    match error.attempts().last() {
        Some(Attempt { result: AttemptResult::Refused { text, .. }, .. }) => text.clone(),
        Some(attempt) => attempt.result.to_string(),
        None => error.to_string(),
    }
}

/// Returns the error code name for a node's rejection.
pub fn rejection_code_name(code: RejectionCode, text: &str) -> &'static str {
    refine_rejection(code, text).map_or(code.name(), |(code, _)| code.name())
}

/// Several rejection causes share a wire code and differ only in their text. Returns a more
/// specific error code and a hint for such a cause.
fn refine_rejection(code: RejectionCode, text: &str) -> Option<(ErrorCode, &'static str)> {
    let cause = RejectionCause::from_rejection(code, text)?;
    if cause.is_permission_denied() {
        let hint = "an admin can list the permissions with `raft-ctl role ls`, and change them";
        return Some((ErrorCode::PermissionDenied, hint));
    }
    if cause == RejectionCause::OtherMachine {
        return Some((ErrorCode::Unsupported, "use the client of the program that the nodes run"));
    }
    if cause == RejectionCause::ComparesCollection {
        return Some((ErrorCode::WrongType, "`raft-ctl get --json KEY` shows its version"));
    }
    if cause == RejectionCause::VolumeFull {
        return Some((
            ErrorCode::DiskFull,
            "delete keys, which still works, or enlarge the volumes",
        ));
    }
    let hint = "delete keys, which still works, or give the nodes more memory (MaxMemory in \
                raft.ini, or the limit of their cgroup)";
    (cause == RejectionCause::MemoryFull).then_some((ErrorCode::MemoryFull, hint))
}

fn node_error(code: RejectionCode, text: &str, context: &Context) -> CliError {
    let error = |code| CliError::new(code, text);
    if let Some((code, hint)) = refine_rejection(code, text) {
        return error(code).hint(hint);
    }
    match code {
        // A node that hasn't joined a cluster reports `NotFormed` even if its peers have
        // bootstrapped one.
        RejectionCode::NoLeader | RejectionCode::NotFormed => no_leader_error(context),
        RejectionCode::NotLeader => error(ErrorCode::NotLeader).hint(
            "leave out --node to use the leader, or read from this node with --consistency stale; \
             nothing was written",
        ),
        RejectionCode::Busy => {
            error(ErrorCode::Busy).hint("try again later, or reduce the load; nothing was written")
        }
        RejectionCode::DiskFull => error(ErrorCode::DiskFull).hint(
            "free space in the leader's data directory, or make another node the leader with \
             `raft-ctl transfer-leader`; nothing was written",
        ),
        RejectionCode::TooLarge => error(ErrorCode::TooLarge)
            .hint("MaxValueSize in raft.ini sets the limit; nothing was written"),
        // The likely cause is a reused number, which the node's text explains.
        RejectionCode::BadRequest if context.global.seq.is_some() => error(ErrorCode::BadRequest),
        RejectionCode::BadRequest => error(ErrorCode::BadRequest)
            .hint("raft-ctl and the node may have different versions; nothing was written"),
        RejectionCode::Transferring => error(ErrorCode::Transferring).hint(RETRY_HINT),
        RejectionCode::LeadershipLost => error(ErrorCode::LeadershipLost).hint("try again"),
        RejectionCode::TimedOut => error(ErrorCode::TimedOut)
            .hint("`raft-ctl health` shows what is slow; nothing was written"),
        RejectionCode::Stopping => error(ErrorCode::Stopping).hint(RETRY_HINT),
        RejectionCode::NoTarget => error(ErrorCode::NoTarget)
            .hint("`raft-ctl status` shows which nodes are up and how far behind they are"),
        RejectionCode::TransferFailed => error(ErrorCode::TransferFailed)
            .hint("the node may be too far behind: see `raft-ctl status`, and try again"),
        RejectionCode::NotYet => error(ErrorCode::NotYet).hint("try again; nothing was changed"),
        RejectionCode::Unsupported => error(ErrorCode::Unsupported).hint(
            "all members, learners too, must run the newer version and be connected first; nothing \
             was written",
        ),
        RejectionCode::SnapshotGone => error(ErrorCode::SnapshotGone)
            .hint("`raft-ctl snapshot ls` lists the retained snapshots"),
        RejectionCode::ChangeUnderWay => error(ErrorCode::ChangeUnderWay)
            .hint("`raft-ctl members ls` shows its progress; try again when it is complete"),
        RejectionCode::MembersChanged => error(ErrorCode::MembersChanged)
            .hint("check `raft-ctl members ls`, then run the command again if it still applies"),
        RejectionCode::NoLiveQuorum => error(ErrorCode::NoLiveQuorum)
            .hint("start the nodes that are down, or leave them out; nothing was changed"),
        RejectionCode::UsedBefore => error(ErrorCode::UsedBefore).hint(
            "move its data directory aside, and start it with --join: then it can join as a new node",
        ),
        RejectionCode::BadMembers => error(ErrorCode::BadMembers).hint("nothing was changed"),
        RejectionCode::ScanExpired => {
            error(ErrorCode::TimedOut).hint("continue from there with --from")
        }
    }
}

fn handshake_error(code: HelloRejection, text: &str) -> CliError {
    match code {
        HelloRejection::PROTOCOL => CliError::new(ErrorCode::Incompatible, text)
            .hint(format!("{WRONG_PORT_HINT}; nothing was written")),
        HelloRejection::FEATURE_LEVEL | HelloRejection::ROLE => {
            CliError::new(ErrorCode::Incompatible, text)
                .hint("check that a raft node of this version listens there; nothing was written")
        }
        HelloRejection::AUTHENTICATION => CliError::new(ErrorCode::Authentication, text)
            .hint(format!("{AUTH_HINT}; nothing was written")),
        HelloRejection::STRANGER => CliError::new(ErrorCode::Authentication, text)
            .hint(format!("{STRANGER_HINT}; nothing was written")),
        HelloRejection::TOO_MANY => CliError::new(ErrorCode::Busy, text)
            .hint(format!("{CONNECTION_LIMIT_HINT}; nothing was written")),
        HelloRejection::STOPPING => CliError::new(ErrorCode::Stopping, text).hint(RETRY_HINT),
        HelloRejection::WRONG_NAME => CliError::new(ErrorCode::WrongCluster, text)
            .hint(format!("{NAME_HINT}; nothing was written")),
        _ => CliError::new(ErrorCode::WrongCluster, text).hint(
            "check that --config or --endpoints names the right cluster; nothing was written",
        ),
    }
}

fn store_error(rejection: CommandRejection) -> CliError {
    let text = rejection.to_string();
    match rejection {
        CommandRejection::NotANumber => CliError::new(ErrorCode::NotANumber, text)
            .hint("`raft-ctl get --json` shows the value; one from `echo` ends with a newline"),
        CommandRejection::Overflow => CliError::new(ErrorCode::Overflow, text),
        CommandRejection::TooManyKeys => CliError::new(ErrorCode::TooLarge, text),
        CommandRejection::AboveWindow { .. } => CliError::new(ErrorCode::SessionWindow, text),
        CommandRejection::SessionInUse { .. } | CommandRejection::OpeningAhead { .. } => {
            CliError::new(ErrorCode::SessionInUse, text).hint("run the command again")
        }
        CommandRejection::SessionForgotten | CommandRejection::NumberForgotten { .. } => {
            session_forgotten_error(rejection)
        }
    }
}

/// The error for a session or sequence number that the cluster no longer has a record of.
fn session_forgotten_error(rejection: CommandRejection) -> CliError {
    CliError::new(ErrorCode::SessionForgotten, rejection.to_string()).hint(
        "`raft-ctl get` shows the current value. Open a new session with `raft-ctl session \
         open`, and start at sequence number 2. Use a different name if requests of the old \
         session may still be retried",
    )
}

fn unknown_outcome_error(error: &UnknownOutcomeError, context: &Context) -> CliError {
    if let UnknownOutcomeReason::Forgotten(rejection) = error.doubt {
        return session_forgotten_error(rejection);
    }
    let hint = match (&context.global.client_id, context.global.seq) {
        (Some(id), Some(seq)) => format!(
            "run the command again with --client-id {} --seq {seq}: it takes effect only once",
            output::shell_quote(id.as_bytes())
        ),
        _ => "`raft-ctl get` shows the current value; with --client-id and --seq, a request can \
             be retried safely"
            .to_owned(),
    };
    // With a single attempt, the message already describes it.
    let details = if error.tried.len() > 1 { format_attempts(&error.tried) } else { Vec::new() };
    CliError::new(ErrorCode::Unknown, error.to_string()).details(details).hint(hint)
}

#[cfg(test)]
mod tests {
    use raft_model::{Incarnation, MemberInfo};

    use super::*;

    /// Tallies the responding nodes while the voters change from 1, 2, 3 to 3, 4, 5.
    fn tally_joint(responding_ids: &[u16]) -> RespondingVoters {
        use MemberRole::{Incoming, Learner, Outgoing, Voter};
        let incarnation = Incarnation(1);
        let member = |id: u16| Member { id: NodeId::new(id).unwrap(), incarnation };
        let roles = [Outgoing, Outgoing, Voter, Incoming, Incoming, Learner];
        let members = (1_u16..).zip(roles).map(|(id, standing)| MemberInfo {
            id: member(id).id,
            incarnation: Some(incarnation),
            standing,
            address: String::new(),
        });
        let configuration = Configuration::new(members.collect());
        let responders: Vec<Member> = responding_ids.iter().map(|id| member(*id)).collect();
        RespondingVoters::from_joint_configuration(&configuration, &responders)
    }

    #[test]
    fn unusual_ipv4_address_gets_a_hint_if_connecting_fails() {
        for (address, has_hint) in
            [("10.0.1:1", true), ("10.0.0.256:1", true), ("10.0.0.1:1", false), ("db1:1", false)]
        {
            let endpoint = raft_client::Endpoint::parse(address).unwrap();
            let error = connect_error(&[Attempt { endpoint, result: AttemptResult::Silent }]);
            assert_eq!(error.to_json().contains("four numbers"), has_hint, "{address}");
        }
    }

    #[test]
    fn port_of_a_gate_is_not_blamed_on_a_stopped_node() {
        let hint_names_port = |address, node| {
            let endpoint = raft_client::Endpoint::parse(address).unwrap();
            let endpoint = raft_client::Endpoint { node, ..endpoint };
            let error = connect_error(&[Attempt { endpoint, result: AttemptResult::Silent }]);
            error.to_json().contains("a Redis or etcd port")
        };
        assert!(hint_names_port("a:6379", None) && hint_names_port("a:2379", None));
        assert!(!hint_names_port("a:3111", None) && !hint_names_port("a:6379", NodeId::new(1)));
    }

    #[test]
    fn joint_configuration_needs_a_majority_of_each_voter_set() {
        // In each case, three of the five voters respond.
        assert!(tally_joint(&[2, 3, 4]).has_quorum());
        assert!(!tally_joint(&[1, 2, 3]).has_quorum());
        assert!(!tally_joint(&[3, 4, 5]).has_quorum());
        assert_eq!(
            tally_joint(&[1, 2, 3, 6]).describe("nodes"),
            "3 of 3 old voters and 1 of 3 new voters responded (nodes); a membership change is in \
             progress, so a majority of each is needed"
        );
    }
}
