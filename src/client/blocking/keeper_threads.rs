//! Runs the [`Keeper`] of blocking locks. A lock is made from options, not from a client, so all
//! locks with the same options and credentials share a keeper.

use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Instant;

use mio::net::TcpStream;
use mio::{Events, Interest, Token};
use raft_model::Time;

use crate::clock::Clock;
use crate::dispatcher::MemberList;
use crate::keeper::{Keeper, KeeperHost, Lane};
use crate::{ClientSetup, DialRequest, Dispatcher, dial};

/// The keepers in this process. Each lives as long as a lock or one of its threads uses it.
static KEEPERS: Mutex<Vec<(ClientSetup, Clock, Weak<Keeper>)>> = Mutex::new(Vec::new());

const WAKER_TOKEN: Token = Token(0);
const SOCKET_TOKEN: Token = Token(1);

/// Returns the keeper for `setup` with its clock, and whether it existed already.
pub(super) fn shared_keeper(setup: &ClientSetup) -> (Arc<Keeper>, Clock, bool) {
    let mut keepers = KEEPERS.lock().unwrap_or_else(PoisonError::into_inner);
    keepers.retain(|(_, _, keeper)| keeper.strong_count() > 0);
    let matching = keepers
        .iter()
        .filter(|(other, ..)| other == setup && other.auth.shares_binding(&setup.auth));
    let mut running = matching.filter_map(|(_, clock, keeper)| Some((keeper.upgrade()?, *clock)));
    if let Some((keeper, clock)) = running.find(|(keeper, _)| !keeper.is_cluster_replaced()) {
        return (keeper, clock, true);
    }
    let (clock, members) = (Clock::start(), MemberList::new(setup.options.endpoints.clone()));
    let host = ThreadHost { setup: setup.with_own_binding(), members, clock };
    let keeper = Keeper::new(host, setup.options.timeout);
    keepers.push((setup.clone(), clock, Arc::downgrade(&keeper)));
    (keeper, clock, false)
}

pub(super) fn running_keepers() -> Vec<Arc<Keeper>> {
    let keepers = KEEPERS.lock().unwrap_or_else(PoisonError::into_inner);
    keepers.iter().filter_map(|(_, _, keeper)| keeper.upgrade()).collect()
}

#[derive(Debug)]
struct ThreadHost {
    setup: ClientSetup,
    members: Arc<MemberList>,
    clock: Clock,
}

impl KeeperHost for ThreadHost {
    fn now(&self) -> Time {
        self.clock.now()
    }

    fn start(&self, lane: Lane) {
        let (mut dispatcher, clock) = (self.setup.new_dispatcher(), self.clock);
        dispatcher.follow_members(&self.members);
        // After either error the lane is dropped, which fails its calls.
        let _ = thread::Builder::new()
            .name("locks".to_owned())
            .spawn(move || run_lane(lane, dispatcher, clock));
    }
}

struct PollWaker(mio::Waker);

impl Wake for PollWaker {
    fn wake(self: Arc<Self>) {
        // The lane also runs at its next heartbeat.
        let _ = self.0.wake();
    }
}

fn run_lane(
    mut lane: Lane,
    mut dispatcher: Dispatcher<TcpStream, u64>,
    clock: Clock,
) -> io::Result<()> {
    let (mut poll, mut events) = (mio::Poll::new()?, Events::with_capacity(2));
    let waker = Waker::from(Arc::new(PollWaker(mio::Waker::new(poll.registry(), WAKER_TOKEN)?)));
    let mut dialing = None;
    while let Some(wait) = lane.run(&mut dispatcher, &waker) {
        if let Some(target) = wait.dial {
            dialing = Some(start_dial(target, clock, waker.clone())?);
        }
        match poll.poll(&mut events, Some(wait.until.since(clock.now()))) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
        if let Some(stream) = dialing.as_ref().and_then(|receiver| receiver.try_recv().ok()) {
            dispatcher.on_dialed(stream.and_then(|stream| register(&poll, stream)));
        }
    }
    Ok(())
}

/// Dials on another thread, so that an unresponsive host can't keep the lane from a new leader.
fn start_dial(
    target: DialRequest,
    clock: Clock,
    waker: Waker,
) -> io::Result<Receiver<io::Result<std::net::TcpStream>>> {
    let (sender, receiver) = channel();
    thread::Builder::new().name("connect".to_owned()).spawn(move || {
        // Sending fails if the lane has switched to another node in the meantime.
        let _ = sender.send(dial(&target.address, clock.instant_at(target.deadline)));
        waker.wake();
    })?;
    Ok(receiver)
}

fn register(poll: &mio::Poll, stream: std::net::TcpStream) -> io::Result<(TcpStream, IpAddr)> {
    stream.set_nonblocking(true)?;
    let (peer_ip, mut stream) = (stream.peer_addr()?.ip(), TcpStream::from_std(stream));
    poll.registry().register(&mut stream, SOCKET_TOKEN, Interest::READABLE | Interest::WRITABLE)?;
    Ok((stream, peer_ip))
}

struct ThreadWaker(Thread);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs a future of a keeper on this thread. It is also polled once `wake_at` has passed.
pub(super) fn block_on<T>(wake_at: Option<Instant>, future: impl Future<Output = T>) -> T {
    thread_local! {
        // A keeper recognizes a waker that it has already, so a series of calls doesn't add more.
        static WAKER: Waker = Waker::from(Arc::new(ThreadWaker(thread::current())));
    }
    let new_waker = |_| Waker::from(Arc::new(ThreadWaker(thread::current())));
    let waker = WAKER.try_with(Waker::clone).unwrap_or_else(new_waker);
    let mut future = pin!(future);
    loop {
        let wake_at = wake_at.filter(|wake_at| Instant::now() < *wake_at);
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        match wake_at {
            Some(wake_at) => {
                thread::park_timeout(wake_at.saturating_duration_since(Instant::now()))
            }
            None => thread::park(),
        }
    }
}
