//! Chooses the node to try next: the last known leader, the leader named in a redirect (a *leader
//! hint*), or the next endpoint in round-robin order. It does no I/O and has no clock.

use std::time::Duration;

use raft_model::Term;

use super::backoff::{Backoff, BackoffGrowth};
use crate::Endpoint;

/// After this many consecutive responses that any node could have served, the client moves on to
/// the next node. This spreads the clients over all nodes again after an outage has driven them off
/// one.
const REBALANCE_AFTER_RESPONSES: u32 = 1 << 16;

/// The connect timeout that applies while there are other nodes to try.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The most that a client adds to that timeout after a slow TLS handshake. With two frozen
/// nodes, it still reaches a third within the default timeout.
const MAX_EXTRA_CONNECT_TIME: Duration = Duration::from_secs(2);

/// Chooses the node that a client tries next.
///
/// Until a node responds successfully, a leader hint is followed only once per term. This prevents
/// redirect loops, whether between two nodes that point at each other or through a deposed leader
/// that hasn't noticed yet. After each unsuccessful round, the finder backs off exponentially.
#[derive(Clone, Debug)]
pub struct LeaderFinder {
    endpoints: Vec<Endpoint>,
    /// Whether to ignore leader hints and use only `endpoints`.
    fixed: bool,
    /// The round-robin position in `endpoints`, which advances by `stride`. Some clients go forward
    /// and some backward, so that the clients of a failed node don't all move to the same node.
    cursor: usize,
    stride: usize,
    /// The node to try next, ahead of the round-robin order.
    preferred: Option<Endpoint>,
    /// The hinted leader's other address, which is tried if `preferred` can't be reached.
    alternative: Option<Endpoint>,
    /// The last node that responded at an address that isn't in `endpoints`.
    last_unlisted: Option<Endpoint>,
    /// The term of the last hint that was followed.
    hint_term: Option<Term>,
    /// The number of nodes tried without success since the last backoff.
    attempts_in_round: usize,
    /// The number of consecutive responses that any node could have served, since the last
    /// rebalance.
    any_node_streak: u32,
    /// Whether a TLS handshake has timed out since the last success.
    has_seen_slow_handshake: bool,
    backoff: Backoff,
}

/// What to do next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum FinderStep {
    /// Try this node.
    Try(Endpoint),
    /// All nodes were tried without success. Wait this long before the next round.
    Backoff(Duration),
}

impl LeaderFinder {
    /// Creates a finder for `endpoints`. If `fixed` is set, it never chooses any other node. `seed`
    /// determines the first node and the backoff jitter. Give each client a different seed, so that
    /// clients neither start at the same node nor retry in lockstep.
    ///
    /// # Panics
    ///
    /// If there is no endpoint.
    #[must_use]
    pub fn new(endpoints: Vec<Endpoint>, fixed: bool, seed: u64) -> LeaderFinder {
        assert!(!endpoints.is_empty(), "a client needs an endpoint");
        let endpoint_count = endpoints.len();
        let (cursor, is_backward) =
            (seed % endpoint_count as u64, seed / endpoint_count as u64 % 2 == 1);
        LeaderFinder {
            endpoints,
            fixed,
            cursor: cursor as usize,
            stride: if is_backward { endpoint_count - 1 } else { 1 },
            preferred: None,
            alternative: None,
            last_unlisted: None,
            hint_term: None,
            attempts_in_round: 0,
            any_node_streak: 0,
            has_seen_slow_handshake: false,
            backoff: Backoff::new(seed),
        }
    }

    /// Replaces the endpoints, of which there must be at least one.
    pub(crate) fn set_endpoints(&mut self, endpoints: Vec<Endpoint>) {
        self.cursor %= endpoints.len();
        self.stride = if self.stride > 1 { endpoints.len() - 1 } else { 1 };
        self.endpoints = endpoints;
    }

    pub(crate) fn next_step(&mut self) -> FinderStep {
        if let Some(endpoint) = self.preferred.take().or_else(|| self.alternative.take()) {
            return FinderStep::Try(endpoint);
        }
        if self.attempts_in_round >= self.endpoints.len() {
            return FinderStep::Backoff(self.back_off(BackoffGrowth::ByQuarter));
        }
        let endpoint = self.endpoints[self.cursor].clone();
        self.cursor = (self.cursor + self.stride) % self.endpoints.len();
        self.attempts_in_round += 1;
        FinderStep::Try(endpoint)
    }

