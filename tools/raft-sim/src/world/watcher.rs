//! Watches all keys by the client library's own rules. The versions of the keys show whether a
//! change was missed or reported twice. Some watches also tell which entry created each key.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use raft_client::{
    Endpoint, Event, Finder, Greeting, KeyDetails, KeyEvent, KeyEventKind, Options, WatchEnd,
    WatchNext, Watching,
};
use raft_model::{Index, StartNumber, Time};
use raft_state::kv::{KeyRange, UNKNOWN_CREATION, WatchQuery};

use super::journal;
use super::line::{Alarm, Line, News, endpoint, unreachable};
use super::outside::SharedNetwork;
use super::random::Random;
use super::scenario::Scenario;
use super::visitors::access;

/// How long the watcher waits after its watch has ended, before it begins another one.
const PAUSE: Duration = Duration::from_millis(100);

/// What a watch has reported of a key.
#[derive(Clone, Copy, Debug)]
struct Reported {
    /// Its version; 0 if the key doesn't exist.
    version: u64,
    /// Which entry created it, if the watch tells that.
    created: Option<Index>,
}

/// A client that watches all keys.
pub(crate) struct Watcher {
    party: usize,
    options: Options,
    finder: Finder,
    greeting: Greeting,
    query: WatchQuery,
    rules: Watching,
    line: Option<Line>,
    /// The number of the last request for changes, and of the last request of any kind.
    request: u64,
    last_id: u64,
    /// Whether the watch has ended or hasn't begun.
    is_over: bool,
    /// Whether it has lost its connection since a change was reported.
    goes_on: bool,
    /// What was reported of each key last.
    keys: BTreeMap<Vec<u8>, Reported>,
    /// A change that can't follow the one before it.
    pub(crate) finding: Option<String>,
    pub(super) alarm: Alarm,
}

impl Watcher {
    /// Creates a watcher, which is the client `party` for the network.
    pub(crate) fn new(scenario: &Scenario, party: usize) -> Watcher {
        let mut random = Random::stream(scenario.seed, &format!("watcher {party}"));
        let numbers = 1..=scenario.nodes + scenario.spares;
        let endpoints: Vec<Endpoint> = numbers.map(endpoint).collect();
        let timeout = Duration::from_millis(random.spread(500, 5_000));
        let options = Options { timeout, ..Options::new(endpoints.clone()) };
        let mut details = Random::stream(scenario.seed, &format!("details for watcher {party}"));
        let query = WatchQuery { keys: KeyRange::all(), is_detailed: details.permille(500) };
        Watcher {
            party,
            rules: Watching::with(options.clone(), query.clone(), None),
            query,
            options,
            finder: Finder::new(endpoints, false, random.next()),
            greeting: Greeting::new(Some("simulated"), StartNumber(random.next()))
                .with(&access(scenario)),
            line: None,
            request: 0,
            last_id: 0,
            is_over: true,
            goes_on: false,
            keys: BTreeMap::new(),
            finding: None,
            alarm: Alarm::default(),
        }
    }

    /// Its time has come: begins a watch, or handles a timeout of the present one.
    pub(crate) fn handle_timeout(&mut self, network: &SharedNetwork) {
        if self.is_over {
            self.is_over = false;
            let now = Time::from_nanos(network.borrow().now);
            let next = self.rules.begin(&mut self.finder, now);
            self.follow(network, next);
        } else {
            self.handle_event(network, Event::TimePassed);
        }
    }

    /// Something has happened to the connection with this number.
    pub(crate) fn wakes(&mut self, network: &SharedNetwork, number: usize) {
        while let Some(line) = &mut self.line
            && let Some(news) = line.poll(number)
        {
            match news {
                News::Accepted => {
                    let node = line.accepted_by.as_ref();
                    let cluster = node.and_then(|node| Some((node.cluster?, node.epoch)));
                    let now = Time::from_nanos(network.borrow().now);
                    let next = self.rules.connected(&mut self.finder, now, cluster);
                    self.follow(network, next);
                }
                News::Reply(reply) if [self.request, self.last_id].contains(&reply.id) => {
                    self.handle_event(network, Event::Replied(reply.body));
                }
                News::Reply(_) => {}
                News::Ended(event) => self.lost(network, event),
            }
        }
    }

