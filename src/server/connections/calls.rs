//! When and where the node calls other nodes: one attempt at a time for each, with exponential backoff
//! after failures. Only a call to where another member sees the node doesn't wait for the attempt under way.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use raft_model::{Index, Time};
use raft_ops::config::Address;

use super::connection::{Callee, ConnectionId};

/// The pause after the first failed call. Each further failure doubles it.
const MIN_BACKOFF: Duration = Duration::from_millis(50);

const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// The first pause after an urgent call. A process that is ending may still accept that one.
const URGENT_BACKOFF: Duration = Duration::from_millis(2);

/// The time between two urgent calls of a node, so that connections that end at once don't make this
/// node spin.
const URGENT_INTERVAL: Duration = Duration::from_secs(1);

/// The pauses before the calls to where another member sees a node. The first gives the node's name a head
/// start. They are few, because the IP address may be that of a proxy, or pass to another host.
const SIGHTING_PAUSES: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(3)];

/// Who has reported a node's address, the most reliable source first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Source {
    /// The node itself, in its latest hello.
    Itself,
    /// The configuration in the log.
    Log,
    /// Another node, which follows it.
    Follower,
    /// raft.ini or the command line.
    File,
}

/// The nodes that are called, and when.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    calls: BTreeMap<Callee, Call>,
    /// The state of the random generator for the pauses.
    jitter_state: u64,
    /// The index of the configuration whose members are called.
    configuration: Option<Index>,
}

#[derive(Debug)]
struct Call {
    addresses: BTreeMap<Source, Address>,
    /// How many addresses have failed since the node was last reached.
    tried: usize,
    /// The IP addresses of the present host name that are still to be tried, the next one first.
    found: Vec<SocketAddr>,
    state: State,
    /// The longest that the pause after the next failure may be.
    backoff: Duration,
    /// Where the node has last accepted a call.
    reached_at: Option<SocketAddr>,
    /// The earliest time for the next urgent call.
    urgent_from: Time,
    sighted: Option<Sighted>,
}

/// The next call to where another member sees the node.
#[derive(Clone, Copy, Debug)]
struct Sighted {
    address: SocketAddr,
    due: Time,
    /// How many such calls precede it.
    earlier_calls: usize,
}

impl Sighted {
    fn after(earlier_calls: usize, address: SocketAddr, now: Time) -> Option<Sighted> {
        let pause = SIGHTING_PAUSES.get(earlier_calls)?;
        Some(Sighted { address, due: now + *pause, earlier_calls })
    }
}

impl Call {
    fn due(&self) -> Option<Time> {
        let regular = match self.state {
            State::Due(at) => Some(at),
            State::LookingUp | State::Called(_) => None,
        };
        regular.into_iter().chain(self.sighted.map(|sighted| sighted.due)).min()
    }

    fn address(&self) -> Option<&Address> {
        let mut distinct: Vec<&Address> = Vec::new();
        for address in self.addresses.values() {
            if !distinct.contains(&address) {
                distinct.push(address);
            }
        }
        let at = self.tried % distinct.len().max(1);
        distinct.get(at).copied()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// The next call is due.
    Due(Time),
    /// Its host name is being looked up.
    LookingUp,
    /// A connection was started, and hasn't ended.
    Called(ConnectionId),
}

impl Calls {
    pub(crate) fn new(seed: u64) -> Calls {
        Calls { jitter_state: seed | 1, ..Calls::default() }
    }

    /// Notes the configuration in force. Returns whether the calls must be updated for it.
    pub(crate) fn follow_configuration(&mut self, index: Index) -> bool {
        self.configuration.replace(index) != Some(index)
    }

    /// Makes the next configuration count as new.
    pub(crate) const fn forget_configuration(&mut self) {
        self.configuration = None;
    }

