//! The network. A connection is two streams of bytes, which arrive late, in pieces, or not at all.
//!
//! The system resends what a link loses, as TCP does. So a cut link holds bytes back, and in the
//! end the sender gets an error because it has waited too long. Messages are duplicated, lost and
//! reordered when connections break and new ones are opened.

mod arrivals;
mod ends;
mod transit;

use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;
use std::net::SocketAddr;

pub(crate) use self::transit::{Party, Transit, Wake, Weather};
use super::random::Random;

/// The shortest and the longest time until lost bytes are sent again.
const SHORTEST_RETRY: u64 = 200_000_000;
const MAX_RETRY_NANOS: u64 = 2_000_000_000;

/// How long a system takes to notice that nobody is at the other end of a silent connection.
const KEEPALIVE: u64 = 19_000_000_000;

#[derive(Debug)]
struct End {
    party: Party,
    /// The process of that party.
    epoch: u64,
    token: Option<usize>,
    is_open: bool,
    is_connected: bool,
    error: Option<ErrorKind>,
    /// How long bytes may stay unacknowledged.
    ack_timeout: u64,
}

#[derive(Debug, Default)]
struct Pipe {
    inbox: VecDeque<u8>,
    flying: usize,
    held: VecDeque<Box<[u8]>>,
    last_at: u64,
    /// The sender has ended its output.
    is_finished: bool,
    /// The receiver knows that the output has ended.
    has_ended: bool,
    /// Whether the end is held back, too.
    end_held: bool,
    unacknowledged_since: Option<u64>,
    wants_room: bool,
    is_retrying: bool,
}

#[derive(Debug)]
struct Connection {
    ends: [End; 2],
    /// The two directions, by the end that writes.
    pipes: [Pipe; 2],
    is_established: bool,
    /// The address that is called.
    place: usize,
}

/// A machine as the network sees it.
#[derive(Debug, Default)]
pub(crate) struct NetworkHost {
    /// Whether it has power.
    pub(crate) is_up: bool,
    /// Whether a process listens.
    pub(crate) listens: bool,
    /// Whether other machines can't call it; it can call them.
    pub(crate) is_walled: bool,
    /// The present process, or the last one.
    pub(crate) epoch: u64,
    /// The number of its node, counted from 0.
    pub(crate) node: usize,
    backlog: VecDeque<usize>,
}

#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) now: u64,
    pub(crate) weather: Weather,
    pub(crate) machines: Vec<NetworkHost>,
    /// The machine at each address, if there is one.
    pub(crate) homes: Vec<Option<usize>>,
    /// Where an address leads instead, for a machine on another network.
    pub(crate) routes: BTreeMap<(usize, usize), usize>,
    connections: Vec<Option<Box<Connection>>>,
    /// How many cuts there are at present from one machine to another.
    cuts: Vec<u32>,
    /// Until when a firewall rejects calls from one party to another.
    rejected_until: BTreeMap<(Party, Party), u64>,
    random: Random,
    /// The planned events and their times.
    pub(crate) transits: Vec<(u64, Transit)>,
    pub(crate) wakes: Vec<Wake>,
}

impl Network {
    pub(crate) fn new(machines: usize, weather: Weather, random: Random) -> Network {
        Network {
            now: 0,
            weather,
            machines: (0..machines)
                .map(|node| NetworkHost { node, ..NetworkHost::default() })
                .collect(),
            homes: (0..machines).map(Some).collect(),
            routes: BTreeMap::new(),
            connections: Vec::new(),
            cuts: vec![0; machines * machines],
            rejected_until: BTreeMap::new(),
            random,
            transits: Vec::new(),
            wakes: Vec::new(),
        }
    }

    /// Cuts the link from one machine to another, or ends one such cut.
    pub(crate) fn cut(&mut self, from: usize, to: usize, is_cut: bool) {
        let place = from * self.machines.len() + to;
        let cuts = &mut self.cuts[place];
        *cuts = if is_cut { *cuts + 1 } else { cuts.saturating_sub(1) };
    }

    /// Resets all connections between two machines, and refuses new ones until then.
    pub(crate) fn reject(&mut self, one: usize, other: usize, until: u64) {
        let (one, other) = (Party::Host(one), Party::Host(other));
        let ways = [(one, other), (other, one)];
        self.rejected_until.extend(ways.map(|way| (way, until)));
        for number in 0..self.connections.len() {
            let Some(Connection { ends, .. }) = self.connections[number].as_deref() else {
                continue;
            };
            if ways.contains(&(ends[0].party, ends[1].party)) {
                (0..2).for_each(|end| self.fail(number, end, ErrorKind::ConnectionReset));
            }
        }
    }

    /// Repairs all links, and tells each end whether the other one still exists.
    pub(crate) fn heal(&mut self) {
        self.cuts.fill(0);
        for number in 0..self.connections.len() {
            for end in 0..2 {
                self.notice_silence(number, end);
            }
        }
    }

    /// Tells an end that its other side has disappeared.
    fn notice_silence(&mut self, number: usize, end: usize) {
        let is_silent = self.connections[number].as_ref().is_some_and(|connection| {
            connection.is_established
                && connection.ends[end].is_open
                && !connection.ends[1 - end].is_open
                && !connection.pipes[1 - end].is_finished
        });
        if is_silent {
            self.later(Transit::Reset { connection: number, end });
        }
    }

