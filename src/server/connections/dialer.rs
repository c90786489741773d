//! Decides when and at which address to dial each peer.
//!
//! Each peer has one attempt in flight at a time, with exponential backoff after failures. The
//! exception is a dial to an *observed address*, at which another member sees the peer: it doesn't
//! wait for the attempt in flight.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use raft_model::{Index, Time};
use raft_ops::config::Address;

use super::connection::{ConnectionId, DialTarget};
use super::source::{Source, SourceSelector, TRIAL_TIMEOUT};

/// The backoff after the first failed dial. Each further failure doubles it.
const MIN_BACKOFF: Duration = Duration::from_millis(50);

const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// The initial backoff after an urgent dial (see `dial_urgently`). It is short because an exiting
/// process may still accept that dial.
const URGENT_BACKOFF: Duration = Duration::from_millis(2);

/// The minimum interval between urgent dials to a peer, so that connections that close immediately
/// don't make this node spin.
const URGENT_INTERVAL: Duration = Duration::from_secs(1);

/// The delay before each dial to an observed address. The first delay gives the peer's host name a
/// head start. There are only a few attempts, because the IP address may belong to a proxy, or be
/// reassigned to another host.
const OBSERVED_DIAL_DELAYS: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(3)];

/// Where a peer's address came from, ordered from most to least reliable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum AddressSource {
    /// The peer's own latest hello.
    Hello,
    /// The configuration in the log.
    Log,
    /// A follower, which reported it as the address of its leader.
    Follower,
    /// raft.ini or the command line.
    Config,
}

/// The peers to dial, and their schedules.
#[derive(Debug, Default)]
pub(crate) struct Dialer {
    targets: BTreeMap<DialTarget, TargetState>,
    /// The state of the random number generator for backoff jitter.
    jitter_state: u64,
    /// The log index of the configuration whose members are being dialed, and whether it may be
    /// outdated.
    configuration: Option<(Index, bool)>,
}

#[derive(Debug)]
struct TargetState {
    addresses: BTreeMap<AddressSource, Address>,
    /// How many addresses have failed since the node was last reached.
    failed_address_count: usize,
    /// The untried IP addresses of the current host name, in dial order.
    resolved_addresses: Vec<SocketAddr>,
    phase: DialPhase,
    /// The upper bound of the delay after the next failure.
    backoff: Duration,
    /// The address at which the peer last accepted a connection.
    last_good_address: Option<SocketAddr>,
    /// The earliest time for the next urgent dial.
    next_urgent_at: Time,
    observed_dial: Option<ObservedDial>,
    source: SourceSelector,
}

/// A scheduled dial to the address at which another member sees the peer.
#[derive(Clone, Copy, Debug)]
struct ObservedDial {
    address: SocketAddr,
    deadline: Time,
    prior_attempts: usize,
}

impl ObservedDial {
    fn schedule(prior_attempts: usize, address: SocketAddr, now: Time) -> Option<ObservedDial> {
        let delay = OBSERVED_DIAL_DELAYS.get(prior_attempts)?;
        Some(ObservedDial { address, deadline: now + *delay, prior_attempts })
    }
}

impl TargetState {
    fn deadline(&self) -> Option<Time> {
        let regular_deadline = match self.phase {
            DialPhase::Scheduled(deadline) => Some(deadline),
            DialPhase::Resolving | DialPhase::Dialed(_) => None,
        };
        regular_deadline
            .into_iter()
            .chain(self.observed_dial.map(|observed| observed.deadline))
            .min()
    }

