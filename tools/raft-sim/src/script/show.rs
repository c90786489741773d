//! Messages, outputs and states as one line of text each.

use std::fmt::Write;

use raft_consensus::{Event, Output, Refusal, RoleKind, Status};
use raft_model::{
    AppendReply, Batch, Body, Chunk, ChunkReply, Configuration, EntryKind, Incarnation, LogId,
    MemberRole, Message, ReadQuestion, Receipt, Span,
};

use super::host::{Host, Stored};

/// A message as a line of text.
pub(crate) fn message(message: &Message) -> String {
    let Message { from, to, term, body } = message;
    format!("{from}->{to} t{term} {}", self::body(body))
}

fn body(body: &Body) -> String {
    match body {
        Body::PreVote { candidate_term, last } => {
            format!("PreVote for=t{candidate_term} last={last}")
        }
        Body::PreVoteReply { candidate_term, granted } => {
            format!("PreVoteReply for=t{candidate_term} {}", yes(*granted))
        }
        Body::Vote { last, transfer } => {
            format!("Vote last={last}{}", if *transfer { " transfer" } else { "" })
        }
        Body::VoteReply { granted } => format!("VoteReply {}", yes(*granted)),
        Body::Append(append) => {
            let entries = append.batch.as_ref().map_or("probe".to_owned(), batch);
            format!("Append prev={} commit={} {entries}", append.prev, append.commit)
        }
        Body::AppendReply(AppendReply::Accepted { matched, durable }) => {
            format!("Accepted matched={matched} durable={durable}")
        }
        Body::AppendReply(AppendReply::Conflict { rejected, hint }) => {
            format!("Conflict rejected={rejected} hint={hint}")
        }
        Body::AppendReply(AppendReply::Busy { matched, durable }) => {
            format!("Busy matched={matched} durable={durable}")
        }
        Body::Heartbeat { round, commit, log_time: _, levels } => {
            let levels: Vec<String> = levels
                .iter()
                .map(|peer| format!("{}:{}/b{}", peer.member, peer.matched, peer.boot))
                .collect();
            format!("Heartbeat round={round} commit={commit} [{}]", levels.join(" "))
        }
        Body::HeartbeatReply { round, matched, durable, pledge } => {
            let pledge =
                if pledge.is_zero() { String::new() } else { format!(" pledge={pledge:?}") };
            format!("HeartbeatReply round={round} matched={matched} durable={durable}{pledge}")
        }
        Body::TimeoutNow => "TimeoutNow".to_owned(),
        Body::Piece(Chunk { snapshot, offset, bytes }) => {
            format!("Piece {} {offset}+{}", snapshot.last, bytes.len())
        }
        Body::PieceReply(ChunkReply { snapshot, receipt: Receipt::Has(offset) }) => {
            format!("PieceReply {} has {offset}", snapshot.last)
        }
        Body::PieceReply(ChunkReply { snapshot, receipt: Receipt::Done }) => {
            format!("PieceReply {} done", snapshot.last)
        }
        Body::ReadIndex(question) => format!("ReadIndex {}", self::question(*question)),
        Body::ReadIndexReply { question, confirmed } => {
            let confirmed = confirmed.map(|(index, _)| format!("at {index}"));
            let confirmed = confirmed.unwrap_or("refused".to_owned());
            format!("ReadIndexReply {} {confirmed}", self::question(*question))
        }
    }
}

fn question(question: ReadQuestion) -> String {
    format!("b{}/{}", question.boot, question.number)
}

fn yes(granted: bool) -> &'static str {
    if granted { "granted" } else { "refused" }
}

fn batch(batch: &Batch) -> String {
    let ids: Vec<String> = batch.marks().iter().map(|mark| mark.id.to_string()).collect();
    match &ids[..] {
        [first, .., last] if ids.len() > 6 => format!("[{first} .. {last}]"),
        _ => format!("[{}]", ids.join(" ")),
    }
}

fn span(span: Span) -> String {
    format!("{}..{}", span.first, span.last)
}

