//! Formats messages, outputs of the Raft core and node states as single lines of script output. The
//! scripts in `tests/data/scripts` contain these lines as their expected output.
//!
//! In this notation, `t3` is a term, `b2` a boot count, `#1` a request token, `pledge` a lease
//! grant, and `Piece` a snapshot chunk.

use std::fmt::Write;

use raft_consensus::{Event, Output, RaftError, RequestToken, RoleKind, Status, WriteRequest};
use raft_model::{
    AppendEntriesReply, Batch, Configuration, EntryHeader, EntryKind, Incarnation, IndexRange,
    InstallSnapshot, InstallSnapshotReply, LogId, MemberRole, Message, MessageBody, ReadIndexId,
    SnapshotProgress,
};

use super::host::{ScriptHost, StoredEntry};

pub(crate) fn format_message(message: &Message) -> String {
    let Message { from, to, term, body } = message;
    format!("{from}->{to} t{term} {}", format_body(body))
}

fn format_body(body: &MessageBody) -> String {
    match body {
        MessageBody::PreVote { candidate_term, last } => {
            format!("PreVote for=t{candidate_term} last={last}")
        }
        MessageBody::PreVoteReply { candidate_term, granted } => {
            format!("PreVoteReply for=t{candidate_term} {}", format_granted(*granted))
        }
        MessageBody::Vote { last, transfer } => {
            format!("Vote last={last}{}", if *transfer { " transfer" } else { "" })
        }
        MessageBody::VoteReply { granted } => format!("VoteReply {}", format_granted(*granted)),
        MessageBody::Append(append) => {
            let entries = append.batch.as_ref().map_or("probe".to_owned(), format_batch);
            format!("Append prev={} commit={} {entries}", append.prev, append.commit)
        }
        MessageBody::AppendReply(AppendEntriesReply::Accepted { matched, durable }) => {
            format!("Accepted matched={matched} durable={durable}")
        }
        MessageBody::AppendReply(AppendEntriesReply::Conflict { rejected, hint }) => {
            format!("Conflict rejected={rejected} hint={hint}")
        }
        MessageBody::AppendReply(AppendEntriesReply::Busy { matched, durable }) => {
            format!("Busy matched={matched} durable={durable}")
        }
        MessageBody::Heartbeat { round, commit, log_time: _, levels: matches } => {
            let matches: Vec<String> = matches
                .iter()
                .map(|peer| format!("{}:{}/b{}", peer.member, peer.matched, peer.boot))
                .collect();
            format!("Heartbeat round={round} commit={commit} [{}]", matches.join(" "))
        }
        MessageBody::HeartbeatReply { round, matched, durable, pledge: lease_grant } => {
            let lease_grant = if lease_grant.is_zero() {
                String::new()
            } else {
                format!(" pledge={lease_grant:?}")
            };
            format!("HeartbeatReply round={round} matched={matched} durable={durable}{lease_grant}")
        }
        MessageBody::TimeoutNow => "TimeoutNow".to_owned(),
        MessageBody::Piece(InstallSnapshot { snapshot, offset, bytes }) => {
            format!("Piece {} {offset}+{}", snapshot.last, bytes.len())
        }
        MessageBody::PieceReply(InstallSnapshotReply {
            snapshot,
            receipt: SnapshotProgress::Has(offset),
        }) => {
            format!("PieceReply {} has {offset}", snapshot.last)
        }
        MessageBody::PieceReply(InstallSnapshotReply {
            snapshot,
            receipt: SnapshotProgress::Done,
        }) => {
            format!("PieceReply {} done", snapshot.last)
        }
        MessageBody::ReadIndex(read_id) => format!("ReadIndex {}", format_read_id(*read_id)),
        MessageBody::ReadIndexReply { question: read_id, confirmed } => {
            let confirmed = confirmed.map(|(index, _)| format!("at {index}"));
            let confirmed = confirmed.unwrap_or("refused".to_owned());
            format!("ReadIndexReply {} {confirmed}", format_read_id(*read_id))
        }
    }
}

fn format_read_id(read_id: ReadIndexId) -> String {
    format!("b{}/{}", read_id.boot, read_id.number)
}

fn format_granted(granted: bool) -> &'static str {
    if granted { "granted" } else { "refused" }
}