    /// Sets the address that `source` reports for a node, and calls it from now on. If the sources
    /// differ, their addresses are tried in turn.
    pub(crate) fn set(&mut self, callee: Callee, source: Source, address: &Address, now: Time) {
        let call = self.calls.entry(callee).or_insert_with(|| Call {
            addresses: BTreeMap::new(),
            tried: 0,
            found: Vec::new(),
            state: State::Due(now),
            backoff: MIN_BACKOFF,
            reached_at: None,
            urgent_from: Time::ZERO,
            sighted: None,
        });
        if call.addresses.get(&source) == Some(address) {
            return;
        }
        call.addresses.insert(source, address.clone());
        (call.tried, call.backoff) = (0, MIN_BACKOFF);
        call.found.clear();
        if let State::Due(at) = call.state {
            call.state = State::Due(at.min(now));
        }
    }

    /// Stops calling all other nodes. Existing connections stay open.
    pub(crate) fn retain(&mut self, wanted: impl Fn(Callee) -> bool) {
        self.calls.retain(|callee, _| wanted(*callee));
    }

    /// The address for the next call.
    pub(crate) fn address(&self, callee: Callee) -> Option<&Address> {
        self.calls.get(&callee)?.address()
    }

    pub(crate) fn due(&self, now: Time) -> Option<Callee> {
        let due = |call: &Call| call.due().is_some_and(|at| at <= now);
        self.calls.iter().find(|(_, call)| due(call)).map(|(callee, _)| *callee)
    }

    /// When the next call is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.calls.values().filter_map(Call::due).min()
    }

    /// Another member sees the node at this address, and this one has no connection to it.
    pub(crate) fn sighted(&mut self, callee: Callee, address: SocketAddr, now: Time) {
        if let Some(call) = self.calls.get_mut(&callee) {
            call.sighted = Sighted::after(0, address, now);
        }
    }

    /// The node is connected, so it needn't be called where others see it.
    pub(crate) fn forget_sighting(&mut self, callee: Callee) {
        if let Some(call) = self.calls.get_mut(&callee) {
            call.sighted = None;
        }
    }

    /// The address at which another member sees the node, if a call there is due.
    pub(crate) fn take_sighted(&mut self, callee: Callee, now: Time) -> Option<SocketAddr> {
        let call = self.calls.get_mut(&callee)?;
        let sighted = call.sighted.filter(|sighted| sighted.due <= now)?;
        call.sighted = Sighted::after(sighted.earlier_calls + 1, sighted.address, now);
        Some(sighted.address)
    }

    /// Notes that the host name is being looked up.
    pub(crate) fn looking_up(&mut self, callee: Callee) {
        if let Some(call) = self.calls.get_mut(&callee) {
            call.state = State::LookingUp;
        }
    }

    /// Records the IP addresses of the host name.
    pub(crate) fn found(&mut self, callee: Callee, addresses: Vec<SocketAddr>, now: Time) {
        if let Some(call) = self.calls.get_mut(&callee)
            && call.state == State::LookingUp
        {
            call.found = addresses;
            call.state = State::Due(now);
        }
    }

    /// Takes the next IP address to call, if one is known. The remaining ones are tried if it
    /// fails.
    pub(crate) fn next_address(&mut self, callee: Callee) -> Option<SocketAddr> {
        let call = self.calls.get_mut(&callee)?;
        (!call.found.is_empty()).then(|| call.found.remove(0))
    }

    /// Calls a node again although it is connected. The new connection replaces the present one.
    pub(crate) fn again(&mut self, callee: Callee, now: Time) {
        if let Some(call) = self.calls.get_mut(&callee)
            && let State::Called(_) = call.state
        {
            call.state = State::Due(now);
        }
    }

    /// Calls a node at once where it was last reached, to learn whether its process has ended.
    pub(crate) fn call_urgently(&mut self, callee: Callee, now: Time) {
        if let Some(call) = self.calls.get_mut(&callee)
            && let (State::Due(_), Some(address)) = (call.state, call.reached_at)
            && now >= call.urgent_from
        {
            call.state = State::Due(now);
            call.backoff = URGENT_BACKOFF;
            // This skips the look-up of the host name.
            call.found = vec![address];
            call.urgent_from = now + URGENT_INTERVAL;
        }
    }

