//! Explains a failed request: the cause, what happened to the data, and what to do next.

use std::time::Duration;

use raft_client::{
    Attempt, AttemptResult, Doubt, Failure, Options, Reason, Refused, Unknown, survey_with,
};
use raft_state::kv::Refusal;
use raft_wire::{HelloRefusal, RefusalCause, RefusalCode, StatusReply, StatusRole};

use crate::codes::Code;
use crate::commands::nodes::unreachable_leader;
use crate::context::Context;
use crate::error::CliError;
use crate::output;

/// How long nodes may take to say why there is no leader.
const SURVEY_TIME: Duration = Duration::from_secs(1);

/// What helps a client that a node doesn't let in.
const ACCESS: &str = "see --ca, --cert and --token-file, and [Tls] in raft.ini";

const TRY_AGAIN: &str = "try again; nothing was written";

/// Turns a failed request into an error for people.
pub fn failed(failure: &Failure, context: &Context) -> CliError {
    match failure {
        Failure::Refused(refused) => self::refused(refused, context),
        Failure::Unknown(unknown) => self::unknown(unknown, context),
    }
}

fn refused(refused: &Refused, context: &Context) -> CliError {
    let text = refused.reason.to_string();
    match &refused.reason {
        Reason::CannotConnect => cannot_connect(&refused.tried),
        Reason::NoLeader => no_leader(context),
        Reason::TimedOut(_) => CliError::new(Code::TimedOut, text)
            .details(lines(&refused.tried))
            .hint("`raft-ctl status` shows the nodes; --timeout gives more time"),
        Reason::Node { code, text } => by_node(*code, text, context),
        Reason::Door { code, text } => by_handshake(*code, text),
        Reason::Store(refusal) => by_store(*refusal),
        Reason::TooLarge { .. } => CliError::new(Code::TooLarge, text),
        Reason::SessionName => CliError::usage(text).hint("see --client-id"),
        Reason::Answer(_) => CliError::new(Code::Corrupt, text)
            .hint("raft-ctl and the nodes may have different versions; nothing was changed"),
    }
}

fn cannot_connect(tried: &[Attempt]) -> CliError {
    let message = match tried {
        [one] => format!("{} can't be reached: {}", one.endpoint, one.result),
        _ => format!("none of {} nodes can be reached", tried.len()),
    };
    let made = CliError::new(Code::CannotConnect, message);
    let made = if tried.len() > 1 { made.details(lines(tried)) } else { made };
    let them = if tried.len() > 1 { "them" } else { "it" };
    made.hint(format!("start raft on {them}, or see --config and --endpoints; nothing was written"))
}

/// What to do if no node has answered, for these reasons.
pub fn advice<'a>(mut failures: impl Iterator<Item = &'a Failure>) -> &'static str {
    let is_about_access = |failure: &Failure| match failure {
        Failure::Refused(refused) => {
            matches!(refused.reason, Reason::Door { code: HelloRefusal::AUTHENTICATION, .. })
        }
        Failure::Unknown(_) => false,
    };
    match failures.any(is_about_access) {
        true => ACCESS,
        false => "start raft on them, or see --config and --endpoints",
    }
}

/// One line for each node that was tried.
fn lines(tried: &[Attempt]) -> Vec<String> {
    let mut tried: Vec<&Attempt> = tried.iter().collect();
    tried.sort_by_key(|attempt| &attempt.endpoint);
    tried.iter().map(|attempt| format!("{}  {}", attempt.endpoint, attempt.result)).collect()
}