fn format_batch(batch: &Batch) -> String {
    let ids: Vec<String> = batch.metadata().iter().map(|meta| meta.id.to_string()).collect();
    match &ids[..] {
        [first, .., last] if ids.len() > 6 => format!("[{first} .. {last}]"),
        _ => format!("[{}]", ids.join(" ")),
    }
}

fn format_range(range: IndexRange) -> String {
    format!("{}..{}", range.first, range.last)
}

pub(crate) fn format_new_entry(token: Option<RequestToken>, header: EntryHeader) -> String {
    let kind = header.kind.name().expect("a known kind");
    let token = token.map_or(String::new(), |token| format!(" #{}", token.0));
    format!("proposed{token} {} {kind}", header.id)
}

pub(crate) fn format_rejection(token: RequestToken, reason: RaftError) -> String {
    format!("refused #{}: {}", token.0, format_error(reason))
}

/// Formats an output without the node id. Returns `None` for a message, which is printed once it is
/// in the network.
pub(crate) fn format_output(host: &ScriptHost, output: &Output) -> Option<String> {
    Some(match output {
        Output::Proposed { token, header, configuration } => {
            let members = configuration
                .as_ref()
                .map(|proposed| format!(" {}", format_configuration(&proposed.configuration)));
            format_new_entry(*token, *header) + &members.unwrap_or_default()
        }
        Output::Rejected { token, reason } => format_rejection(*token, *reason),
        Output::ExtendLog { last_kept, batch } => {
            format!("extend keep={last_kept} {}", format_batch(batch))
        }
        Output::Write(write) => format_write(write),
        Output::Send(_) | Output::SendAppendEntries { .. } | Output::SendChunk { .. } => {
            return None;
        }
        Output::ReadLog { peer, first, last, max_bytes, .. } => {
            format!("read log {first}..{last} for {peer}, {max_bytes} bytes")
        }
        Output::Apply(range) => {
            let parts: Vec<String> = (range.first.0..=range.last.0)
                .filter_map(|index| host.entry(raft_model::Index(index)))
                .map(format_entry)
                .collect();
            match &parts[..] {
                [first, .., last] if parts.len() > 8 => format!("apply {first} .. {last}"),
                _ => format!("apply {}", parts.join(" ")),
            }
        }
        Output::ReadAt { token, index } => format!("read #{} at {index}", token.0),
        Output::LeadershipTransferred(token) => format!("transferred #{}", token.0),
        Output::MembershipUnchanged { token, index } => {
            format!("unchanged #{} since {index}", token.0)
        }
        Output::ReleaseEntries(index) => format!("release {index}"),
        Output::ReadChunk { peer, snapshot, offset, max_bytes, .. } => {
            format!("read {offset}+{max_bytes} of snapshot {} for {peer}", snapshot.last)
        }
        Output::StoreChunk { snapshot, offset, bytes } => {
            format!("store {offset}+{} of snapshot {}", bytes.len(), snapshot.last)
        }
        Output::LoadSnapshot(snapshot) => format!("load snapshot {}", snapshot.last),
        Output::DiscardSnapshot(snapshot) => {
            format!("discard the received part of snapshot {}", snapshot.last)
        }
        Output::RestoreSnapshot { snapshot, resets_log: false } => {
            format!("install snapshot {}", snapshot.last)
        }
        Output::RestoreSnapshot { snapshot, resets_log: true } => {
            format!("install snapshot {}, the log restarts", snapshot.last)
        }
        Output::Compact { max_index, preferred_index } => {
            format!("compact through {max_index}, wanted above {preferred_index}")
        }
        Output::RetainSnapshots(retained) => {
            let retained: Vec<String> =
                retained.iter().map(|retained| retained.last.to_string()).collect();
            format!("keep snapshots {}", retained.join(" "))
        }
        Output::Event(event) => format_event(event),
    })
}

fn format_write(write: &WriteRequest) -> String {
    let mut line = format!("write {}", write.seq);
    if let Some(hard_state) = write.hard_state {
        let vote = hard_state.vote.map_or("-".to_owned(), |vote| vote.to_string());
        write!(line, " term={} vote={vote}", hard_state.term)
            .expect("writing to a String can't fail");
        if !hard_state.pledge.is_zero() {
            write!(line, " pledge={:?}", hard_state.pledge)
                .expect("writing to a String can't fail");
        }
    }
    if let Some(range) = write.range {
        write!(line, " keep={} entries={}", write.last_kept, format_range(range))
            .expect("writing to a String can't fail");
    }
    if let Some(base) = write.reset {
        write!(line, " log restarts after {base}").expect("writing to a String can't fail");
    }
    line
}

