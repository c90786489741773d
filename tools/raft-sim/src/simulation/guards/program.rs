//! A program with one keeper. It runs the keeper's lanes and its own tasks only when they are woken,
//! so a missing wake-up shows.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem::take;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};

use raft_client::keeper::{Keeper, KeeperHost, Lane};
use raft_client::{ClientAuth, ClientError, ClientRequest, LeaderInfo, Options};
use raft_model::Time;
use raft_wire::ReplyBody;

use super::tasks;
use super::world::World;
use crate::simulation::Scenario;
use crate::simulation::clients::connection::{Timer, client_options};
use crate::simulation::clients::dispatchers::SharedDispatcher;
use crate::simulation::host::sim_io::SharedNetwork;
use crate::simulation::network::SocketOwner;
use crate::simulation::random::Random;

#[derive(Debug)]
struct HostState {
    now: u64,
    rng: Random,
    new_lanes: Vec<Lane>,
}

/// The mutex exists only because a keeper's host must be `Sync`.
#[derive(Clone, Debug)]
struct SimKeeperHost(Arc<Mutex<HostState>>);

impl SimKeeperHost {
    fn lock(&self) -> MutexGuard<'_, HostState> {
        self.0.lock().expect("a simulation stops at the first panic")
    }
}

impl KeeperHost for SimKeeperHost {
    fn now(&self) -> Time {
        Time::from_nanos(self.lock().now)
    }

    fn random(&self) -> u128 {
        self.lock().rng.next_u64().into()
    }

    fn start(&self, lane: Lane) {
        self.lock().new_lanes.push(lane);
    }
}

/// Whether a lane or a task must run.
struct WakeFlag(AtomicBool);

impl WakeFlag {
    fn raised() -> Arc<WakeFlag> {
        Arc::new(WakeFlag(AtomicBool::new(true)))
    }

    fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct SimLane {
    lane: Lane,
    link: SharedDispatcher<u64>,
    flag: Arc<WakeFlag>,
    run_at: u64,
}

type Task = (Pin<Box<dyn Future<Output = ()>>>, Arc<WakeFlag>);

/// What the tasks of a program can use.
pub(super) struct Env {
    pub(super) keeper: Arc<Keeper>,
    pub(super) world: Rc<RefCell<World>>,
    timers: RefCell<Vec<(u64, Waker)>>,
    plain_calls: RefCell<PlainCalls>,
}

/// The requests on the program's own connection, which bypass the keeper.
#[derive(Default)]
struct PlainCalls {
    last_tag: u64,
    unsent: Vec<(u64, ClientRequest)>,
    wakers: BTreeMap<u64, Waker>,
    results: BTreeMap<u64, Result<ReplyBody, ClientError>>,
}

impl Env {
    pub(super) fn now(&self) -> u64 {
        self.world.borrow().now
    }

    pub(super) async fn sleep(&self, duration: u64) {
        let (until, mut is_registered) = (self.now() + duration, false);
        poll_fn(|context| {
            if self.now() >= until {
                return Poll::Ready(());
            }
            if !std::mem::replace(&mut is_registered, true) {
                self.timers.borrow_mut().push((until, context.waker().clone()));
            }
            Poll::Pending
        })
        .await;
    }