/// Asks the nodes why there is no leader.
pub fn no_leader(context: &Context) -> CliError {
    let options = Options { timeout: SURVEY_TIME, ..context.options() };
    let answers = survey_with(&options, &context.access);
    let up: Vec<&StatusReply> =
        answers.iter().filter_map(|(_, answer)| answer.as_deref().ok()).collect();
    if !up.is_empty() && up.iter().all(|status| status.role == StatusRole::Forming) {
        return not_formed(&up);
    }
    if up.iter().any(|status| status.leader.is_some())
        && let Some(error) = unreachable_leader(context, SURVEY_TIME)
    {
        return error;
    }
    // A node that is in no cluster has no vote.
    let is_outside = |status: &StatusReply| status.role == StatusRole::Forming;
    let up: Vec<&StatusReply> = up.into_iter().filter(|status| !is_outside(status)).collect();
    let voters = up.iter().map(|status| status.configuration.members().len()).max();
    let voters = voters.unwrap_or(answers.len()).max(up.len());
    let needed = voters / 2 + 1;
    let seen: Vec<String> = up
        .iter()
        .map(|status| {
            format!("node {}, {}, term {}", status.node.id, status.role.name(), status.term)
        })
        .collect();
    let message = match context.fixed {
        true => format!("no leader: {}", seen.join("; ")),
        false => format!(
            "no leader: {} of {voters} voters answered ({}); {needed} are needed",
            up.len(),
            seen.join("; ")
        ),
    };
    let details = answers.iter().filter_map(|(endpoint, answer)| match answer {
        Err(failure) => Some(format!("{endpoint}  {}", one_reason(failure))),
        Ok(status) if is_outside(status) => {
            Some(format!("{endpoint}  has lost its data or is new, so it has no vote"))
        }
        Ok(_) => None,
    });
    let down = answers.iter().filter(|(_, answer)| answer.is_err());
    let names: Vec<String> =
        down.map(|(at, _)| at.node.map_or_else(|| at.to_string(), |id| id.to_string())).collect();
    let mut reasons = up.iter().flat_map(|status| &status.reasons);
    let votes_missing = reasons.find(|reason| reason.code == "votes_missing");
    let hint = match (votes_missing, up.len() >= needed, &names[..]) {
        (Some(reason), ..) => reason.message.clone(),
        (None, false, [one]) => format!("start raft on node {one}, then `raft-ctl status`"),
        (None, false, [others @ .., last]) => {
            format!("start raft on nodes {} or {last}, then `raft-ctl status`", others.join(", "))
        }
        (None, false, []) if answers.len() > up.len() => {
            "most voters have lost their data: see docs/lost-majority.md".to_owned()
        }
        _ => "an election is probably in progress: try again, or see `raft-ctl status`".to_owned(),
    };
    CliError::new(Code::NoLeader, message)
        .details(details)
        .hint(format!("{hint}; nothing was written"))
}

fn not_formed(up: &[&StatusReply]) -> CliError {
    let mut waits: Vec<String> = Vec::new();
    for awaited in up.iter().flat_map(|status| &status.waits_for) {
        let line = format!("node {} {}  {}", awaited.id, awaited.address, awaited.why);
        if !waits.contains(&line) {
            waits.push(line);
        }
    }
    CliError::new(Code::NotFormed, "the cluster hasn't formed yet; its nodes wait for others")
        .details(waits)
        .hint("start raft on them, then `raft-ctl wait --leader`; nothing was written")
}

/// Why a node didn't answer, in a few words.
pub fn one_reason(failure: &Failure) -> String {
    match failure.tried().last() {
        Some(Attempt { result: AttemptResult::Refused { text, .. }, .. }) => text.clone(),
        Some(attempt) => attempt.result.to_string(),
        None => failure.to_string(),
    }
}

/// The name of the error if a node has refused a request.
pub(crate) fn name_of(code: RefusalCode, text: &str) -> &'static str {
    told_apart(code, text).map_or(code.name(), |(code, _)| code.name())
}

/// An error that shares its code with another one, with a hint.
fn told_apart(code: RefusalCode, text: &str) -> Option<(Code, &'static str)> {
    let cause = RefusalCause::of(code, text)?;
    if cause.is_denial() {
        let hint = "an admin sees with `raft-ctl role ls` what is permitted, and can change it";
        return Some((Code::PermissionDenied, hint));
    }
    if cause == RefusalCause::OtherMachine {
        return Some((Code::Unsupported, "use the client of the program that the nodes run"));
    }
    if cause == RefusalCause::VolumeFull {
        return Some((Code::DiskFull, "delete keys, which still works, or enlarge the volumes"));
    }
    let hint = "delete keys, which still works, or give the nodes more memory (MaxMemory in raft.ini, \
                or the limit of their cgroup)";
    (cause == RefusalCause::MemoryFull).then_some((Code::MemoryFull, hint))
}