fn format_error(reason: RaftError) -> String {
    match reason {
        RaftError::NotLeader(None) => "not the leader".to_owned(),
        RaftError::NotLeader(Some(leader)) => format!("not the leader, {leader} is"),
        RaftError::Busy => "busy".to_owned(),
        RaftError::TransferInProgress => "transferring".to_owned(),
        RaftError::LeadershipLost => "leadership lost".to_owned(),
        RaftError::NoTransferTarget => "no target".to_owned(),
        RaftError::TransferFailed => "transfer failed".to_owned(),
        RaftError::NotReady => "not yet".to_owned(),
        RaftError::NoVacancy => "no seat".to_owned(),
        RaftError::MembershipChange(reason) => reason.to_string(),
    }
}

fn format_event(event: &Event) -> String {
    match event {
        Event::RoleChanged { role, term, reason, .. } => {
            format!("{} of t{term}: {reason}", role_name(*role))
        }
        Event::LeaderChanged { leader: Some(leader), term } => {
            format!("leader of t{term} is {leader}")
        }
        Event::LeaderChanged { leader: None, term } => format!("leader of t{term} isn't known"),
        Event::VoteGranted { candidate, term } => format!("votes for {candidate} in t{term}"),
        Event::VoteRejected { candidate, term, is_pre_vote, reason } => {
            let vote = if *is_pre_vote { "pre-vote" } else { "vote" };
            format!("refuses {candidate} its {vote} for t{term}: {reason}")
        }
        Event::LeaderSilent { leader, since_last_contact, .. } => {
            format!("has heard nothing from leader {leader} for {since_last_contact:?}")
        }
        Event::PeerSilent { peer, since_last_contact, .. } => {
            format!("has heard nothing from {peer} for {since_last_contact:?}")
        }
        Event::LargeMessagesLost { peer } => {
            format!("finds that large messages to {peer} are lost")
        }
        Event::QuorumLost { since_last_contact, silent_voters } => {
            let silent_voters: Vec<String> =
                silent_voters.iter().map(ToString::to_string).collect();
            format!(
                "has heard no quorum for {since_last_contact:?}; silent: {}",
                silent_voters.join(", ")
            )
        }
        Event::LeaderReady { term } => format!("can serve clients in t{term}"),
        Event::LogTruncated { last_kept, last_dropped } => {
            format!("drops {}..{last_dropped}", last_kept.next())
        }
        Event::ConfigurationChanged { index, configuration } => {
            format!("configuration at {index}: {}", format_configuration(configuration))
        }
        Event::LeadershipTransfer { to, status, .. } => format!("transfer to {to} {status}"),
        Event::SnapshotUnavailable { peer, base } => {
            format!("{peer} needs entries at or below {base}")
        }
        Event::SendingSnapshot { to, snapshot, stored_bytes, status } => {
            format!("sending {snapshot} to {to} {status}, {stored_bytes} bytes there")
        }
        Event::ReceivingSnapshot { snapshot, stored_bytes, status } => {
            format!("receiving {snapshot} {status}, {stored_bytes} bytes here")
        }
        Event::SnapshotInstalled { snapshot, applied_before } => {
            format!("installed {snapshot} over {applied_before}")
        }
        Event::SnapshotLost(snapshot) => format!("snapshot {snapshot} is lost"),
        Event::MessageDropped { from, reason } => format!("dropped from {from}: {reason}"),
    }
}

pub(crate) fn role_name(role: RoleKind) -> &'static str {
    match role {
        RoleKind::Follower => "follower",
        RoleKind::PreCandidate => "pre-candidate",
        RoleKind::Candidate => "candidate",
        RoleKind::Leader => "leader",
    }
}

