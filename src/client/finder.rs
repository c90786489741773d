//! Decides which node to ask next: the last leader, the node that another one names as the leader,
//! or the next in turn. It does no I/O and has no clock.

use std::time::Duration;

use raft_model::Term;

use super::Endpoint;
use super::backoff::{Backoff, Growth};

/// After this many answers in a row that any node could have given, the client moves on to the next node.
/// So clients spread over all nodes again after one was down and theirs moved away.
const REBALANCE_AFTER_ANSWERS: u32 = 1 << 16;

/// Decides which node to ask next.
///
/// It follows a hint only once for each term until a node answers. So two nodes that name each
/// other can't send a client in circles, and neither can a node that doesn't know yet that it was
/// replaced as the leader. After each round without success it backs off exponentially.
#[derive(Clone, Debug)]
pub struct Finder {
    endpoints: Vec<Endpoint>,
    /// Only these endpoints may be asked, whatever other nodes say.
    fixed: bool,
    /// The next endpoint in turn, and the distance to the one after it. Some clients go forward and
    /// some backward, so that not all clients of a failed node move to the same one.
    turn: usize,
    stride: usize,
    /// The node to ask next, out of turn.
    preferred: Option<Endpoint>,
    /// The term of the last hint that was followed.
    hint_term: Option<Term>,
    /// How many nodes were asked without success since the last pause.
    attempts_in_round: usize,
    /// How many answers in a row any node could have given, since the client last moved on to the next node.
    served: u32,
    backoff: Backoff,
}

/// What to do next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Ask this node.
    Ask(Endpoint),
    /// All were asked without success: wait this long, then ask again.
    Pause(Duration),
}

impl Finder {
    /// Creates a finder for these endpoints. With `fixed` it asks no others. The seed decides where
    /// the turn begins and how long pauses are. Give each client a different one, so that they
    /// neither begin at the same node nor return at the same moment.
    ///
    /// # Panics
    ///
    /// If there is no endpoint.
    #[must_use]
    pub fn new(endpoints: Vec<Endpoint>, fixed: bool, seed: u64) -> Finder {
        assert!(!endpoints.is_empty(), "a client needs an endpoint");
        let count = endpoints.len();
        let (turn, is_backward) = (seed % count as u64, seed / count as u64 % 2 == 1);
        Finder {
            endpoints,
            fixed,
            turn: turn as usize,
            stride: if is_backward { count - 1 } else { 1 },
            preferred: None,
            hint_term: None,
            attempts_in_round: 0,
            served: 0,
            backoff: Backoff::new(seed),
        }
    }

    pub(super) fn step(&mut self) -> Step {
        if let Some(endpoint) = self.preferred.take() {
            return Step::Ask(endpoint);
        }
        if self.attempts_in_round >= self.endpoints.len() {
            return Step::Pause(self.back_off(Growth::ByQuarter));
        }
        let endpoint = self.endpoints[self.turn].clone();
        self.turn = (self.turn + self.stride) % self.endpoints.len();
        self.attempts_in_round += 1;
        Step::Ask(endpoint)
    }

    /// The node that was asked isn't the leader. It may have named the leader.
    pub(super) fn redirected(&mut self, hint: Option<(Term, Endpoint)>) {
        let Some((term, endpoint)) = hint else { return };
        if self.fixed || self.hint_term.is_some_and(|hint_term| term <= hint_term) {
            return;
        }
        self.hint_term = Some(term);
        let known = self.endpoints.iter().find(|known| known.address == endpoint.address);
        self.preferred = Some(known.cloned().unwrap_or(endpoint));
    }

    /// The node that was asked has answered properly: it stays the first choice.
    pub(super) fn found(&mut self, endpoint: &Endpoint) {
        self.served = 0;
        if self.preferred.as_ref() != Some(endpoint) {
            self.preferred = Some(endpoint.clone());
        }
        // If it falls silent, it has the last turn: asking it again would cost another timeout.
        if let Some(at) = self.endpoints.iter().position(|known| known.address == endpoint.address)
        {
            self.turn = (at + self.stride) % self.endpoints.len();
        }
        self.hint_term = None;
        self.attempts_in_round = 0;
        self.backoff.reset();
    }

    /// The node that was asked has answered a request that any node could have answered.
    pub(super) fn served(&mut self, endpoint: &Endpoint) {
        let served = self.served + 1;
        self.found(endpoint);
        self.served = served % REBALANCE_AFTER_ANSWERS;
        if served == REBALANCE_AFTER_ANSWERS {
            self.preferred = None;
        }
    }

    /// The node that was the first choice has failed: the others are asked first.
    pub(super) fn lost(&mut self) {
        self.preferred = None;
    }

    /// There is another way to the node that couldn't be reached, so it is asked again at once.
    pub(super) fn retry_at_once(&mut self, endpoint: &Endpoint) {
        self.preferred = Some(endpoint.clone());
    }

    /// The node that was asked can't do it now but may soon: it is asked again after this pause.
    pub(super) fn busy(&mut self, endpoint: &Endpoint) -> Duration {
        self.preferred = Some(endpoint.clone());
        self.back_off(Growth::Double)
    }

