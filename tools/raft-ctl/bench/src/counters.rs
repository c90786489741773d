//! Samples the nodes' counters before and after a run, and derives how busy each resource was.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_client::{Client, ClientError, query_each_node};
use raft_ctl_core::context::Context;
use raft_ctl_core::load_report::{LoadReport, ReportSection, counter_increase, parse_field};
use raft_model::NodeId;
use raft_model::events::OverloadedResource;
use raft_wire::{AdminRequest, StatusReply};
use serde::Serialize;

use super::observer::{BestHeartbeats, ClusterObserver, STATUS_TIMEOUT};

/// The counters of the nodes that respond.
#[derive(Default)]
pub(super) struct CounterSample {
    pub(super) nodes: BTreeMap<NodeId, ReportSection>,
    /// Whether the user lacks the `monitor` privilege.
    is_denied: bool,
    leader: Option<StatusReply>,
    best_heartbeats: BestHeartbeats,
}

/// Why the nodes' figures are unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MissingLoad {
    Denied,
    LeaderChanged,
    /// The leader didn't respond, or is too old to have the counters.
    NotReported,
}

/// What the nodes did during a run. Times are means, in seconds, and shares are of the run's time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClusterLoad {
    pub(super) leader: u16,
    /// The busiest one that requests wait for.
    pub(super) event_loop: LoopLoad,
    /// The slowest disk that a quorum needs.
    pub(super) disk: DiskLoad,
    /// The round trip from the leader to the slowest follower that a quorum needs.
    pub(super) heartbeat: RoundTrip,
    /// The share in which the leader's executor ran commands and scripts.
    pub(super) executor_share: f64,
    pub(super) overloaded: Option<OverloadedResource>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LoopLoad {
    pub(super) node: u16,
    pub(super) busy_share: f64,
    /// The share in which it waited for a CPU.
    pub(super) wait_share: f64,
    /// The share in which it was stopped, frozen or blocked.
    pub(super) pause_share: f64,
}

impl LoopLoad {
    /// The share in which it had work, but didn't run.
    pub(super) fn stall_share(&self) -> f64 {
        self.wait_share + self.pause_share
    }

    /// The share in which it wasn't idle.
    pub(super) fn demand(&self) -> f64 {
        self.busy_share + self.stall_share()
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DiskLoad {
    pub(super) node: u16,
    pub(super) busy_share: f64,
    pub(super) sync_time: f64,
    /// An upper bound of the shortest sync since the node started.
    pub(super) best_sync_time: f64,
    pub(super) syncs_per_second: f64,
}

/// In seconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RoundTrip {
    pub(super) idle: f64,
    pub(super) loaded: f64,
}

/// A follower that lacks committed entries, as `--json` prints it.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct FollowerLag {
    pub(super) node: u16,
    pub(super) entries: u64,
}

impl RoundTrip {
    /// How much longer it took under load.
    pub(super) fn queue_time(self) -> f64 {
        (self.loaded - self.idle).max(0.0)
    }
}

/// The counters of one node at both ends of a run.
struct NodeCounters<'a> {
    node: NodeId,
    before: &'a ReportSection,
    after: &'a ReportSection,
    seconds: f64,
}

impl CounterSample {
    pub(super) fn take(observer: &ClusterObserver, context: &Context) -> CounterSample {
        let view = observer.view();
        let reachable = view.nodes.iter().filter(|node| node.status.is_some());
        let endpoints = reachable.map(|node| node.endpoint.clone()).collect();
        let (leader, best_heartbeats) = (view.leader().cloned(), view.best_heartbeats.clone());
        let mut sample = CounterSample { leader, best_heartbeats, ..Default::default() };
        drop(view);
        let options = context.direct_options(endpoints, STATUS_TIMEOUT);
        let query = |client: &mut Client| -> Result<_, ClientError> {
            Ok((client.status()?, client.admin_request(&AdminRequest::Clients)))
        };
        for (endpoint, responses) in query_each_node(&options, &context.auth, query) {
            let Ok((status, response)) = responses else { continue };
            // The observer's copy is up to one poll old, which may be longer than the whole run.
            if let Some(leader) = &mut sample.leader
                && (leader.node.id, leader.term) == (status.node.id, status.term)
            {
                *leader = *status;
            }
            sample.is_denied |= response.as_ref().is_err_and(ClientError::is_permission_denied);
            let report = response.ok().map(|text| LoadReport::parse(&text).node);
            sample.nodes.extend(endpoint.node.zip(report));
        }
        sample
    }