/// Formats the members and their roles. `?` marks a vacancy.
pub(crate) fn format_configuration(configuration: &Configuration) -> String {
    let members = configuration.members().iter().map(|info| {
        let vacant_suffix = if info.incarnation.is_none() { "?" } else { "" };
        let role = match info.standing {
            MemberRole::Learner => " learner",
            MemberRole::Voter => "",
            MemberRole::Incoming => " incoming",
            MemberRole::Outgoing => " outgoing",
            MemberRole::Demoted => " demoted",
            MemberRole::Joining => " joining",
            MemberRole::Leaving => " leaving",
            MemberRole::Retiring => " retiring",
        };
        let incarnation_suffix = format_incarnation(info.id.number(), info.incarnation);
        // The default address of a node in scripts is omitted.
        let new_address =
            (info.address != format!("host{}:3111", info.id)).then_some(&info.address);
        let new_address = new_address.map_or(String::new(), |address| format!(" at {address}"));
        format!("{}{incarnation_suffix}{vacant_suffix}{role}{new_address}", info.id)
    });
    let removed = configuration.removed().iter();
    let removed: Vec<String> = removed
        .map(|member| {
            format!("{member}{}", format_incarnation(member.id.number(), Some(member.incarnation)))
        })
        .collect();
    let removed =
        if removed.is_empty() { String::new() } else { format!(" without {}", removed.join(", ")) };
    format!("({}){removed}", members.collect::<Vec<_>>().join(", "))
}

/// Formats a node's incarnation as a suffix. The suffix is empty for the first incarnation, which
/// in scripts equals the node id.
fn format_incarnation(id: u16, incarnation: Option<Incarnation>) -> String {
    let later_incarnation = incarnation.filter(|incarnation| incarnation.0 != id.into());
    later_incarnation.map_or(String::new(), |incarnation| format!("'{}", incarnation.0))
}

fn format_entry(entry: &StoredEntry) -> String {
    let id = entry.header.id;
    if entry.header.kind == EntryKind::COMMAND && entry.payload.len() < 32 {
        format!("{id}={}", String::from_utf8_lossy(&entry.payload))
    } else {
        id.to_string()
    }
}

/// Formats the whole log as runs of entries with the same term.
pub(crate) fn format_log(host: &ScriptHost) -> String {
    let ids: Vec<LogId> = host.entries.iter().map(|entry| entry.header.id).collect();
    let runs = ids.chunk_by(|a, b| a.term == b.term).map(|run| match run {
        [first, .., last] => format!("{}..{last}", first.index),
        _ => run[0].to_string(),
    });
    let base = if host.base == LogId::ORIGIN { String::new() } else { format!("({}) ", host.base) };
    base + &runs.collect::<Vec<_>>().join(" ")
}

/// Formats the snapshots on disk, including a partly received one.
pub(crate) fn format_snapshots(host: &ScriptHost) -> String {
    let ids = host.disk.snapshots.iter().map(|snapshot| snapshot.id.to_string());
    let partial = host.disk.partial_snapshot.as_ref();
    let partial =
        partial.map(|partial| format!("{} bytes of {}", partial.bytes.len(), partial.snapshot));
    let parts: Vec<String> = ids.chain(partial).collect();
    if parts.is_empty() { "none".to_owned() } else { parts.join(", ") }
}

/// Formats the state of the core and, on a leader, the progress of each peer.
pub fn format_status(status: &Status) -> String {
    let vote = status.voted_for.map_or("-".to_owned(), |vote| vote.to_string());
    let leader = status.leader.map_or("-".to_owned(), |leader| leader.to_string());
    let mut line = format!(
        "{} t{} vote={vote} leader={leader} last={} durable={} commit={} applied={}",
        role_name(status.role),
        status.term,
        status.last_log_id,
        status.durable_index,
        status.commit_index,
        status.last_applied
    );
    for peer in &status.peers {
        let (member, matched, next) = (peer.member, peer.match_index, peer.next_index);
        write!(line, " [{member} matched={matched} next={next}")
            .expect("writing to a String can't fail");
        if peer.inflight_bytes > 0 {
            write!(line, " inflight={}", peer.inflight_bytes)
                .expect("writing to a String can't fail");
        }
        if let Some((snapshot, received_bytes)) = peer.snapshot {
            write!(line, " snapshot={} has={received_bytes}", snapshot.last)
                .expect("writing to a String can't fail");
        }
        line.push(']');
    }
    line
}

/// Formats the stage of the membership change, and how far each member lags.
pub fn format_membership_change(status: &Status) -> String {
    let (index, configuration) = &status.configuration;
    let stage =
        status.membership_change.map_or("none under way".to_owned(), |stage| format!("{stage:?}"));
    let mut line = format!("{stage}, {index}: {}", format_configuration(configuration));
    for peer in &status.peers {
        let caught_up = if peer.is_caught_up { "caught up" } else { "not caught up" };
        write!(line, " [{} {} behind, {caught_up}]", peer.member, peer.lag_entries)
            .expect("writing to a String can't fail");
    }
    line
}
