//! Clients that share the client library's `Dispatcher`, as the tasks of a program share an `AsyncClient`.
//! Their requests are in flight together, on one connection.
//!
//! A dispatcher has neither sockets nor a clock, so this file is the loop around it:
//!
//! 1. A client leaves a [`Submission`], and [`World::dispatch_request`] gives that to the dispatcher.
//! 2. [`World::run_dispatcher`] runs the dispatcher then, whenever something happens on its socket, and when
//!    its timer is due. The dispatcher finds the leader and retries by itself.
//! 3. When a request ends, `run_dispatcher` hands the result back to the client.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use raft_client::{Ask, Dispatcher, Endpoint, Greeting, Options};
use raft_model::{StartNumber, Time};

use super::line::{Alarm, dial, endpoints};
use super::lookout::FedLookout;
use super::network::Party;
use super::outside::{SharedNetwork, Stream};
use super::queue::Event;
use super::random::Random;
use super::scenario::{Fault, Scenario};
use super::visitors::access;
use super::{World, journal};

/// How many dispatchers a world has, if it has any.
const DISPATCHERS: usize = 2;

/// How many of a thousand clients use one of them.
const USERS_PERMILLE: u64 = 750;

/// A request that a client gives to its dispatcher.
#[derive(Debug)]
pub(super) struct Submission {
    /// The number of that dispatcher.
    pub(super) dispatcher: usize,
    pub(super) ask: Ask,
    pub(super) timeout: Duration,
    /// The node to ask first, if the client wants another one than the last.
    pub(super) preferred: Option<Endpoint>,
}

/// A dispatcher, and the loop around it.
pub(super) struct SharedDispatcher {
    /// Its name in the simulated network, which wakes it for the events of its sockets.
    party: Party,
    /// The dispatcher returns each result with the tag of its request, which here is the index of the client.
    dispatcher: Dispatcher<Stream, usize>,
    /// Tells the dispatcher which node leads, if its own is silent.
    lookout: Arc<FedLookout>,
    /// The socket that is being connected. Once it is, the dispatcher owns it.
    dialing: Option<Stream>,
    /// How many requests haven't ended. This serves only to mark worlds in which requests overlap.
    requests: usize,
    /// It is set to the dispatcher's timer, or to an earlier time.
    alarm: Alarm,
}

/// The number of the dispatcher that the client with this index uses, if it uses one.
pub(super) fn dispatcher_of(scenario: &Scenario, index: usize) -> Option<usize> {
    let mut random = Random::stream(scenario.seed, &format!("dispatcher of client {index}"));
    let uses_one = scenario.has(Fault::Dispatchers) && random.permille(USERS_PERMILLE);
    uses_one.then(|| random.below(DISPATCHERS as u64) as usize)
}

impl SharedDispatcher {
    /// The dispatchers of a world.
    pub(super) fn all(scenario: &Scenario) -> Vec<SharedDispatcher> {
        let count = if scenario.has(Fault::Dispatchers) { DISPATCHERS } else { 0 };
        (0..count).map(|number| SharedDispatcher::new(scenario, number)).collect()
    }

    fn new(scenario: &Scenario, number: usize) -> SharedDispatcher {
        let mut random = Random::stream(scenario.seed, &format!("dispatcher {number}"));
        let options = Options::new(endpoints(scenario));
        let greeting = Greeting::new(Some("simulated"), StartNumber(random.next()));
        let greeting = greeting.with(&access(scenario));
        let lookout = Arc::new(FedLookout::default());
        let dispatcher =
            Dispatcher::with_lookout(options, greeting, random.next(), Some(lookout.clone()));
        SharedDispatcher {
            party: Party::Dispatcher(number),
            dispatcher,
            lookout,
            dialing: None,
            requests: 0,
            alarm: Alarm::default(),
        }
    }

    /// Reads, lets time pass, and sends.
    fn turn(&mut self, network: &SharedNetwork, now: Time) {
        self.finish_dialing();
        self.dispatcher.read();
        self.dispatcher.handle_timeout(now);
        while let Some(asked) = self.dispatcher.send(now) {
            // The dispatcher asks for a new connection, so it has given up the one being dialed.
            self.dialing = None;
            match dial(network, self.party, &asked.address) {
                Ok(stream) => self.dialing = Some(stream),
                Err(error) => self.dispatcher.dialed(Err(error)),
            }
        }
    }

    /// Hands the dispatcher the socket that is being connected, or its error, once the attempt has ended.
    fn finish_dialing(&mut self) {
        let Some(stream) = self.dialing.take() else { return };
        match stream.has_connected() {
            Ok(false) => self.dialing = Some(stream),
            // The peer poses as localhost, since without TLS the client sends its token only there.
            Ok(true) => self.dispatcher.dialed(Ok((stream, Ipv4Addr::LOCALHOST.into()))),
            Err(error) => self.dispatcher.dialed(Err(error)),
        }
    }
}

impl World {
    /// Passes on the request that a client has just made, if it has one for a dispatcher.
    pub(super) fn dispatch_request(&mut self, client: usize) {
        let submission = self.clients.get_mut(client).and_then(|client| client.submission.take());
        let Some(Submission { dispatcher: number, ask, timeout, preferred }) = submission else {
            return;
        };
        let shared = &mut self.dispatchers[number];
        if let Some(endpoint) = preferred {
            shared.dispatcher.prefer(&endpoint);
        }
        shared.dispatcher.submit(ask, client, Time::from_nanos(self.now), timeout);
        shared.requests += 1;
        if shared.requests > 1 {
            journal::mark("world", "requests share a dispatcher");
        }
        self.run_dispatcher(number);
    }

    /// Runs a dispatcher whose alarm has gone off. An alarm that was replaced meanwhile is ignored.
    pub(super) fn dispatcher_is_due(&mut self, number: usize, alarm: u64) {
        if self.dispatchers[number].alarm.number == alarm {
            self.steps += 1;
            self.dispatchers[number].alarm.clear();
            self.run_dispatcher(number);
        }
    }

    /// Gives a dispatcher a turn, and its clients their outcomes.
    pub(super) fn run_dispatcher(&mut self, number: usize) {
        self.dispatchers[number].lookout.feed(self.visible_leader());
        self.dispatchers[number].turn(&self.network, Time::from_nanos(self.now));
        while let Some((client, result)) = self.dispatchers[number].dispatcher.take_ended() {
            let shared = &mut self.dispatchers[number];
            shared.requests -= 1;
            let node = shared.dispatcher.endpoint().node;
            self.clients[client].dispatched(self.now, &mut self.history, node, result);
            self.plan_alarm(client);
            if let Some(finding) = self.clients[client].finding.take() {
                self.found(finding);
            }
        }
        self.plan_dispatcher(number);
    }

    /// Schedules the next run of a dispatcher, for when its timer is due.
    fn plan_dispatcher(&mut self, number: usize) {
        let shared = &mut self.dispatchers[number];
        let Some(timer) = shared.dispatcher.timer() else { return };
        let at = timer.as_nanos().max(self.now);
        if let Some(alarm) = shared.alarm.advance_to(at) {
            self.queue.push(at, Event::Dispatcher { number, alarm });
        }
    }
}