    pub(super) async fn execute(&self, request: ClientRequest) -> Result<ReplyBody, ClientError> {
        let tag = {
            let mut calls = self.plain_calls.borrow_mut();
            calls.last_tag += 1;
            let tag = calls.last_tag;
            calls.unsent.push((tag, request));
            tag
        };
        poll_fn(|context| {
            let mut calls = self.plain_calls.borrow_mut();
            calls.wakers.insert(tag, context.waker().clone());
            calls.results.remove(&tag).map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

pub(super) struct Program {
    index: usize,
    options: Options,
    /// Binds all connections to one cluster.
    auth: ClientAuth,
    rng: Random,
    host: SimKeeperHost,
    env: Rc<Env>,
    tasks: Vec<Task>,
    lanes: Vec<SimLane>,
    plain_link: SharedDispatcher<u64>,
    pub(super) paused_until: u64,
    pub(super) timer: Timer,
}

impl Program {
    pub(super) fn new(scenario: &Scenario, index: usize, world: &Rc<RefCell<World>>) -> Program {
        let mut rng = Random::stream(scenario.seed, &format!("program {index}"));
        let names = Random::stream(rng.next_u64(), "names");
        let host = HostState { now: 0, rng: names, new_lanes: Vec::new() };
        let host = SimKeeperHost(Arc::new(Mutex::new(host)));
        // Without retries, calls fail at once in an outage, and the keeper must do the retrying.
        let options = Options { patient: rng.permille(700), ..client_options(scenario) };
        let keeper = Keeper::new(host.clone(), options.timeout);
        let (timers, plain_calls) = Default::default();
        let auth = ClientAuth::new().cluster_id(None);
        Program {
            plain_link: SharedDispatcher::with_auth(
                options.clone(),
                SocketOwner::Program(index),
                &auth,
                &mut rng,
            ),
            index,
            options,
            auth,
            rng,
            host,
            env: Rc::new(Env { keeper, world: Rc::clone(world), timers, plain_calls }),
            tasks: Vec::new(),
            lanes: Vec::new(),
            paused_until: 0,
            timer: Timer::default(),
        }
    }

    pub(super) fn start_tasks(&mut self) {
        if !self.tasks.is_empty() {
            self.env.world.borrow_mut().fail(format!("a call of program {} hangs", self.index));
        }
        for number in 0..self.rng.between(2, 7) {
            let (name, seed) = (format!("{}-{number}", self.index), self.rng.next_u64());
            self.tasks
                .push((Box::pin(tasks::run(Rc::clone(&self.env), name, seed)), WakeFlag::raised()));
        }
    }

    /// Runs until nothing is awake. Returns when to run next.
    pub(super) fn run(
        &mut self,
        network: &SharedNetwork,
        leader: Option<&LeaderInfo>,
        now: u64,
        ready_connection: Option<usize>,
    ) -> Option<u64> {
        for lane in &self.lanes {
            if lane.run_at <= now || ready_connection.is_some_and(|id| lane.link.has_dialed(id)) {
                Arc::clone(&lane.flag).wake();
            }
        }
        if now < self.paused_until {
            return Some(self.paused_until);
        }
        self.host.lock().now = now;
        let (due, later) = self.env.timers.take().into_iter().partition(|(at, _)| *at <= now);
        self.env.timers.replace(later);
        Vec::into_iter(due).for_each(|(_, waker): (u64, Waker)| waker.wake());
        // After a pause, a task may look at its guard before the keeper has run.
        if self.rng.flip_coin() {
            self.run_tasks();
        }
        loop {
            self.run_plain_link(network, leader, now);
            if !(self.run_lanes(network, leader, now) | self.run_tasks()) {
                break;
            }
        }
        let timers = Vec::from_iter(self.env.timers.borrow().iter().map(|(at, _)| *at));
        let plain_deadline = self.plain_link.dispatcher.next_deadline().map(Time::as_nanos);
        let deadlines =
            self.lanes.iter().map(|lane| lane.run_at).chain(timers).chain(plain_deadline);
        deadlines.min().map(|at| at.max(now + 1))
    }

    /// Returns whether any task has run.
    fn run_tasks(&mut self) -> bool {
        let mut has_run = false;
        self.tasks.retain_mut(|(task, flag)| {
            if !flag.take() {
                return true;
            }
            has_run = true;
            task.as_mut().poll(&mut Context::from_waker(&Arc::clone(flag).into())).is_pending()
        });
        has_run
    }

    /// Returns whether any lane has run.
    fn run_lanes(
        &mut self,
        network: &SharedNetwork,
        leader: Option<&LeaderInfo>,
        now: u64,
    ) -> bool {
        let new_lanes = take(&mut self.host.lock().new_lanes);
        for lane in new_lanes {
            let owner = SocketOwner::Program(self.index);
            let link =
                SharedDispatcher::with_auth(self.options.clone(), owner, &self.auth, &mut self.rng);
            self.lanes.push(SimLane { lane, link, flag: WakeFlag::raised(), run_at: now });
        }
        assert!(self.lanes.len() <= 2, "a keeper has two connections");
        let mut has_run = false;
        self.lanes.retain_mut(|SimLane { lane, link, flag, run_at }| {
            if !flag.take() {
                return true;
            }
            has_run = true;
            link.prepare(leader.cloned());
            let wait = lane.run(&mut link.dispatcher, &Arc::clone(flag).into());
            let Some(wait) = wait else { return false };
            *run_at = wait.until.as_nanos();
            if let Some(target) = wait.dial {
                link.start_dialing(network, &target);
                // The dial may have failed at once.
                Arc::clone(flag).wake();
            }
            true
        });
        has_run
    }

    fn run_plain_link(&mut self, network: &SharedNetwork, leader: Option<&LeaderInfo>, now: u64) {
        let mut calls = self.env.plain_calls.borrow_mut();
        let timeout = std::time::Duration::from_secs(2);
        for (tag, request) in calls.unsent.drain(..) {
            self.plain_link.dispatcher.submit(request, tag, Time::from_nanos(now), timeout);
        }
        self.plain_link.run_iteration(network, leader.cloned(), now);
        while let Some((tag, result)) = self.plain_link.dispatcher.take_completed() {
            calls.results.insert(tag, result);
            calls.wakers.remove(&tag).into_iter().for_each(Waker::wake);
        }
    }
}