    /// One of a node's settings. `None` if it doesn't report it.
    pub(super) fn flag(&self, node: NodeId, name: &str) -> Option<bool> {
        Some(self.nodes.get(&node)?.get(name)? == "1")
    }

    /// The load since `before`, over a run that took `duration`.
    pub(super) fn load_since(
        &self,
        before: &CounterSample,
        duration: Duration,
    ) -> Result<ClusterLoad, MissingLoad> {
        if self.is_denied {
            return Err(MissingLoad::Denied);
        }
        let (leader, _) = self.leader_statuses(before).ok_or(MissingLoad::LeaderChanged)?;
        let seconds = duration.as_secs_f64().max(1e-6);
        let nodes = Vec::from_iter(self.nodes.iter().filter_map(|(node, after)| {
            Some(NodeCounters { node: *node, before: before.nodes.get(node)?, after, seconds })
        }));
        cluster_load(&nodes, leader, &self.best_heartbeats).ok_or(MissingLoad::NotReported)
    }

    /// The mean number of entries in each write of the leader's log since `before`. It comes from
    /// the status, which needs neither a privilege nor a recent node.
    pub(super) fn entries_per_write_since(&self, before: &CounterSample) -> Option<f64> {
        let (old, new) = self.leader_statuses(before)?;
        let entry_count = new.last.0.checked_sub(old.last.0)?;
        let write_count = new.writes.checked_sub(old.writes).filter(|count| *count > 0)?;
        Some(entry_count as f64 / write_count as f64)
    }

    /// The followers whose lag has grown by more than `max_growth` entries since `before`. One that
    /// is down or catching up says nothing about the load.
    pub(super) fn lags_since(&self, before: &CounterSample, max_growth: u64) -> Vec<FollowerLag> {
        let lag = |status: &StatusReply, member| {
            let peer = status.peers.iter().find(|it| it.member == member && it.connected)?;
            Some(status.commit.0.saturating_sub(peer.matched.0))
        };
        let Some((old, new)) = before.leader.as_ref().zip(self.leader.as_ref()) else {
            return Vec::new();
        };
        let lags = new.peers.iter().filter_map(|peer| {
            let (old_lag, entries) = (lag(old, peer.member)?, lag(new, peer.member)?);
            let node = peer.member.id.number();
            (entries.saturating_sub(old_lag) > max_growth).then_some(FollowerLag { node, entries })
        });
        lags.collect()
    }

    /// The leader's status in `before` and in this sample, unless the leader has changed.
    fn leader_statuses<'a>(
        &'a self,
        before: &'a CounterSample,
    ) -> Option<(&'a StatusReply, &'a StatusReply)> {
        before.leader.as_ref().zip(self.leader.as_ref()).filter(|(old, new)| old.term == new.term)
    }
}