    /// How long the next attempt may take to connect.
    ///
    /// When thousands of clients reconnect, a node serves their handshakes in order. If all had the
    /// same timeout, it would only ever serve those that are about to give up.
    pub(crate) fn next_connect_timeout(&mut self) -> Duration {
        if !self.has_seen_slow_handshake {
            return CONNECT_TIMEOUT;
        }
        CONNECT_TIMEOUT + self.backoff.random_up_to(MAX_EXTRA_CONNECT_TIME)
    }

    /// Records that a TLS connection wasn't established in time.
    pub(crate) const fn on_slow_handshake(&mut self) {
        self.has_seen_slow_handshake = true;
    }

    /// Records that the node isn't the leader, along with its leader hint, if any.
    ///
    /// A hint has the address at which the other nodes reach the leader, which may be private. So
    /// the endpoint with the leader's id is tried first, and the hint's address only after it, in
    /// case the endpoint is outdated.
    pub(crate) fn on_redirect(&mut self, hint: Option<(Term, Endpoint)>) {
        let Some((term, endpoint)) = hint else { return };
        if self.fixed || self.hint_term.is_some_and(|hint_term| term <= hint_term) {
            return;
        }
        self.hint_term = Some(term);
        let has_id = |listed: &&Endpoint| listed.node.is_some() && listed.node == endpoint.node;
        let by_address = self.endpoints.iter().find(|listed| {
            listed.address == endpoint.address
                && listed.node.zip(endpoint.node).is_none_or(|(listed, hinted)| listed == hinted)
        });
        let by_id = by_address.filter(has_id).or_else(|| self.endpoints.iter().find(has_id));
        let hinted = by_address.unwrap_or(&endpoint);
        let (first, second) = match by_id.filter(|listed| listed.address != hinted.address) {
            Some(listed) if self.last_unlisted.as_ref() == Some(hinted) => (hinted, Some(listed)),
            Some(listed) => (listed, Some(hinted)),
            None => (hinted, None),
        };
        (self.preferred, self.alternative) = (Some(first.clone()), second.cloned());
    }

    /// Records a successful response from `endpoint`, which stays the first choice.
    pub(crate) fn on_success(&mut self, endpoint: &Endpoint) {
        self.has_seen_slow_handshake = false;
        self.prefer(endpoint);
    }

    /// Starts a new search at `endpoint`.
    pub(crate) fn prefer(&mut self, endpoint: &Endpoint) {
        self.any_node_streak = 0;
        if self.preferred.as_ref() != Some(endpoint) {
            self.preferred = Some(endpoint.clone());
        }
        // If this node becomes unresponsive, try it last, since retrying it would cost another
        // timeout.
        if let Some(index) =
            self.endpoints.iter().position(|configured| configured.address == endpoint.address)
        {
            self.cursor = (index + self.stride) % self.endpoints.len();
            self.last_unlisted.take_if(|unlisted| unlisted.node == endpoint.node);
        } else if self.last_unlisted.as_ref() != Some(endpoint) {
            self.last_unlisted = Some(endpoint.clone());
        }
        self.alternative = None;
        self.hint_term = None;
        self.attempts_in_round = 0;
        self.backoff.reset();
    }

    /// Records a successful response to a request that any node could have served.
    pub(crate) fn on_any_node_success(&mut self, endpoint: &Endpoint) {
        let streak = self.any_node_streak + 1;
        self.on_success(endpoint);
        self.any_node_streak = streak % REBALANCE_AFTER_RESPONSES;
        if streak == REBALANCE_AFTER_RESPONSES {
            self.preferred = None;
        }
    }

    /// Records that the preferred node has failed, so that the other nodes are tried first.
    pub(crate) fn on_failure(&mut self) {
        (self.preferred, self.alternative) = (None, None);
    }

    /// Retries an unreachable node without delay, because there is another route to it.
    pub(crate) fn retry_immediately(&mut self, endpoint: &Endpoint) {
        self.preferred = Some(endpoint.clone());
    }