/// An output as a line of text, without the node's name. `None` for a message, which is shown when
/// it is in the network.
pub(crate) fn output(host: &Host, output: &Output) -> Option<String> {
    Some(match output {
        Output::Proposed { token, header, configuration } => {
            let kind = header.kind.name().expect("a known kind");
            let token = token.map_or(String::new(), |token| format!(" #{}", token.0));
            let said = configuration.as_ref().map(|it| format!(" {}", self::configuration(it)));
            format!("proposed{token} {} {kind}{}", header.id, said.unwrap_or_default())
        }
        Output::Refused { token, reason } => format!("refused #{}: {}", token.0, refusal(*reason)),
        Output::Extend { keep, batch } => format!("extend keep={keep} {}", self::batch(batch)),
        Output::Write(write) => {
            let mut line = format!("write {}", write.seq);
            if let Some(hard) = write.hard_state {
                let vote = hard.vote.map_or("-".to_owned(), |vote| vote.to_string());
                write!(line, " term={} vote={vote}", hard.term).expect("into a string");
                if !hard.pledge.is_zero() {
                    write!(line, " pledge={:?}", hard.pledge).expect("into a string");
                }
            }
            if let Some(entries) = write.span {
                write!(line, " keep={} entries={}", write.keep, span(entries)).expect("a string");
            }
            if let Some(base) = write.reset {
                write!(line, " log restarts after {base}").expect("into a string");
            }
            line
        }
        Output::Send(_) | Output::Replicate { .. } | Output::SendChunk { .. } => return None,
        Output::ReadLog { peer, first, last, max_bytes, .. } => {
            format!("read log {first}..{last} for {peer}, {max_bytes} bytes")
        }
        Output::Apply(entries) => {
            let shown: Vec<String> = (entries.first.0..=entries.last.0)
                .filter_map(|index| host.entry(raft_model::Index(index)))
                .map(entry)
                .collect();
            match &shown[..] {
                [first, .., last] if shown.len() > 8 => format!("apply {first} .. {last}"),
                _ => format!("apply {}", shown.join(" ")),
            }
        }
        Output::ReadAt { token, index } => format!("read #{} at {index}", token.0),
        Output::Transferred(token) => format!("transferred #{}", token.0),
        Output::Unchanged { token, index } => format!("unchanged #{} since {index}", token.0),
        Output::Release(index) => format!("release {index}"),
        Output::ReadChunk { peer, snapshot, offset, max_bytes, .. } => {
            format!("read {offset}+{max_bytes} of snapshot {} for {peer}", snapshot.last)
        }
        Output::StoreChunk { snapshot, offset, bytes } => {
            format!("store {offset}+{} of snapshot {}", bytes.len(), snapshot.last)
        }
        Output::LoadReceived(snapshot) => format!("load snapshot {}", snapshot.last),
        Output::DiscardReceived(snapshot) => {
            format!("discard the received part of snapshot {}", snapshot.last)
        }
        Output::Install { snapshot, begins_anew: false } => {
            format!("install snapshot {}", snapshot.last)
        }
        Output::Install { snapshot, begins_anew: true } => {
            format!("install snapshot {}, the log restarts", snapshot.last)
        }
        Output::Compact { through, wanted } => {
            format!("compact through {through}, wanted above {wanted}")
        }
        Output::KeepSnapshots(kept) => {
            let kept: Vec<String> = kept.iter().map(|kept| kept.last.to_string()).collect();
            format!("keep snapshots {}", kept.join(" "))
        }
        Output::Event(it) => event(it),
    })
}

fn refusal(reason: Refusal) -> String {
    match reason {
        Refusal::NotLeader(None) => "not the leader".to_owned(),
        Refusal::NotLeader(Some(leader)) => format!("not the leader, {leader} is"),
        Refusal::Busy => "busy".to_owned(),
        Refusal::Transferring => "transferring".to_owned(),
        Refusal::LeadershipLost => "leadership lost".to_owned(),
        Refusal::NoTarget => "no target".to_owned(),
        Refusal::TransferFailed => "transfer failed".to_owned(),
        Refusal::NotYet => "not yet".to_owned(),
        Refusal::NoVacancy => "no seat".to_owned(),
        Refusal::Change(reason) => reason.to_string(),
    }
}

fn event(event: &Event) -> String {
    match event {
        Event::Role { role, term, reason } => format!("{} of t{term}: {reason}", self::role(*role)),
        Event::Leader { leader: Some(leader), term } => format!("leader of t{term} is {leader}"),
        Event::Leader { leader: None, term } => format!("leader of t{term} isn't known"),
        Event::Voted { candidate, term } => format!("votes for {candidate} in t{term}"),
        Event::VoteRefused { candidate, term, is_pre_vote, reason } => {
            let vote = if *is_pre_vote { "pre-vote" } else { "vote" };
            format!("refuses {candidate} its {vote} for t{term}: {reason}")
        }
        Event::LeaderSilent { leader, heard_ago, .. } => {
            format!("has heard nothing from leader {leader} for {heard_ago:?}")
        }
        Event::PeerSilent { peer, heard_ago, .. } => {
            format!("has heard nothing from {peer} for {heard_ago:?}")
        }
        Event::QuorumLost { heard_ago, silent } => {
            let silent: Vec<String> = silent.iter().map(ToString::to_string).collect();
            format!("has heard no quorum for {heard_ago:?}; silent: {}", silent.join(", "))
        }
        Event::LeaderReady { term } => format!("can serve clients in t{term}"),
        Event::Replaced { keep, dropped } => format!("drops {}..{dropped}", keep.next()),
        Event::Configuration { index, configuration } => {
            format!("configuration at {index}: {}", self::configuration(configuration))
        }
        Event::Transfer { to, what, .. } => format!("transfer to {to} {what}"),
        Event::Behind { peer, base } => format!("{peer} needs entries at or below {base}"),
        Event::Sending { to, snapshot, has, what } => {
            format!("sending {snapshot} to {to} {what}, {has} bytes there")
        }
        Event::Receiving { snapshot, has, what } => {
            format!("receiving {snapshot} {what}, {has} bytes here")
        }
        Event::Installed { snapshot, applied_before } => {
            format!("installed {snapshot} over {applied_before}")
        }
        Event::SnapshotLost(snapshot) => format!("snapshot {snapshot} is lost"),
        Event::Dropped { from, reason } => format!("dropped from {from}: {reason}"),
    }
}