    fn passes(&self, from: Party, to: Party) -> bool {
        let is_cut = match (from, to) {
            (Party::Host(from), Party::Host(to)) => self.cuts[from * self.machines.len() + to] > 0,
            _ => false,
        };
        self.has_power(from) && self.has_power(to) && !is_cut
    }

    fn has_power(&self, party: Party) -> bool {
        !matches!(party, Party::Host(host) if !self.machines[host].is_up)
    }

    fn delay(&mut self) -> u64 {
        let (low, high) = self.weather.delay;
        let mut delay = self.random.between(low, high);
        if self.random.permille(self.weather.spikes) {
            delay += self.random.below(self.weather.spike);
        }
        delay
    }

    fn later(&mut self, transit: Transit) {
        let delay = self.delay();
        self.transits.push((self.now + delay, transit));
    }

    /// Breaks a connection between hosts, if there is one. With `both`, both ends are told,
    /// otherwise only one.
    pub(crate) fn break_one(&mut self, both: bool) -> Option<(Party, Party)> {
        let open: Vec<usize> = (0..self.connections.len())
            .filter(|number| {
                let one = self.connections[*number].as_ref();
                one.is_some_and(|one| one.is_established && one.ends.iter().all(|end| end.is_open))
            })
            .collect();
        let number = *self.random.pick(&open)?;
        let parties =
            self.connections[number].as_ref().map(|one| [one.ends[0].party, one.ends[1].party])?;
        let first = self.random.below(2) as usize;
        self.fail(number, first, ErrorKind::ConnectionReset);
        if both {
            self.fail(number, 1 - first, ErrorKind::ConnectionReset);
        }
        Some((parties[0], parties[1]))
    }

    /// The machine of the process at the other end.
    pub(crate) fn machine_at_other_end(&self, number: usize, end: usize) -> Option<usize> {
        match self.connections[number].as_ref()?.ends[1 - end].party {
            Party::Host(machine) => Some(machine),
            Party::Client(_) | Party::Dispatcher(_) | Party::Gate(_) => None,
        }
    }

    /// The process on a machine has ended, so nobody accepts its waiting calls.
    pub(crate) fn process_gone(&mut self, machine: usize) {
        self.machines[machine].listens = false;
        self.machines[machine].epoch += 1;
        for number in std::mem::take(&mut self.machines[machine].backlog) {
            self.close(number, 1);
        }
    }

    /// Takes back what the process of `party` would have sent after it was killed at `died_at`, in
    /// the middle of its turn. The bytes never left, and the system closes the connection. Returns
    /// whether this was such a case.
    pub(crate) fn takes_back(&mut self, transit: &Transit, party: Party, died_at: u64) -> bool {
        let (Transit::Piece { connection, direction, sent_at, .. }
        | Transit::End { connection, direction, sent_at }) = transit
        else {
            return false;
        };
        let Some(one) = &self.connections[*connection] else { return false };
        if *sent_at <= died_at || one.ends[*direction].party != party {
            return false;
        }
        self.later(Transit::Reset { connection: *connection, end: 1 - *direction });
        true
    }
}

/// The address with this number, counted from 0. At first each machine has the address with its own
/// number.
pub(crate) fn address(place: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, place as u8 + 1], 3111))
}

/// The number of an address.
pub(crate) fn place_of(address: SocketAddr) -> usize {
    match address {
        SocketAddr::V4(address) => usize::from(address.ip().octets()[3]).saturating_sub(1),
        SocketAddr::V6(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn calm() -> Network {
        let weather = Weather { splits: 0, ..Weather::CALM };
        let mut network = Network::new(2, weather, Random::stream(1, "network"));
        for machine in &mut network.machines {
            (machine.is_up, machine.listens) = (true, true);
        }
        network
    }

    /// Carries out all events until `until`.
    fn pass(network: &mut Network, until: u64) {
        while let Some(place) = (0..network.transits.len()).min_by_key(|at| network.transits[*at].0)
            && network.transits[place].0 <= until
        {
            let (at, transit) = network.transits.swap_remove(place);
            network.now = at;
            network.happen(transit);
        }
        network.now = until;
    }

    #[test]
    fn the_end_of_a_process_is_noticed_in_spite_of_a_cut_link() {
        let (second, ack_timeout) = (1_000_000_000, 3_000_000_000);
        for heals in [false, true] {
            let mut network = calm();
            let number = network.call(Party::Host(0), 1, ack_timeout).unwrap();
            pass(&mut network, second);
            network.accept(1);
            network.set_ack_timeout(number, 1, ack_timeout);
            network.cut(1, 0, true);
            network.close(number, 1);
            pass(&mut network, 10 * second);
            network.cut(1, 0, false);
            pass(&mut network, 15 * second);
            assert!(network.has_connected(number).is_ok(), "nobody tells it");
            if heals {
                network.heal();
                pass(&mut network, 16 * second);
            } else {
                pass(&mut network, 10 * second + KEEPALIVE);
            }
            assert!(network.has_connected(number).is_err());
        }
    }
}