/// `status` is the leader's from before the run.
fn cluster_load(
    nodes: &[NodeCounters<'_>],
    status: &StatusReply,
    best_heartbeats: &BestHeartbeats,
) -> Option<ClusterLoad> {
    let leader = nodes.iter().find(|it| it.node == status.node.id)?;
    let members = status.configuration.members().iter();
    let voters = Vec::from_iter(members.filter(|it| it.standing.votes()).map(|it| it.id));
    let disks = nodes.iter().filter(|it| voters.contains(&it.node)).filter_map(NodeCounters::disk);
    let heartbeats = voters.iter().filter_map(|voter| {
        if *voter == status.node.id {
            return Some(RoundTrip::default());
        }
        let loaded =
            leader.mean(&format!("heartbeat_seconds_{voter}"), &format!("heartbeats_{voter}"));
        let (best, loaded) = (best_heartbeats.get(&(status.node.id, *voter))?, loaded?);
        Some(RoundTrip { idle: best.as_secs_f64().min(loaded), loaded })
    });
    let total = |names: [&str; 2]| -> f64 {
        nodes.iter().flat_map(|node| names.map(|name| node.increase(name))).flatten().sum()
    };
    let overloaded = leader.after.get("overloaded").map(String::as_str);
    let request_count = total(["reads", "writes"]).max(1.0);
    // Stale reads are spread over the nodes. The others only answer the benchmark's observer.
    let serving =
        nodes.iter().filter(|it| it.increase("reads").unwrap_or(0.0) > request_count / 10.0);
    let voter_loops =
        nodes.iter().filter(|it| voters.contains(&it.node)).filter_map(NodeCounters::event_loop);
    let needed =
        [leader.event_loop()?, slowest_of_quorum(voter_loops, voters.len(), LoopLoad::demand)];
    Some(ClusterLoad {
        leader: leader.node.number(),
        event_loop: (serving.filter_map(NodeCounters::event_loop).chain(needed))
            .max_by(|a, b| a.demand().total_cmp(&b.demand()))?,
        disk: slowest_of_quorum(disks, voters.len(), |disk| disk.sync_time),
        heartbeat: slowest_of_quorum(heartbeats, voters.len(), |trip| trip.loaded),
        executor_share: leader.share("executor_seconds")?,
        overloaded: OverloadedResource::ALL
            .iter()
            .copied()
            .find(|it| Some(it.as_str()) == overloaded),
    })
}

/// The slowest item of the fastest majority. If too few are known, the slowest of those.
fn slowest_of_quorum<T: Default>(
    items: impl Iterator<Item = T>,
    voter_count: usize,
    time: fn(&T) -> f64,
) -> T {
    let mut items = Vec::from_iter(items);
    items.sort_by(|a, b| time(a).total_cmp(&time(b)));
    items.into_iter().take(voter_count / 2 + 1).next_back().unwrap_or_default()
}

impl NodeCounters<'_> {
    fn increase(&self, name: &str) -> Option<f64> {
        counter_increase(self.before, self.after, name)
    }

    fn mean(&self, sum: &str, count: &str) -> Option<f64> {
        Some(self.increase(sum)? / self.increase(count).filter(|count| *count >= 1.0)?)
    }

    fn share(&self, seconds: &str) -> Option<f64> {
        Some((self.increase(seconds)? / self.seconds).min(1.0))
    }

    fn event_loop(&self) -> Option<LoopLoad> {
        let busy_share = self.share("loop_cpu_seconds")?;
        // The counters include the requests that were still in flight at the end.
        let wait_share = self.share("loop_wait_seconds")?.min(1.0 - busy_share);
        let pause_share = (self.share("loop_active_seconds")? - busy_share - wait_share).max(0.0);
        Some(LoopLoad { node: self.node.number(), busy_share, wait_share, pause_share })
    }

    fn disk(&self) -> Option<DiskLoad> {
        Some(DiskLoad {
            node: self.node.number(),
            busy_share: self.share("sync_seconds")?,
            sync_time: self.mean("sync_seconds", "syncs")?,
            best_sync_time: parse_field(self.after, "best_sync_seconds")?,
            syncs_per_second: self.increase("syncs")? / self.seconds,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_node_is_ignored_unless_a_quorum_needs_it() {
        let slowest = |times: &[f64]| slowest_of_quorum(times.iter().copied(), 3, |time| *time);
        assert_eq!(
            [&[1.0, 9.0, 2.0][..], &[9.0, 1.0], &[1.0], &[]].map(slowest),
            [2.0, 9.0, 1.0, 0.0]
        );
    }

    #[test]
    fn counters_of_a_restarted_or_faulty_node_are_unknown() {
        let before = LoadReport::parse(b"a=5\nb=5\nc=5\nd=5\nn=2").node;
        let after = LoadReport::parse(b"a=8\nb=1\nc=inf\nd=NaN\ne=1\nn=2").node;
        let node = NodeId::new(1).unwrap();
        let counters = NodeCounters { node, before: &before, after: &after, seconds: 6.0 };
        let shares = ["a", "b", "c", "d", "e"].map(|name| counters.share(name));
        assert_eq!(shares, [Some(0.5), None, None, None, None]);
        assert_eq!(counters.mean("a", "n"), None);
    }
}
