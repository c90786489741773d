//! A request, and the events that a test reports to it.

use std::io;
use std::time::Duration;

use raft_model::{LogTime, Time};
use raft_state::kv::{Answer, Operation, Query};
use raft_wire::{Consistency, RefusalCode, ReplyBody};

use super::parts::{PUT, applied, doubt, endpoint, reason, refusal};
use crate::{
    Ask, Call, Doubt, Event, Failure, Finder, Lost, Next, Numbering, Options, Reason, Session,
    Unopened,
};

pub(super) const CHANGE: Operation<'static> = Operation::Put { key: b"k", value: b"v" };
pub(super) const TIMEOUT: Duration = Duration::from_secs(6);

/// Nodes at the ports 1 to 3, asked in this order, and a request to them.
pub(super) struct Asked {
    pub(super) options: Options,
    pub(super) finder: Finder,
    pub(super) now: Time,
    pub(super) deadline: Time,
    pub(super) call: Call,
    pub(super) next: Next,
}

pub(super) fn asked(ask: Ask) -> Asked {
    asked_with(ask, |_| {})
}

pub(super) fn asked_with(ask: Ask, change: impl FnOnce(&mut Options)) -> Asked {
    let mut options = Options { timeout: TIMEOUT, ..Options::new((1..=3).map(endpoint).collect()) };
    change(&mut options);
    Asked::begin(ask, options, 0, Time::from_nanos(1_000_000))
}

/// A request that was sent to the first node.
pub(super) fn sent(ask: Ask) -> Asked {
    let mut asked = asked(ask);
    assert_eq!(asked.sends_to(), 1);
    asked
}

impl Asked {
    pub(super) fn begin(ask: Ask, options: Options, seed: u64, now: Time) -> Asked {
        let mut finder = Finder::new(options.endpoints.clone(), options.fixed, seed);
        let (call, next) = Call::begin(ask, &options, &mut finder, now);
        Asked { deadline: now + options.timeout, options, finder, now, call, next }
    }

    pub(super) fn happens(&mut self, event: Event) {
        self.next = self.call.handle(&mut self.finder, self.now, event);
    }

    /// The port of the node to connect to now.
    #[track_caller]
    pub(super) fn connects_to(&self) -> u16 {
        match &self.next {
            Next::Connect { endpoint, .. } => endpoint.address.port,
            other => panic!("no connection, but {other:?}"),
        }
    }

    /// Sends the request to the next node. Returns the node's port.
    #[track_caller]
    pub(super) fn sends_to(&mut self) -> u16 {
        let port = self.connects_to();
        self.happens(Event::Connected);
        assert!(matches!(self.next, Next::Send { .. }), "{:?}", self.next);
        port
    }

    pub(super) fn is_refused(&mut self, code: RefusalCode) {
        self.happens(Event::Replied(refusal(code, None)));
    }

    /// A follower names the leader of a term.
    pub(super) fn is_referred(&mut self, term: u64, port: u16) {
        self.happens(Event::Replied(refusal(RefusalCode::NotLeader, Some((term, port)))));
    }

    pub(super) fn is_answered(&mut self, answer: &Answer<'_>) {
        self.happens(Event::Replied(applied(5, answer)));
    }

    pub(super) fn until(&self) -> Option<Time> {
        match self.next {
            Next::Connect { until, .. } | Next::Send { until } | Next::Pause { until } => {
                Some(until)
            }
            Next::End(_) => None,
        }
    }

    /// Lets the time pass until something is due. Returns how long that took.
    #[track_caller]
    pub(super) fn waits(&mut self) -> Duration {
        let until = self.until().expect("it goes on");
        let waited = until.since(self.now);
        self.now = until;
        self.happens(Event::TimePassed);
        waited
    }

    /// The node that was asked carries out the put, which ends the request.
    #[track_caller]
    pub(super) fn is_done(&mut self) {
        self.is_answered(&PUT);
        assert!(matches!(self.next, Next::End(Ok(ReplyBody::Done { .. }))), "{:?}", self.next);
    }

    #[track_caller]
    pub(super) fn failure(self) -> Failure {
        let Next::End(Err(failure)) = self.next else { panic!("no failure: {:?}", self.next) };
        failure
    }

    #[track_caller]
    pub(super) fn reason(self) -> Reason {
        reason(self.failure())
    }

    #[track_caller]
    pub(super) fn doubt(self) -> Doubt {
        doubt(self.failure())
    }
}

pub(super) fn write() -> Ask {
    Numbering::default().change(CHANGE).unwrap()
}

pub(super) fn numbered_write() -> Ask {
    let mut numbering = Numbering::default();
    numbering.begin(Session::new(b"s", LogTime(77)));
    numbering.change(CHANGE).unwrap()
}

pub(super) fn read() -> Ask {
    Ask::query(&Query::Get { keys: vec![b"k"] }, Consistency::Linearizable).unwrap()
}

pub(super) fn cut() -> Event {
    Event::Lost(Lost::Cut)
}

pub(super) fn connection_refused() -> Event {
    Event::Unopened(Unopened::Unreachable(io::Error::from(io::ErrorKind::ConnectionRefused)))
}