    /// Whether the node has last accepted a call at this address.
    pub(crate) fn was_reached_at(&self, callee: Callee, address: SocketAddr) -> bool {
        self.calls.get(&callee).is_some_and(|call| call.reached_at == Some(address))
    }

    pub(crate) fn called(&mut self, callee: Callee, connection: ConnectionId) {
        if let Some(call) = self.calls.get_mut(&callee) {
            call.state = State::Called(connection);
        }
    }

    /// Whether this connection is the latest call of a node.
    pub(crate) fn is_latest(&self, connection: ConnectionId) -> bool {
        self.calls.values().any(|call| call.state == State::Called(connection))
    }

    /// The other node has accepted the connection, so the next pause is a short one.
    pub(crate) fn accepted(&mut self, callee: Callee, address: SocketAddr) {
        if let Some(call) = self.calls.get_mut(&callee) {
            call.backoff = MIN_BACKOFF;
            call.reached_at = Some(address);
        }
    }

    /// The host name couldn't be looked up, or the call has failed. The next call follows after a
    /// pause.
    pub(crate) fn failed(&mut self, callee: Callee, now: Time) {
        let jitter = self.draw_jitter();
        let Some(call) = self.calls.get_mut(&callee) else { return };
        // Between half and all of the backoff, so that nodes that have lost each other at the same
        // time don't call at the same time.
        let pause = call.backoff / 2 + call.backoff.mul_f64(jitter / 2.0);
        call.state = State::Due(now + pause);
        call.backoff = (call.backoff * 2).min(MAX_BACKOFF);
        if call.found.is_empty() {
            call.tried += 1;
        }
    }

    /// A connection has ended. If it is the latest call of a node, that node is called again after
    /// a pause.
    pub(crate) fn ended(&mut self, connection: ConnectionId, now: Time) {
        let mut calls = self.calls.iter();
        let found = calls.find(|(_, call)| call.state == State::Called(connection));
        if let Some(callee) = found.map(|(callee, _)| *callee) {
            self.failed(callee, now);
        }
    }

    /// A number from 0 to 1 (xorshift).
    fn draw_jitter(&mut self) -> f64 {
        self.jitter_state ^= self.jitter_state << 13;
        self.jitter_state ^= self.jitter_state >> 7;
        self.jitter_state ^= self.jitter_state << 17;
        (self.jitter_state >> 40) as f64 / f64::from(1 << 24)
    }
}

#[cfg(test)]
mod tests {
    use raft_model::NodeId;

    use super::*;

    fn at(port: u16) -> Address {
        Address { host: "127.0.0.1".to_owned(), port }
    }

    fn calls() -> (Calls, Callee) {
        let mut calls = Calls::new(7);
        let callee = Callee::Node(NodeId::new(2).unwrap());
        calls.set(callee, Source::File, &at(3111), Time::ZERO);
        (calls, callee)
    }

    #[test]
    fn pauses_grow_from_fifty_milliseconds_to_two_seconds_and_are_spread() {
        let (mut calls, callee) = calls();
        let mut now = Time::ZERO;
        let mut expected = MIN_BACKOFF;
        for attempt in 0..10 {
            assert_eq!(calls.due(now), Some(callee));
            calls.called(callee, ConnectionId(attempt));
            assert_eq!(calls.due(now + Duration::from_secs(60)), None, "one call at a time");
            calls.ended(ConnectionId(attempt), now);
            let pause = calls.deadline().unwrap().since(now);
            assert!(pause >= expected / 2 && pause <= expected, "{pause:?} of {expected:?}");
            expected = (expected * 2).min(MAX_BACKOFF);
            now = calls.deadline().unwrap();
        }
        calls.called(callee, ConnectionId(99));
        calls.accepted(callee, SocketAddr::from(([127, 0, 0, 1], 3111)));
        calls.ended(ConnectionId(99), now);
        assert!(calls.deadline().unwrap().since(now) <= MIN_BACKOFF);
    }

