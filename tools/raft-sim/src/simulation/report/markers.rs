//! Markers: coverage counters for rare states, most of which are recognised from the nodes' log
//! events.

use raft_model::events::CloseReason::HandshakeTimeout;
use raft_model::events::LogEvent;
use raft_model::events::RoleChangeReason::{
    ApplyBacklog, BetterCandidate, DiskStalled, HigherPriority, HigherTerm, LeaderPortClosed,
    LeaderRestarted, LostVote, QuorumLost,
};

use super::recorder::MarkerKey;
use crate::disk::DiskMarker;

type Marker = (&'static str, &'static str, &'static str);

/// Each marker as (event name, substring of the event's reason, name in reports). An empty
/// substring matches any reason. The events "world" and "archive" come from the simulator itself,
/// not from a node's log: search for the substring to find the state that such a marker counts.
const MARKERS: &[Marker] = &[
    log(LogEvent::Founding, "", "founds a cluster"),
    log(LogEvent::FoundingGivenUpFor, "", "gives its founding up for another"),
    log(LogEvent::Role, HigherTerm.as_str(), "hears of a higher term"),
    log(LogEvent::Role, QuorumLost.as_str(), "steps down for want of a quorum"),
    log(LogEvent::Role, LostVote.as_str(), "loses a vote"),
    log(LogEvent::Role, BetterCandidate.as_str(), "gives way to a better candidate"),
    log(LogEvent::LeaderSilent, LeaderPortClosed.as_str(), "finds its leader's port closed"),
    log(LogEvent::LeaderSilent, LeaderRestarted.as_str(), "finds its leader restarted"),
    ("world", "drill", "has a drill"),
    ("world", "guard call cancelled", "cancels a call for a guard"),
    ("world", "guard call failed", "has a call for a guard fail"),
    ("world", "guard lost in an outage", "loses a guard in an outage"),
    ("world", "guard lost in a restore", "loses a guard in a restore"),
    ("world", "guards with a silent follower", "passes locks on while a follower is silent"),
    ("world", "flows compared", "keeps up with the best fixed window"),
    ("world", "flows skipped", "has no fixed window that keeps the guarantees"),
    ("world", "groups compared", "loses nothing by gathering commit groups"),
    ("world", "groups gained", "gains by gathering commit groups"),
    ("world", "overloaded link", "copes with an overloaded link"),
    ("world", "overloaded disk", "copes with an overloaded disk"),
    ("world", "overloaded state machine", "copes with an overloaded state machine"),
    ("world", "overloaded among faults", "is overloaded among other faults"),
    // This is also a substring of `DiskStalledWithoutSuccessor`.
    log(LogEvent::Role, DiskStalled.as_str(), "steps down because of its disk"),
    log(LogEvent::LeaderLost, "", "loses sight of its leader"),
    log(LogEvent::LogEndReplaced, "", "replaces the end of its log"),
    log(LogEvent::Transfer, "", "hands leadership over"),
    log(LogEvent::Transfer, HigherPriority.as_str(), "hands leadership to a preferred node"),
    ("world", "stale read after a lone start", "serves a stale read before it has had a leader"),
    ("world", "secured node examined", "serves its admin without a leader"),
    ("world", "old data bounded", "states the age of data that is over a second old"),
    ("world", "slow replay", "replays its log slowly"),
    log(LogEvent::Transfer, ApplyBacklog.as_str(), "hands leadership over because of its backlog"),
    log(LogEvent::Voted, "", "votes for another"),
    log(
        LogEvent::MessageDropped,
        "asks for a vote while a leader is heard",
        "refuses a vote while led",
    ),
    log(LogEvent::MessageDropped, "can't take over", "is asked to take over and can't"),
    log(LogEvent::MessageDropped, DiskStalled.as_str(), "doesn't take over with a still disk"),
    log(LogEvent::WasAway, "", "was away"),
    log(LogEvent::SlowSync, "", "has a slow sync"),
    log(LogEvent::DiskWaits, "", "waits for its disk"),
    log(LogEvent::DiskFull, "", "has a full disk"),
    log(LogEvent::DiskHasRoom, "", "has room again"),
    log(LogEvent::NoSpare, "", "has no room for a spare segment"),
    log(LogEvent::CaughtUp, "", "catches up with itself"),
    log(LogEvent::Snapshot, "", "takes a snapshot"),
    log(LogEvent::NoRoomForSnapshot, "", "has no room for a snapshot"),
    log(LogEvent::LogCompacted, "", "lets go of a part of its log"),
    log(LogEvent::SnapshotSending, "", "sends a snapshot"),
    log(LogEvent::SnapshotReceiving, "begins", "begins to receive a snapshot"),
    log(LogEvent::SnapshotReceiving, "goes on", "goes on receiving a snapshot"),
    log(LogEvent::SnapshotReceiving, "damaged", "has received a damaged snapshot"),
    log(LogEvent::SnapshotInstalled, "", "installs a snapshot"),
    log(LogEvent::SnapshotInstalled, "nothing was applied", "begins with a snapshot"),
    log(LogEvent::SnapshotLoading, "", "loads a snapshot in place of its data"),
    log(LogEvent::SnapshotLost, "", "finds a snapshot lost or damaged"),
    log(LogEvent::FileRepaired, "", "replaces a lost or damaged file"),
    log(LogEvent::NoRoomToReceive, "", "has no room to receive a snapshot"),
    log(LogEvent::ReceivedSnapshotIsBad, "", "refuses a snapshot that it has received"),
    ("world", "a snapshot was overtaken", "has loaded a snapshot that entries have overtaken"),
    ("world", "a log waits for a transfer", "keeps its log for a slow transfer"),
    log(LogEvent::FeatureLevel, "", "raises the feature level"),
    log(LogEvent::StateDisputed, "", "disputes a state"),
    log(LogEvent::ConnectionDropped, "", "drops a connection"),
    log(LogEvent::ConnectionDropped, "entries are queuing up", "gives up a slow member"),
    log(LogEvent::ConnectionDropped, HandshakeTimeout.as_str(), "times out waiting for a hello"),
    log(LogEvent::ConnectionDropped, "wiped", "refuses a wiped node"),
    log(LogEvent::ConnectionDropped, "clone", "refuses a clone"),
    log(LogEvent::ConnectionDropped, "regressed", "refuses a node that has lost state"),
    ("world", "log begun anew at start", "begins its log anew at its start"),
    ("world", "torn end cut at start", "cuts a torn end at its start"),
    ("world", "start refused a rotten disk", "refuses to start on a rotten disk"),
    ("world", "copy put back", "has an older copy put back"),
    ("world", "copy runs as well", "has a copy that runs as well"),
    ("world", "copy told and refused", "stops as a copy that was told"),
    ("world", "a copy that can't be told", "lets in a copy that can't be told"),
    ("world", "the last write is gone", "begins without its last write"),
    ("world", "comes back empty", "comes back empty"),
    ("world", "member wiped", "has a member wiped where members change"),
    ("world", "stranger wiped", "has a node wiped that waits"),
    ("world", "moved to another address", "comes back at another address"),
    ("world", "addresses exchanged", "has two that exchange their addresses"),
    ("world", "file lost", "has lost a file"),
    ("world", "end of a log lost", "has lost the end of its log behind a clean stop"),
    ("world", "start refused for a lost file", "refuses to start without a file"),
    ("world", "a follower is sent entries from disk", "reads entries from its disk"),
    ("world", "crashed as leader", "crashes as leader"),
    ("world", "crashed while starting", "crashes while it starts"),
    ("world", "crashed with a write on its way", "crashes with a write on its way"),
    ("world", "ended by a disk error", "ends because of a disk error"),
    ("world", "stopped in good order", "stops in good order"),
    ("world", "outcome unknown to a client", "leaves a client without an outcome"),
    ("world", "a guest is served", "serves a guest who may ask"),
    ("world", "a guest is refused", "refuses a guest who may not"),
    ("world", "the leader key is held", "serves a client that leads with a lease"),
    ("world", "a watch is told", "tells a watch of changes"),
    ("world", "a watch goes on", "goes on with a watch that was cut off"),
    ("world", "a job is done", "executes a batch"),
    ("world", "a job outlasts its leadership", "ends a job after its leadership"),
    ("world", "a job spans terms", "ends a job when it leads again"),
    ("world", "a batch is repeated", "answers a batch that is sent again"),
    ("world", "a worker is woken", "wakes a client that waits for a list"),
    ("world", "requests share a dispatcher", "has several requests in one dispatcher"),
    ("world", "a lookout sees another leader", "tells a waiting dispatcher of another leader"),
    ("world", "a pipeline is repeated", "has a Redis client repeat its pipeline"),
    ("world", "a client leaves before its reply", "has a Redis client leave before its reply"),
    ("world", "BLPOP gets a job", "gives a job to BLPOP through a gate"),
    ("world", "a subscriber gets a message", "passes a message to a subscriber"),
    ("world", "a subscriber outlasts a leader", "changes its leader while a client subscribes"),
    ("world", "a subscriber is disconnected", "disconnects a subscriber that would miss messages"),
    ("world", "a full store serves locks", "serves locks and deletions while the store is full"),
    ("world", "a cached value is right", "keeps a right value in a Redis client's cache"),
    ("world", "a cache is flushed", "flushes a Redis client's cache"),
    ("world", "a transaction is repeated", "answers a call of etcd that is sent again"),
    ("world", "an earlier revision is read", "answers a read at an earlier revision"),
    ("world", "a revision is compacted", "refuses a read at a compacted revision"),
    ("world", "a previous value is polled", "tells a poll a previous value"),
    ("world", "the end of a leased key is polled", "tells a poll that a leased key is gone"),
    ("world", "a poll is cut short", "leaves changes for the next poll"),
    ("world", "a watch of etcd gets events", "sends a watch of etcd events"),
    ("world", "a watch of etcd is notified", "notifies a watch of etcd"),
    ("world", "a stream is told its progress", "tells a stream of watches its progress"),
    ("world", "a watch of etcd resumes", "resumes a watch of etcd"),
    ("world", "a watch of etcd is compacted", "ends a watch of etcd as compacted"),
    log(LogEvent::Regressed, "", "learns that it has lost state"),
    log(LogEvent::VoteRestored, "", "votes again after a doubt"),
    ("world", "the log forks", "has a log that forks"),
    ("world", "all nodes are cloned", "meets clones of all nodes"),
    ("world", "rollbacks erase a term", "loses a term on all disks"),
    ("world", "only the leader's clone is left", "outlives a leader whose clone still leads"),
    ("world", "copies need an operator", "needs an operator after copies"),
    log(LogEvent::Suspended, "", "is suspended"),
    log(LogEvent::SecondClaimant, "", "names a second claimant"),
    log(LogEvent::DirectorySetAside, "", "sets its directory aside"),
    log(LogEvent::EntriesSetAside, "", "sets committed entries aside"),
    ("world", "an intruder calls", "is called by a clone or a second cluster"),
    log(LogEvent::AutoJoinBegun, "", "adds an empty node by itself"),
    ("world", "majority emptied", "ends with an empty majority"),
    ("world", "upgraded", "is upgraded"),
    ("world", "too old for an entry", "ends at an entry that its version can't read"),
    ("world", "newer answer refused", "refuses an answer that an older client can't read"),
    ("world", "segment begun", "begins a segment"),
    ("world", "segment begun without a spare", "begins a segment without a spare"),
    ("world", "segment reused", "reuses a segment"),
    ("world", "old entries imitate a torn write", "has old entries in the place of a torn write"),
    ("archive", "green", "restores an archive that is green"),
    ("archive", "merged", "merges archived files"),
    ("archive", "gap", "has a gap in its archive"),
    ("archive", "expired", "deletes expired archived files"),
    ("archive", "mended", "archives lost entries again"),
    ("archive", "wrong clock", "restores an archive by time despite a wrong clock"),
    ("archive", "stepped", "rejects a time that the archived log skips or repeats"),
    ("archive", "damaged", "restores an archive that had damaged files"),
    ("archive", "rolled back", "begins another timeline"),
];

/// A marker that is recognised from a node's log.
const fn log(event: LogEvent, substring: &'static str, name: &'static str) -> Marker {
    (event.as_str(), substring, name)
}

/// Returns all markers with their names in reports: those above, the regression markers (states in
/// which a seed once failed), and then the disk markers.
pub(crate) fn all_markers() -> impl Iterator<Item = (MarkerKey, &'static str)> {
    let node_markers = MARKERS.iter().map(|(event, substring, name)| ((*event, *substring), *name));
    let regression_markers =
        super::regression_markers::MARKERS.iter().map(|name| (("case", *name), *name));
    node_markers
        .chain(regression_markers)
        .chain(DiskMarker::ALL.iter().map(|marker| (("disk", marker.name()), marker.name())))
}

/// Returns the marker for a log event, if any. The longest matching reason substring wins.
pub(crate) fn find_marker(event: &str, reason: Option<&str>) -> Option<MarkerKey> {
    let reason = reason.unwrap_or_default();
    let candidates = MARKERS.iter().filter(|(marker_event, substring, _)| {
        *marker_event == event && reason.contains(substring)
    });
    candidates
        .max_by_key(|(_, substring, _)| substring.len())
        .map(|(marker_event, substring, _)| (*marker_event, *substring))
}