    /// Records that the node is temporarily unable to serve the request. Returns the delay before
    /// it is retried.
    pub(crate) fn on_busy(&mut self, endpoint: &Endpoint) -> Duration {
        self.preferred = Some(endpoint.clone());
        self.back_off(BackoffGrowth::Double)
    }

    /// Ends a round of attempts, and returns the delay before the next one.
    fn back_off(&mut self, growth: BackoffGrowth) -> Duration {
        self.attempts_in_round = 0;
        // The target of an earlier hint may have been elected in the meantime.
        self.hint_term = None;
        self.backoff.next_delay(growth)
    }
}

#[cfg(test)]
mod tests {
    use raft_model::NodeId;

    use super::*;
    use crate::routing::backoff::{INITIAL_BACKOFF, MAX_BACKOFF};

    fn endpoint(port: u16) -> Endpoint {
        Endpoint::parse(&format!("10.0.0.1:{port}")).unwrap()
    }

    fn new_finder() -> LeaderFinder {
        LeaderFinder::new((1..=3).map(endpoint).collect(), false, 0)
    }

    fn next_port(finder: &mut LeaderFinder) -> u16 {
        match finder.next_step() {
            FinderStep::Try(endpoint) => endpoint.address.port,
            FinderStep::Backoff(delay) => panic!("unexpected backoff of {delay:?}"),
        }
    }

    #[test]
    fn backoff_after_each_round_is_at_most_half_the_total_wait() {
        let mut finder = new_finder();
        let (mut total_delay, mut last_delay) = (Duration::ZERO, Duration::ZERO);
        for _ in 0..30 {
            assert_eq!([1, 2, 3], [(); 3].map(|()| next_port(&mut finder)));
            let FinderStep::Backoff(delay) = finder.next_step() else {
                panic!("expected a backoff")
            };
            assert!(delay <= INITIAL_BACKOFF + total_delay / 2, "{delay:?} after {total_delay:?}");
            (total_delay, last_delay) = (total_delay + delay, delay);
        }
        assert!((MAX_BACKOFF / 2..=MAX_BACKOFF).contains(&last_delay), "{last_delay:?}");
    }

    #[test]
    fn last_successful_node_is_tried_first() {
        let mut finder = new_finder();
        next_port(&mut finder);
        assert_eq!(next_port(&mut finder), 2);
        finder.on_success(&endpoint(2));
        assert_eq!(next_port(&mut finder), 2);
        // The node has failed, so the other nodes come first.
        assert_eq!([3, 1, 2], [(); 3].map(|()| next_port(&mut finder)));
    }

    #[test]
    fn hinted_leader_is_tried_last_after_it_fails() {
        let mut finder = new_finder();
        assert_eq!(next_port(&mut finder), 1);
        finder.on_redirect(Some((Term(5), endpoint(2))));
        assert_eq!(next_port(&mut finder), 2);
        finder.on_success(&endpoint(2));
        finder.on_failure();
        assert_eq!([3, 1, 2], [(); 3].map(|()| next_port(&mut finder)));
    }

    fn node_at(id: u16, port: u16) -> Endpoint {
        Endpoint { node: NodeId::new(id), ..endpoint(port) }
    }

    /// Returns a finder for the nodes 1 to 3 at the ports 1 to 3, which was redirected to `hint`.
    fn redirected_finder(hint: Endpoint) -> LeaderFinder {
        let mut finder = LeaderFinder::new((1..=3).map(|id| node_at(id, id)).collect(), false, 0);
        assert_eq!(next_port(&mut finder), 1);
        finder.on_redirect(Some((Term(5), hint)));
        finder
    }

    #[test]
    fn hint_is_matched_by_node_id_before_its_address_is_tried() {
        for (hint, ports) in [
            (node_at(3, 33), [3, 33, 2]),
            (node_at(3, 3), [3, 2, 3]),
            (node_at(3, 1), [3, 1, 2]),
            (node_at(4, 44), [44, 2, 3]),
        ] {
            let mut finder = redirected_finder(hint);
            assert_eq!([(); 3].map(|()| next_port(&mut finder)), ports);
        }
    }

    #[test]
    fn private_address_is_not_tried_once_the_leader_was_reached() {
        let mut finder = redirected_finder(node_at(3, 33));
        assert_eq!(next_port(&mut finder), 3);
        let mut rejected = finder.clone();
        rejected.on_failure();
        assert_eq!(next_port(&mut rejected), 2);
        finder.on_success(&node_at(3, 3));
        assert_eq!([(); 2].map(|()| next_port(&mut finder)), [3, 1]);
    }