/// The name of a role.
pub(crate) fn role(role: RoleKind) -> &'static str {
    match role {
        RoleKind::Follower => "follower",
        RoleKind::PreCandidate => "pre-candidate",
        RoleKind::Candidate => "candidate",
        RoleKind::Leader => "leader",
    }
}

/// The members and their roles.
pub(crate) fn configuration(configuration: &Configuration) -> String {
    let members = configuration.members().iter().map(|info| {
        let vacant = if info.incarnation.is_none() { "?" } else { "" };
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
        let life = life(info.id.number(), info.incarnation);
        let moved = (info.address != format!("host{}:3111", info.id)).then_some(&info.address);
        let moved = moved.map_or(String::new(), |address| format!(" at {address}"));
        format!("{}{life}{vacant}{role}{moved}", info.id)
    });
    let gone = configuration.removed().iter();
    let gone: Vec<String> = gone
        .map(|member| format!("{member}{}", life(member.id.number(), Some(member.incarnation))))
        .collect();
    let gone =
        if gone.is_empty() { String::new() } else { format!(" without {}", gone.join(", ")) };
    format!("({}){gone}", members.collect::<Vec<_>>().join(", "))
}

/// The node's incarnation, unless it is the first one.
fn life(id: u16, incarnation: Option<Incarnation>) -> String {
    let later = incarnation.filter(|incarnation| incarnation.0 != id.into());
    later.map_or(String::new(), |incarnation| format!("'{}", incarnation.0))
}

fn entry(stored: &Stored) -> String {
    let id = stored.header.id;
    if stored.header.kind == EntryKind::COMMAND && stored.payload.len() < 32 {
        format!("{id}={}", String::from_utf8_lossy(&stored.payload))
    } else {
        id.to_string()
    }
}

/// The whole log, as runs of entries with the same term.
pub(crate) fn log(host: &Host) -> String {
    let ids: Vec<LogId> = host.entries.iter().map(|stored| stored.header.id).collect();
    let runs = ids.chunk_by(|one, other| one.term == other.term).map(|run| match run {
        [first, .., last] => format!("{}..{last}", first.index),
        _ => run[0].to_string(),
    });
    let base = if host.base == LogId::ORIGIN { String::new() } else { format!("({}) ", host.base) };
    base + &runs.collect::<Vec<_>>().join(" ")
}

/// The snapshots on disk, and the partly received one.
pub(crate) fn snapshots(host: &Host) -> String {
    let ids = host.disk.snapshots.iter().map(|kept| kept.id.to_string());
    let part = host.disk.part.as_ref();
    let part = part.map(|part| format!("{} bytes of {}", part.bytes.len(), part.snapshot));
    let shown: Vec<String> = ids.chain(part).collect();
    if shown.is_empty() { "none".to_owned() } else { shown.join(", ") }
}

/// The state of the core, and of each other member as a leader sees it.
pub fn status(status: &Status) -> String {
    let vote = status.vote.map_or("-".to_owned(), |vote| vote.to_string());
    let leader = status.leader.map_or("-".to_owned(), |leader| leader.to_string());
    let mut line = format!(
        "{} t{} vote={vote} leader={leader} last={} durable={} commit={} applied={}",
        role(status.role),
        status.term,
        status.last,
        status.durable,
        status.commit,
        status.applied
    );
    for peer in &status.peers {
        let (member, matched, next) = (peer.member, peer.matched, peer.next);
        write!(line, " [{member} matched={matched} next={next}").expect("into a string");
        if peer.inflight_bytes > 0 {
            write!(line, " inflight={}", peer.inflight_bytes).expect("into a string");
        }
        if let Some((snapshot, has)) = peer.snapshot {
            write!(line, " snapshot={} has={has}", snapshot.last).expect("into a string");
        }
        line.push(']');
    }
    line
}

/// The stage of a change of members, and how far each member is behind.
pub fn change(status: &Status) -> String {
    let (index, configuration) = &status.configuration;
    let stage = status.change.map_or("none under way".to_owned(), |stage| format!("{stage:?}"));
    let mut line = format!("{stage}, {index}: {}", self::configuration(configuration));
    for peer in &status.peers {
        let caught_up = if peer.caught_up { "caught up" } else { "not caught up" };
        write!(line, " [{} {} behind, {caught_up}]", peer.member, peer.behind).expect("a string");
    }
    line
}