fn by_node(code: RefusalCode, text: &str, context: &Context) -> CliError {
    let made = |code| CliError::new(code, text);
    if let Some((code, hint)) = told_apart(code, text) {
        return made(code).hint(hint);
    }
    match code {
        // A node that is in no cluster says so even if the others have formed one.
        RefusalCode::NoLeader | RefusalCode::NotFormed => no_leader(context),
        RefusalCode::NotLeader => made(Code::NotLeader).hint(
            "leave out --node to use the leader, or read from this node with --consistency stale; \
             nothing was written",
        ),
        RefusalCode::Busy => {
            made(Code::Busy).hint("try again later, or reduce the load; nothing was written")
        }
        RefusalCode::DiskFull => made(Code::DiskFull).hint(
            "free space in the leader's data directory, or make another node the leader with \
             `raft-ctl transfer-leader`; nothing was written",
        ),
        RefusalCode::TooLarge => made(Code::TooLarge)
            .hint("MaxValueSize in raft.ini sets the limit; nothing was written"),
        RefusalCode::BadRequest => made(Code::BadRequest)
            .hint("raft-ctl and the node may have different versions; nothing was written"),
        RefusalCode::Transferring => made(Code::Transferring).hint(TRY_AGAIN),
        RefusalCode::LeadershipLost => made(Code::LeadershipLost).hint("try again"),
        RefusalCode::TimedOut => {
            made(Code::TimedOut).hint("`raft-ctl health` shows what is slow; nothing was written")
        }
        RefusalCode::Stopping => made(Code::Stopping).hint(TRY_AGAIN),
        RefusalCode::NoTarget => made(Code::NoTarget)
            .hint("`raft-ctl status` shows which nodes are up and how far behind they are"),
        RefusalCode::TransferFailed => {
            made(Code::TransferFailed).hint("try again, or see `raft-ctl status`")
        }
        RefusalCode::NotYet => made(Code::NotYet).hint("try again; nothing was changed"),
        RefusalCode::Unsupported => made(Code::Unsupported).hint(
            "all members, learners too, must run the newer version and be connected first; nothing \
             was written",
        ),
        RefusalCode::SnapshotGone => {
            made(Code::SnapshotGone).hint("`raft-ctl snapshot ls` shows those that are kept")
        }
        RefusalCode::ChangeUnderWay => made(Code::ChangeUnderWay)
            .hint("`raft-ctl members ls` shows its progress; try again when it is complete"),
        RefusalCode::MembersChanged => made(Code::MembersChanged)
            .hint("check `raft-ctl members ls`, then run the command again if it still fits"),
        RefusalCode::NoLiveQuorum => made(Code::NoLiveQuorum)
            .hint("start the nodes that are down, or leave them out; nothing was changed"),
        RefusalCode::UsedBefore => made(Code::UsedBefore).hint(
            "empty its data directory and start it with --join: then it can join as a new node",
        ),
        RefusalCode::BadMembers => made(Code::BadMembers).hint("nothing was changed"),
        RefusalCode::ScanExpired => made(Code::TimedOut).hint("continue from there with --from"),
    }
}

fn by_handshake(code: HelloRefusal, text: &str) -> CliError {
    match code {
        HelloRefusal::PROTOCOL | HelloRefusal::FEATURE_LEVEL | HelloRefusal::ROLE => {
            CliError::new(Code::Incompatible, text)
                .hint("check that a raft node of this version listens there; nothing was written")
        }
        HelloRefusal::AUTHENTICATION => {
            CliError::new(Code::Authentication, text).hint(format!("{ACCESS}; nothing was written"))
        }
        HelloRefusal::TOO_MANY => CliError::new(Code::Busy, text)
            .hint("MaxConnections in raft.ini sets the limit; nothing was written"),
        HelloRefusal::STOPPING => CliError::new(Code::Stopping, text).hint(TRY_AGAIN),
        _ => CliError::new(Code::WrongCluster, text).hint(
            "check that --config or --endpoints names the right cluster; nothing was written",
        ),
    }
}

fn by_store(refusal: Refusal) -> CliError {
    let text = refusal.to_string();
    match refusal {
        Refusal::NotANumber => {
            CliError::new(Code::NotANumber, text).hint("`raft-ctl get` shows the value")
        }
        Refusal::Overflow => CliError::new(Code::Overflow, text),
        Refusal::TooManyKeys => CliError::new(Code::TooLarge, text),
        Refusal::AboveWindow { .. } => CliError::new(Code::SessionWindow, text),
        Refusal::SessionInUse { .. } | Refusal::OpeningAhead { .. } => {
            CliError::new(Code::SessionInUse, text).hint("run the command again")
        }
        Refusal::SessionForgotten | Refusal::NumberForgotten { .. } => forgotten(refusal),
    }
}

fn forgotten(refusal: Refusal) -> CliError {
    CliError::new(Code::SessionForgotten, refusal.to_string()).hint(
        "`raft-ctl get` shows the present value. Open a new session with `raft-ctl session open`, \
         and number its requests from 2 on. Give it another name if requests of the old session \
         may still be repeated",
    )
}

fn unknown(unknown: &Unknown, context: &Context) -> CliError {
    if let Doubt::Forgotten(refusal) = unknown.doubt {
        return forgotten(refusal);
    }
    let again = match (&context.global.client_id, context.global.seq) {
        (Some(id), Some(seq)) => format!(
            "run the command again with --client-id {} --seq {seq}: it takes effect only once",
            output::shell_quoted(id.as_bytes())
        ),
        _ => "`raft-ctl get` shows the present value; with --client-id and --seq, a request can \
              be repeated safely"
            .to_owned(),
    };
    // With a single attempt, the message already describes it.
    let details = if unknown.tried.len() > 1 { lines(&unknown.tried) } else { Vec::new() };
    CliError::new(Code::Unknown, unknown.to_string()).details(details).hint(again)
}