    #[test]
    fn outdated_endpoint_is_tried_last_once_the_hinted_address_has_worked() {
        let mut finder = redirected_finder(node_at(3, 33));
        finder.on_success(&node_at(3, 33));
        finder.on_any_node_success(&node_at(1, 1));
        finder.on_redirect(Some((Term(5), node_at(3, 33))));
        assert_eq!([(); 2].map(|()| next_port(&mut finder)), [33, 3]);
    }

    #[test]
    fn same_hint_is_followed_again_after_each_follower_read() {
        let mut finder = new_finder();
        assert_eq!(next_port(&mut finder), 1);
        for _ in 0..3 {
            finder.on_any_node_success(&endpoint(1));
            assert_eq!(next_port(&mut finder), 1);
            finder.on_redirect(Some((Term(5), endpoint(3))));
            assert_eq!(next_port(&mut finder), 3);
        }
    }

    #[test]
    fn clients_of_failed_node_spread_over_other_nodes() {
        for node_count in 1..=9_u16 {
            let endpoints: Vec<Endpoint> = (1..=node_count).map(endpoint).collect();
            let mut second_choices = vec![0; usize::from(node_count)];
            for seed in 0..1000 {
                // A seed that is a multiple of the node count starts at the first node.
                let mut finder =
                    LeaderFinder::new(endpoints.clone(), false, seed * u64::from(node_count));
                let mut ports: Vec<u16> = (0..node_count).map(|_| next_port(&mut finder)).collect();
                assert_eq!(ports[0], 1);
                second_choices[usize::from(ports[1 % ports.len()]) - 1] += 1;
                ports.sort_unstable();
                assert!(ports.into_iter().eq(1..=node_count), "each node must be tried once");
            }
            let max_clients = *second_choices.iter().max().unwrap();
            assert!(
                node_count < 3 || max_clients <= 500,
                "{max_clients} of 1000 go to one node of {node_count}"
            );
        }
    }

    #[test]
    fn read_only_client_eventually_rebalances() {
        let mut finder = new_finder();
        assert_eq!(next_port(&mut finder), 1);
        for _ in 1..REBALANCE_AFTER_RESPONSES {
            finder.on_any_node_success(&endpoint(1));
            assert_eq!(next_port(&mut finder), 1);
        }
        finder.on_any_node_success(&endpoint(1));
        assert_eq!(next_port(&mut finder), 2);
    }

    #[test]
    fn client_that_needs_the_leader_does_not_rebalance() {
        let mut finder = new_finder();
        assert_eq!(next_port(&mut finder), 1);
        for _ in 0..REBALANCE_AFTER_RESPONSES {
            finder.on_success(&endpoint(1));
            finder.on_any_node_success(&endpoint(1));
            assert_eq!(next_port(&mut finder), 1);
        }
    }

    #[test]
    fn fixed_endpoints_ignore_leader_hints() {
        let mut finder = LeaderFinder::new(vec![endpoint(1)], true, 7);
        assert_eq!(next_port(&mut finder), 1);
        finder.on_redirect(Some((Term(5), endpoint(3))));
        assert!(matches!(finder.next_step(), FinderStep::Backoff(_)));
        assert_eq!(next_port(&mut finder), 1);
    }

    #[test]
    fn connect_timeout_varies_from_a_slow_handshake_until_a_success() {
        let endpoint = Endpoint::parse("127.0.0.1:1").unwrap();
        let mut finder = LeaderFinder::new(vec![endpoint.clone()], false, 0);
        assert_eq!(finder.next_connect_timeout(), CONNECT_TIMEOUT);
        finder.on_slow_handshake();
        finder.prefer(&endpoint);
        let timeouts = Vec::from_iter((0..100).map(|_| finder.next_connect_timeout().as_millis()));
        assert!(timeouts.iter().min().is_some_and(|min| (1000..1500).contains(min)));
        assert!(timeouts.iter().max().is_some_and(|max| (2500..=3000).contains(max)));
        finder.on_success(&endpoint);
        assert_eq!(finder.next_connect_timeout(), CONNECT_TIMEOUT);
    }
}