    /// Ends a round of attempts, and returns the pause before the next one.
    fn back_off(&mut self, growth: Growth) -> Duration {
        self.attempts_in_round = 0;
        // The node that was named before may have been elected meanwhile.
        self.hint_term = None;
        self.backoff.next_pause(growth)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backoff::{FIRST_PAUSE, MAX_PAUSE};

    fn endpoint(port: u16) -> Endpoint {
        Endpoint::parse(&format!("10.0.0.1:{port}")).unwrap()
    }

    fn finder() -> Finder {
        Finder::new((1..=3).map(endpoint).collect(), false, 0)
    }

    fn asked(finder: &mut Finder) -> u16 {
        match finder.step() {
            Step::Ask(endpoint) => endpoint.address.port,
            Step::Pause(pause) => panic!("a pause of {pause:?}"),
        }
    }

    #[test]
    fn all_are_asked_in_turn_and_then_comes_a_pause_of_at_most_half_the_time_before() {
        let mut finder = finder();
        let (mut all, mut last) = (Duration::ZERO, Duration::ZERO);
        for _ in 0..30 {
            assert_eq!([1, 2, 3], [(); 3].map(|()| asked(&mut finder)));
            let Step::Pause(pause) = finder.step() else { panic!("no pause") };
            assert!(pause <= FIRST_PAUSE + all / 2, "{pause:?} after {all:?}");
            (all, last) = (all + pause, pause);
        }
        assert!((MAX_PAUSE / 2..=MAX_PAUSE).contains(&last), "{last:?}");
    }

    #[test]
    fn the_one_that_was_found_is_asked_first() {
        let mut finder = finder();
        asked(&mut finder);
        assert_eq!(asked(&mut finder), 2);
        finder.found(&endpoint(2));
        assert_eq!(asked(&mut finder), 2);
        // The node has failed, so the others have their turn.
        assert_eq!([3, 1, 2], [(); 3].map(|()| asked(&mut finder)));
    }

    #[test]
    fn a_leader_that_was_found_by_a_hint_is_asked_last_after_it_has_failed() {
        let mut finder = finder();
        assert_eq!(asked(&mut finder), 1);
        finder.redirected(Some((Term(5), endpoint(2))));
        assert_eq!(asked(&mut finder), 2);
        finder.found(&endpoint(2));
        finder.lost();
        assert_eq!([3, 1, 2], [(); 3].map(|()| asked(&mut finder)));
    }

    #[test]
    fn a_client_of_a_follower_finds_the_leader_at_once_each_time() {
        let mut finder = finder();
        assert_eq!(asked(&mut finder), 1);
        for _ in 0..3 {
            finder.served(&endpoint(1));
            assert_eq!(asked(&mut finder), 1);
            finder.redirected(Some((Term(5), endpoint(3))));
            assert_eq!(asked(&mut finder), 3);
        }
    }

    #[test]
    fn clients_of_a_failed_node_move_to_different_ones() {
        for count in 1..=9_u16 {
            let endpoints: Vec<Endpoint> = (1..=count).map(endpoint).collect();
            let mut followers = vec![0; usize::from(count)];
            for seed in 0..1000 {
                let mut finder = Finder::new(endpoints.clone(), false, seed * u64::from(count));
                let mut all: Vec<u16> = (0..count).map(|_| asked(&mut finder)).collect();
                assert_eq!(all[0], 1);
                followers[usize::from(all[1 % all.len()]) - 1] += 1;
                all.sort_unstable();
                assert!(all.into_iter().eq(1..=count), "each has its turn");
            }
            let most = *followers.iter().max().unwrap();
            assert!(count < 3 || most <= 500, "{most} of 1000 go to one node of {count}");
        }
    }

    #[test]
    fn a_client_with_many_reads_moves_on_in_the_end() {
        let mut finder = finder();
        assert_eq!(asked(&mut finder), 1);
        for _ in 1..REBALANCE_AFTER_ANSWERS {
            finder.served(&endpoint(1));
            assert_eq!(asked(&mut finder), 1);
        }
        finder.served(&endpoint(1));
        assert_eq!(asked(&mut finder), 2);
    }

    #[test]
    fn a_client_that_also_needs_the_leader_stays_there() {
        let mut finder = finder();
        assert_eq!(asked(&mut finder), 1);
        for _ in 0..REBALANCE_AFTER_ANSWERS {
            finder.found(&endpoint(1));
            finder.served(&endpoint(1));
            assert_eq!(asked(&mut finder), 1);
        }
    }

    #[test]
    fn a_fixed_node_is_the_only_one_asked() {
        let mut finder = Finder::new(vec![endpoint(1)], true, 7);
        assert_eq!(asked(&mut finder), 1);
        finder.redirected(Some((Term(5), endpoint(3))));
        assert!(matches!(finder.step(), Step::Pause(_)));
        assert_eq!(asked(&mut finder), 1);
    }
}