    #[test]
    fn an_urgent_call_goes_at_once_to_where_the_node_was_reached_but_only_once_a_second() {
        let (mut calls, callee) = calls();
        let address = SocketAddr::from(([127, 0, 0, 2], 3111));
        for (millis, is_urgent) in [(0, true), (999, false), (1000, true)] {
            let now = Time::ZERO + Duration::from_millis(millis);
            calls.called(callee, ConnectionId(1));
            calls.accepted(callee, address);
            calls.ended(ConnectionId(1), now);
            calls.call_urgently(callee, now);
            assert_eq!(calls.due(now), is_urgent.then_some(callee));
            assert_eq!(calls.next_address(callee), is_urgent.then_some(address));
        }
        assert!(calls.was_reached_at(callee, address));
        assert!(!calls.was_reached_at(callee, SocketAddr::from(([127, 0, 0, 1], 3111))));
    }

    #[test]
    fn a_sighting_gets_a_few_calls_although_the_call_by_name_hangs() {
        let (mut calls, callee) = calls();
        let address = SocketAddr::from(([127, 0, 0, 2], 3111));
        let mut now = Time::ZERO;
        calls.called(callee, ConnectionId(1));
        calls.sighted(callee, address, now);
        for pause in SIGHTING_PAUSES {
            assert_eq!(calls.take_sighted(callee, now), None);
            now = now + pause;
            assert_eq!(calls.deadline(), Some(now));
            assert_eq!(calls.take_sighted(callee, now), Some(address));
        }
        assert_eq!(calls.deadline(), None);

        calls.sighted(callee, address, now);
        calls.forget_sighting(callee);
        assert_eq!(calls.deadline(), None);
    }

    #[test]
    fn the_end_of_an_earlier_call_changes_nothing() {
        let (mut calls, callee) = calls();
        calls.called(callee, ConnectionId(1));
        calls.ended(ConnectionId(1), Time::ZERO);
        calls.called(callee, ConnectionId(2));
        calls.ended(ConnectionId(1), Time::ZERO);
        assert_eq!(calls.deadline(), None);
    }

    #[test]
    fn all_addresses_of_a_name_are_tried() {
        let (mut calls, callee) = calls();
        calls.looking_up(callee);
        let addresses = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        calls.found(callee, addresses.to_vec(), Time::ZERO);
        assert_eq!(calls.next_address(callee), Some(addresses[0]));
        assert_eq!(calls.next_address(callee), Some(addresses[1]));
        assert_eq!(calls.next_address(callee), None);
    }

    #[test]
    fn where_the_sources_differ_their_addresses_are_tried_in_turn_the_own_word_first() {
        let (mut calls, callee) = calls();
        calls.set(callee, Source::Log, &at(3112), Time::ZERO);
        calls.set(callee, Source::Itself, &at(3111), Time::ZERO);
        for port in [3111, 3112, 3111] {
            assert_eq!(calls.address(callee), Some(&at(port)));
            calls.called(callee, ConnectionId(1));
            calls.ended(ConnectionId(1), Time::ZERO);
        }
    }

    #[test]
    fn a_new_address_is_called_at_once() {
        let (mut calls, callee) = calls();
        for attempt in 0..10 {
            calls.called(callee, ConnectionId(attempt));
            calls.ended(ConnectionId(attempt), Time::ZERO);
        }
        assert_eq!(calls.due(Time::ZERO), None);
        calls.set(callee, Source::Log, &at(3112), Time::ZERO);
        assert_eq!(calls.due(Time::ZERO), Some(callee));
        assert_eq!(calls.address(callee), Some(&at(3112)));
    }

    #[test]
    fn who_is_not_wanted_any_more_is_not_called_again() {
        let (mut calls, callee) = calls();
        calls.called(callee, ConnectionId(1));
        calls.retain(|other| other != callee);
        calls.ended(ConnectionId(1), Time::ZERO);
        assert_eq!(calls.deadline(), None);
    }
}
