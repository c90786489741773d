//! Markers: coverage counters for rare states, most of which are recognised from the nodes' log
//! events.

use super::recorder::MarkerKey;
use crate::disk::DiskMarker;

/// Each marker as (event name, substring of the event's reason, name in reports). An empty
/// substring matches any reason. The events "world" and "archive" come from the simulator itself,
/// not from a node's log: search for the substring to find the state that such a marker counts.
const MARKERS: &[(&str, &str, &str)] = &[
    ("founding", "", "founds a cluster"),
    ("founding_given_up_for", "", "gives its founding up for another"),
    ("role", "heard of a higher term", "hears of a higher term"),
    ("role", "no quorum was heard", "steps down for want of a quorum"),
    ("role", "lost the vote", "loses a vote"),
    ("role", "the better candidate", "gives way to a better candidate"),
    ("leader_silent", "port is closed", "finds its leader's port closed"),
    ("leader_silent", "was restarted", "finds its leader restarted"),
    ("world", "drill", "has a drill"),
    ("role", "disk", "steps down because of its disk"),
    ("leader_lost", "", "loses sight of its leader"),
    ("log_end_replaced", "", "replaces the end of its log"),
    ("transfer", "", "hands leadership over"),
    ("transfer", "higher priority", "hands leadership to a preferred node"),
    ("world", "slow replay", "replays its log slowly"),
    ("transfer", "left to apply", "hands leadership over because of its backlog"),
    ("voted", "", "votes for another"),
    ("message_dropped", "asks for a vote while a leader is heard", "refuses a vote while led"),
    ("message_dropped", "can't take over", "is asked to take over and can't"),
    ("message_dropped", "the local disk is stalled", "doesn't take over with a still disk"),
    ("was_away", "", "was away"),
    ("slow_sync", "", "has a slow sync"),
    ("disk_waits", "", "waits for its disk"),
    ("disk_full", "", "has a full disk"),
    ("disk_has_room", "", "has room again"),
    ("no_spare", "", "has no room for a spare segment"),
    ("caught_up", "", "catches up with itself"),
    ("snapshot", "", "takes a snapshot"),
    ("no_room_for_snapshot", "", "has no room for a snapshot"),
    ("log_compacted", "", "lets go of a part of its log"),
    ("snapshot_sending", "", "sends a snapshot"),
    ("snapshot_receiving", "begins", "begins to receive a snapshot"),
    ("snapshot_receiving", "goes on", "goes on receiving a snapshot"),
    ("snapshot_receiving", "damaged", "has received a damaged snapshot"),
    ("snapshot_installed", "", "installs a snapshot"),
    ("snapshot_installed", "nothing was applied", "begins with a snapshot"),
    ("snapshot_loading", "", "loads a snapshot in place of its data"),
    ("snapshot_lost", "", "finds a snapshot lost or damaged"),
    ("no_room_to_receive", "", "has no room to receive a snapshot"),
    ("received_snapshot_is_bad", "", "refuses a snapshot that it has received"),
    ("world", "a snapshot was overtaken", "has loaded a snapshot that entries have overtaken"),
    ("world", "a log waits for a transfer", "keeps its log for a slow transfer"),
    ("feature_level", "", "raises the feature level"),
    ("state_disputed", "", "disputes a state"),
    ("connection_dropped", "", "drops a connection"),
    ("connection_dropped", "entries are queuing up", "gives up a slow member"),
    ("connection_dropped", "didn't send its hello", "times out waiting for a hello"),
    ("connection_dropped", "wiped", "refuses a wiped node"),
    ("connection_dropped", "clone", "refuses a clone"),
    ("connection_dropped", "regressed", "refuses a node that has lost state"),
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
    ("world", "a batch comes before its level", "refuses a batch below its feature level"),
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
    ("regressed", "", "learns that it has lost state"),
    ("vote_restored", "", "votes again after a doubt"),
    ("world", "the log forks", "has a log that forks"),
    ("world", "all nodes are cloned", "meets clones of all nodes"),
    ("world", "rollbacks erase a term", "loses a term on all disks"),
    ("world", "copies need an operator", "needs an operator after copies"),
    ("suspended", "", "is suspended"),
    ("second_claimant", "", "names a second claimant"),
    ("directory_set_aside", "", "sets its directory aside"),
    ("entries_set_aside", "", "sets committed entries aside"),
    ("world", "an intruder calls", "is called by a clone or a second cluster"),
    ("auto_join_begun", "", "adds an empty node by itself"),
    ("world", "majority emptied", "ends with an empty majority"),
    ("world", "upgraded", "is upgraded"),
    ("world", "too old for an entry", "ends at an entry that its version can't read"),
    ("world", "newer answer refused", "refuses an answer that an older client can't read"),
    ("world", "segment begun", "begins a segment"),
    ("world", "segment begun without a spare", "begins a segment without a spare"),
    ("archive", "green", "restores an archive that is green"),
    ("archive", "merged", "merges archived files"),
    ("archive", "gap", "has a gap in its archive"),
    ("archive", "expired", "deletes expired archived files"),
    ("archive", "mended", "archives lost entries again"),
    ("archive", "rolled back", "begins another timeline"),
];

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