    /// The address to dial next. Failures rotate through the distinct addresses, most reliable
    /// first.
    fn address(&self) -> Option<&Address> {
        let mut distinct: Vec<&Address> = Vec::new();
        for address in self.addresses.values() {
            if !distinct.contains(&address) {
                distinct.push(address);
            }
        }
        let index = self.failed_address_count % distinct.len().max(1);
        distinct.get(index).copied()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DialPhase {
    /// The next dial starts at this time.
    Scheduled(Time),
    /// The host name is being resolved.
    Resolving,
    /// A connection is pending or open.
    Dialed(ConnectionId),
}

impl Dialer {
    pub(crate) fn new(seed: u64) -> Dialer {
        // The state of xorshift must not be zero.
        Dialer { jitter_state: seed | 1, ..Dialer::default() }
    }

    /// Records the index of the current configuration, and whether that may be outdated. Returns
    /// whether either changed, in which case the targets must be updated.
    pub(crate) fn update_configuration(&mut self, index: Index, may_be_outdated: bool) -> bool {
        self.configuration.replace((index, may_be_outdated)) != Some((index, may_be_outdated))
    }

    /// Makes the next configuration count as new.
    pub(crate) const fn clear_configuration(&mut self) {
        self.configuration = None;
    }

    /// Sets the address that `source` reports for `target`, and starts dialing it. If the sources
    /// disagree, their addresses are tried round-robin.
    pub(crate) fn set_address(
        &mut self,
        target: DialTarget,
        source: AddressSource,
        address: &Address,
        now: Time,
    ) {
        let state = self.targets.entry(target).or_insert_with(|| TargetState {
            addresses: BTreeMap::new(),
            failed_address_count: 0,
            resolved_addresses: Vec::new(),
            phase: DialPhase::Scheduled(now),
            backoff: MIN_BACKOFF,
            last_good_address: None,
            next_urgent_at: Time::ZERO,
            observed_dial: None,
            source: SourceSelector::default(),
        });
        if state.addresses.get(&source) == Some(address) {
            return;
        }
        let has_changed = state.addresses.insert(source, address.clone()).is_some();
        // What others reported before a move would keep the old host among the cluster's own.
        if has_changed && source == AddressSource::Log {
            state.addresses.remove(&AddressSource::Hello);
            state.addresses.remove(&AddressSource::Follower);
        }
        (state.failed_address_count, state.backoff) = (0, MIN_BACKOFF);
        state.resolved_addresses.clear();
        if let DialPhase::Scheduled(deadline) = state.phase {
            state.phase = DialPhase::Scheduled(deadline.min(now));
        }
    }

    /// Stops dialing the targets for which `keep` returns false. Existing connections stay open.
    pub(crate) fn retain(&mut self, keep: impl Fn(DialTarget) -> bool) {
        self.targets.retain(|target, _| keep(*target));
    }

    /// The address for the next dial.
    pub(crate) fn address(&self, target: DialTarget) -> Option<&Address> {
        self.targets.get(&target)?.address()
    }

    /// Every address at which any target may be dialed.
    pub(crate) fn all_addresses(&self) -> impl Iterator<Item = &Address> {
        self.targets.values().flat_map(|state| state.addresses.values())
    }

    /// A target that should be dialed now, if there is one.
    pub(crate) fn ready_target(&self, now: Time) -> Option<DialTarget> {
        let is_ready =
            |state: &TargetState| state.deadline().is_some_and(|deadline| deadline <= now);
        self.targets.iter().find(|(_, state)| is_ready(state)).map(|(target, _)| *target)
    }

    /// The time of the next scheduled dial.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.targets.values().filter_map(TargetState::deadline).min()
    }

    /// Schedules dials to `address`, at which another member sees a peer that this node isn't
    /// connected to.
    pub(crate) fn set_observed_address(
        &mut self,
        target: DialTarget,
        address: SocketAddr,
        now: Time,
    ) {
        if let Some(state) = self.targets.get_mut(&target) {
            state.observed_dial = ObservedDial::schedule(0, address, now);
        }
    }

    /// Cancels the dials to the observed address, because the peer is now connected.
    pub(crate) fn clear_observed_address(&mut self, target: DialTarget) {
        if let Some(state) = self.targets.get_mut(&target) {
            state.observed_dial = None;
        }
    }

    /// Returns the observed address if it should be dialed now, and schedules the next attempt.
    pub(crate) fn take_observed_address(
        &mut self,
        target: DialTarget,
        now: Time,
    ) -> Option<SocketAddr> {
        let state = self.targets.get_mut(&target)?;
        let observed = state.observed_dial.filter(|observed| observed.deadline <= now)?;
        state.observed_dial =
            ObservedDial::schedule(observed.prior_attempts + 1, observed.address, now);
        Some(observed.address)
    }

    /// Records that the host name is being resolved.
    pub(crate) fn on_resolving(&mut self, target: DialTarget) {
        if let Some(state) = self.targets.get_mut(&target) {
            state.phase = DialPhase::Resolving;
        }
    }

    /// Records the IP addresses of the host name.
    pub(crate) fn on_resolved(
        &mut self,
        target: DialTarget,
        addresses: Vec<SocketAddr>,
        now: Time,
    ) {
        if let Some(state) = self.targets.get_mut(&target)
            && state.phase == DialPhase::Resolving
        {
            state.resolved_addresses = addresses;
            state.phase = DialPhase::Scheduled(now);
        }
    }

    /// Records that the host name couldn't be resolved, so that the next dial uses the address that
    /// last worked. Returns false if a dial to an observed address has superseded the lookup.
    pub(crate) fn on_unresolved(&mut self, target: DialTarget) -> bool {
        let state = self.targets.get_mut(&target);
        let Some(state) = state.filter(|state| state.phase == DialPhase::Resolving) else {
            return false;
        };
        state.resolved_addresses = Vec::from_iter(state.last_good_address);
        true
    }

    /// Chooses the local address for a dial to `remote`. `own_ip` is the node's own address, if the
    /// kernel would choose another. `None` leaves the choice to the kernel.
    pub(crate) fn choose_source(
        &mut self,
        target: DialTarget,
        remote: SocketAddr,
        own_ip: Option<IpAddr>,
    ) -> Option<IpAddr> {
        let source = self.targets.get_mut(&target)?.source.start_dial(remote, own_ip.is_some());
        own_ip.filter(|_| source == Source::Own)
    }

    /// Whether the latest dial gets only [`TRIAL_TIMEOUT`] to connect.
    pub(crate) fn is_trial(&self, target: DialTarget) -> bool {
        self.targets.get(&target).is_some_and(|state| state.source.is_trial())
    }

    /// Records that a node has replied to the hello on `connection`, if only to reject it.
    pub(crate) fn on_reply(&mut self, target: DialTarget, connection: ConnectionId) {
        if let Some(state) = self.targets.get_mut(&target)
            && state.phase == DialPhase::Dialed(connection)
        {
            state.source.on_reply();
        }
    }

    /// Records that a dial was refused. Returns false if its source address may be the reason.
    pub(crate) fn on_refused(&mut self, target: DialTarget) -> bool {
        self.targets.get_mut(&target).is_none_or(|state| state.source.on_refused())
    }

    /// Takes the next IP address to dial, if one is known. The remaining ones are tried if the dial
    /// fails.
    pub(crate) fn pop_resolved_address(&mut self, target: DialTarget) -> Option<SocketAddr> {
        let state = self.targets.get_mut(&target)?;
        (!state.resolved_addresses.is_empty()).then(|| state.resolved_addresses.remove(0))
    }

    /// Dials a peer again although it is connected. The new connection replaces the current one.
    pub(crate) fn redial(&mut self, target: DialTarget, now: Time) {
        if let Some(state) = self.targets.get_mut(&target)
            && let DialPhase::Dialed(_) = state.phase
        {
            state.phase = DialPhase::Scheduled(now);
        }
    }

    /// Dials a peer immediately at its last good address, to find out whether its process has
    /// exited.
    pub(crate) fn dial_urgently(&mut self, target: DialTarget, now: Time) {
        if let Some(state) = self.targets.get_mut(&target)
            && let (DialPhase::Scheduled(_), Some(address)) = (state.phase, state.last_good_address)
            && now >= state.next_urgent_at
        {
            state.phase = DialPhase::Scheduled(now);
            state.backoff = URGENT_BACKOFF;
            // Skip name resolution.
            state.resolved_addresses = vec![address];
            state.next_urgent_at = now + URGENT_INTERVAL;
        }
    }

    /// Whether `address` is where the peer last accepted a connection.
    pub(crate) fn was_reached_at(&self, target: DialTarget, address: SocketAddr) -> bool {
        self.targets.get(&target).is_some_and(|state| state.last_good_address == Some(address))
    }

    pub(crate) fn on_dialed(&mut self, target: DialTarget, connection: ConnectionId) {
        if let Some(state) = self.targets.get_mut(&target) {
            state.phase = DialPhase::Dialed(connection);
        }
    }

    /// Whether `connection` is the latest dial to any target.
    pub(crate) fn is_latest_dial(&self, connection: ConnectionId) -> bool {
        self.targets.values().any(|state| state.phase == DialPhase::Dialed(connection))
    }

    /// Records that the peer has accepted the connection, and resets the backoff.
    pub(crate) fn on_accepted(&mut self, target: DialTarget, address: SocketAddr) {
        if let Some(state) = self.targets.get_mut(&target) {
            state.backoff = MIN_BACKOFF;
            state.last_good_address = Some(address);
        }
    }

    /// Schedules a retry with backoff after name resolution or a dial has failed.
    pub(crate) fn on_failed(&mut self, target: DialTarget, now: Time) {
        let jitter = self.next_jitter();
        let Some(state) = self.targets.get_mut(&target) else { return };
        if let Some(address) = state.source.on_failed() {
            // The same address is dialed from the other source, without a backoff.
            state.resolved_addresses.insert(0, address);
            state.phase = DialPhase::Scheduled(now);
            return;
        }
        // Wait between `backoff / 2` and `backoff`, so that nodes that were disconnected together
        // don't redial in lockstep.
        let mut delay = state.backoff / 2 + state.backoff.mul_f64(jitter / 2.0);
        if state.source.is_trial() {
            // The trial may have hung, which must not lengthen the time between real dials.
            delay = delay.min(MAX_BACKOFF - TRIAL_TIMEOUT);
        }
        state.phase = DialPhase::Scheduled(now + delay);
        state.backoff = (state.backoff * 2).min(MAX_BACKOFF);
        if state.resolved_addresses.is_empty() {
            state.failed_address_count += 1;
        }
    }

    /// Handles a closed connection. If it was the latest dial to a peer, schedules a retry with
    /// backoff.
    pub(crate) fn on_closed(&mut self, connection: ConnectionId, now: Time) {
        let mut targets = self.targets.iter();
        let entry = targets.find(|(_, state)| state.phase == DialPhase::Dialed(connection));
        if let Some(target) = entry.map(|(target, _)| *target) {
            self.on_failed(target, now);
        }
    }

    /// Returns a pseudo-random number in `[0, 1)`, using xorshift.
    fn next_jitter(&mut self) -> f64 {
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

    fn localhost(port: u16) -> Address {
        Address { host: "127.0.0.1".to_owned(), port }
    }

    fn dialer_with_target() -> (Dialer, DialTarget) {
        let mut dialer = Dialer::new(7);
        let target = DialTarget::Node(NodeId::new(2).unwrap());
        dialer.set_address(target, AddressSource::Config, &localhost(3111), Time::ZERO);
        (dialer, target)
    }

    #[test]
    fn move_in_the_log_forgets_the_reported_addresses() {
        let (mut dialer, target) = dialer_with_target();
        for source in [AddressSource::Hello, AddressSource::Follower, AddressSource::Log] {
            dialer.set_address(target, source, &localhost(1), Time::ZERO);
        }
        dialer.set_address(target, AddressSource::Log, &localhost(2), Time::ZERO);
        assert_eq!(Vec::from_iter(dialer.all_addresses()), [&localhost(2), &localhost(3111)]);
    }

    #[test]
    fn backoff_doubles_with_jitter_up_to_the_maximum() {
        let (mut dialer, target) = dialer_with_target();
        let mut now = Time::ZERO;
        let mut expected_backoff = MIN_BACKOFF;
        for attempt in 0..10 {
            assert_eq!(dialer.ready_target(now), Some(target));
            dialer.on_dialed(target, ConnectionId(attempt));
            assert_eq!(
                dialer.ready_target(now + Duration::from_secs(60)),
                None,
                "one dial at a time"
            );
            dialer.on_closed(ConnectionId(attempt), now);
            let delay = dialer.deadline().unwrap().since(now);
            assert!(
                delay >= expected_backoff / 2 && delay <= expected_backoff,
                "{delay:?} of {expected_backoff:?}"
            );
            expected_backoff = (expected_backoff * 2).min(MAX_BACKOFF);
            now = dialer.deadline().unwrap();
        }
        dialer.on_dialed(target, ConnectionId(99));
        dialer.on_accepted(target, SocketAddr::from(([127, 0, 0, 1], 3111)));
        dialer.on_closed(ConnectionId(99), now);
        assert!(dialer.deadline().unwrap().since(now) <= MIN_BACKOFF);
    }

    #[test]
    fn urgent_dial_uses_last_good_address_at_most_once_per_second() {
        let (mut dialer, target) = dialer_with_target();
        let address = SocketAddr::from(([127, 0, 0, 2], 3111));
        for (millis, is_urgent) in [(0, true), (999, false), (1000, true)] {
            let now = Time::ZERO + Duration::from_millis(millis);
            dialer.on_dialed(target, ConnectionId(1));
            dialer.on_accepted(target, address);
            dialer.on_closed(ConnectionId(1), now);
            dialer.dial_urgently(target, now);
            assert_eq!(dialer.ready_target(now), is_urgent.then_some(target));
            assert_eq!(dialer.pop_resolved_address(target), is_urgent.then_some(address));
        }
        assert!(dialer.was_reached_at(target, address));
        assert!(!dialer.was_reached_at(target, SocketAddr::from(([127, 0, 0, 1], 3111))));
    }

    #[test]
    fn observed_address_is_dialed_while_regular_dial_hangs() {
        let (mut dialer, target) = dialer_with_target();
        let address = SocketAddr::from(([127, 0, 0, 2], 3111));
        let mut now = Time::ZERO;
        dialer.on_dialed(target, ConnectionId(1));
        dialer.set_observed_address(target, address, now);
        for delay in OBSERVED_DIAL_DELAYS {
            assert_eq!(dialer.take_observed_address(target, now), None);
            now = now + delay;
            assert_eq!(dialer.deadline(), Some(now));
            assert_eq!(dialer.take_observed_address(target, now), Some(address));
        }
        assert_eq!(dialer.deadline(), None);

        dialer.set_observed_address(target, address, now);
        dialer.clear_observed_address(target);
        assert_eq!(dialer.deadline(), None);
    }

    #[test]
    fn close_of_superseded_dial_is_ignored() {
        let (mut dialer, target) = dialer_with_target();
        dialer.on_dialed(target, ConnectionId(1));
        dialer.on_closed(ConnectionId(1), Time::ZERO);
        dialer.on_dialed(target, ConnectionId(2));
        dialer.on_closed(ConnectionId(1), Time::ZERO);
        assert_eq!(dialer.deadline(), None);
    }

    #[test]
    fn all_resolved_addresses_are_tried() {
        let (mut dialer, target) = dialer_with_target();
        dialer.on_resolving(target);
        let addresses = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        dialer.on_resolved(target, addresses.to_vec(), Time::ZERO);
        assert_eq!(dialer.pop_resolved_address(target), Some(addresses[0]));
        assert_eq!(dialer.pop_resolved_address(target), Some(addresses[1]));
        assert_eq!(dialer.pop_resolved_address(target), None);
    }

    #[test]
    fn last_good_address_is_dialed_if_the_name_does_not_resolve() {
        let (mut dialer, target) = dialer_with_target();
        let address = SocketAddr::from(([127, 0, 0, 2], 3111));
        dialer.on_dialed(target, ConnectionId(1));
        dialer.on_accepted(target, address);
        assert!(!dialer.on_unresolved(target), "a late failure must not affect the connection");
        dialer.on_closed(ConnectionId(1), Time::ZERO);
        dialer.on_resolving(target);
        assert!(dialer.on_unresolved(target));
        dialer.on_failed(target, Time::ZERO);
        assert_eq!(dialer.pop_resolved_address(target), Some(address));
    }

    #[test]
    fn failed_dial_from_own_address_is_repeated_without_backoff() {
        let (mut dialer, target) = dialer_with_target();
        let (remote, own_ip) = (SocketAddr::from(([10, 0, 0, 2], 3111)), "10.0.0.1".parse().ok());
        for (source, retry) in [(own_ip, Some(remote)), (None, None), (own_ip, Some(remote))] {
            assert_eq!(dialer.choose_source(target, remote, own_ip), source);
            dialer.on_dialed(target, ConnectionId(1));
            dialer.on_closed(ConnectionId(1), Time::ZERO);
            assert_eq!(dialer.ready_target(Time::ZERO).is_some(), retry.is_some());
            assert_eq!(dialer.pop_resolved_address(target), retry);
        }
    }

    #[test]
    fn conflicting_addresses_are_tried_round_robin_starting_with_hello() {
        let (mut dialer, target) = dialer_with_target();
        dialer.set_address(target, AddressSource::Log, &localhost(3112), Time::ZERO);
        dialer.set_address(target, AddressSource::Hello, &localhost(3111), Time::ZERO);
        for port in [3111, 3112, 3111] {
            assert_eq!(dialer.address(target), Some(&localhost(port)));
            dialer.on_dialed(target, ConnectionId(1));
            dialer.on_closed(ConnectionId(1), Time::ZERO);
        }
    }

    #[test]
    fn new_address_is_dialed_immediately() {
        let (mut dialer, target) = dialer_with_target();
        for attempt in 0..10 {
            dialer.on_dialed(target, ConnectionId(attempt));
            dialer.on_closed(ConnectionId(attempt), Time::ZERO);
        }
        assert_eq!(dialer.ready_target(Time::ZERO), None);
        dialer.set_address(target, AddressSource::Log, &localhost(3112), Time::ZERO);
        assert_eq!(dialer.ready_target(Time::ZERO), Some(target));
        assert_eq!(dialer.address(target), Some(&localhost(3112)));
    }

    #[test]
    fn removed_target_is_not_redialed() {
        let (mut dialer, target) = dialer_with_target();
        dialer.on_dialed(target, ConnectionId(1));
        dialer.retain(|other| other != target);
        dialer.on_closed(ConnectionId(1), Time::ZERO);
        assert_eq!(dialer.deadline(), None);
    }
}