    fn lost(&mut self, network: &SharedNetwork, event: Event) {
        self.line = None;
        if let Event::Lost(_) = event {
            self.goes_on = !self.keys.is_empty();
        }
        self.handle_event(network, event);
    }

    fn handle_event(&mut self, network: &SharedNetwork, event: Event) {
        let now = Time::from_nanos(network.borrow().now);
        let next = self.rules.handle(&mut self.finder, now, event);
        self.follow(network, next);
    }

    fn follow(&mut self, network: &SharedNetwork, next: WatchNext) {
        let until = match next {
            WatchNext::Connect { endpoint, until } => {
                self.alarm.set(until.as_nanos());
                // The old connection is closed first.
                self.line = None;
                self.line = Line::open(network, self.party, endpoint, &self.greeting);
                if self.line.is_none() {
                    self.lost(network, unreachable());
                }
                return;
            }
            WatchNext::Send { until } => {
                self.send(network);
                until
            }
            WatchNext::Wait { until } => until,
            WatchNext::Pause { until } => {
                // No reply is expected during a pause.
                self.line = None;
                until
            }
            WatchNext::Told { told, until } => {
                journal::mark("world", "a watch is told");
                if mem::take(&mut self.goes_on) {
                    journal::mark("world", "a watch goes on");
                }
                for (event, details) in told.events.iter().zip(self.rules.take_details()) {
                    self.check_change(event, details.as_ref());
                }
                until
            }
            WatchNext::End(end) => {
                (self.line, self.is_over) = (None, true);
                if !matches!(end, WatchEnd::Failed(_)) {
                    self.keys.clear();
                    self.goes_on = false;
                    self.rules = Watching::with(self.options.clone(), self.query.clone(), None);
                }
                Time::from_nanos(network.borrow().now) + PAUSE
            }
        };
        self.alarm.set(until.as_nanos());
    }

    /// If the connection doesn't take the bytes, the next wake-up shows that it is lost.
    fn send(&mut self, network: &SharedNetwork) {
        self.last_id += 1;
        if !self.rules.is_listening() {
            self.request = self.last_id;
        }
        let Some(line) = &mut self.line else { return };
        self.rules.write_request(&mut line.channel, self.last_id);
        if let Some(event) = line.flush() {
            self.lost(network, event);
        }
    }

    /// Checks that a change can follow the last one of its key.
    fn check_change(&mut self, event: &KeyEvent, details: Option<&KeyDetails>) {
        let KeyEvent { index, key, kind } = event;
        let version = match kind {
            KeyEventKind::Put { version, .. } => *version,
            KeyEventKind::Deleted | KeyEventKind::Expired => 0,
        };
        let now = Reported { version, created: details.map(|details| details.created) };
        let before = self.keys.insert(key.clone(), now);
        // What there was before the watch began isn't known.
        let follows = before.is_none_or(|before| now.follows(before));
        let is_created_here = now.created.is_none_or(|created| created == *index);
        if !(follows && (is_created_here || version > 1)) && self.finding.is_none() {
            self.finding = Some(format!(
                "a watch was told of {now:?} of \"{}\" at entry {index}, after {before:?}",
                key.escape_ascii()
            ));
        }
    }
}

impl Reported {
    /// Whether one change can lead from `before` to this. Each write increases the version by one,
    /// and a deletion resets it. Until then, the key keeps its creation index.
    fn follows(self, before: Reported) -> bool {
        // Below feature level 5, the cluster forgets that index with the second write.
        let is_forgotten = self.version == 2 && self.created == Some(UNKNOWN_CREATION);
        let is_kept = before.created.is_none() || self.created == before.created || is_forgotten;
        match self.version {
            0 => before.version > 0,
            version => version == before.version + 1 && is_kept,
        }
    }
}
