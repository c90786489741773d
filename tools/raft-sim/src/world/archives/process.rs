//! A process that uses the archive, and what it sees of the world.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use raft_archive::archiver::{Archiver, Event, Front, Leader, Outside, Settings, Sink};
use raft_archive::{Error, Lineage, Target, Upload, WallTime};
use raft_model::{SnapshotId, Time};
use raft_wire::{ArchiverStatus, KeptSnapshot, LogPart, LogQuestion};

use super::World;
use super::cluster::{Cluster, wall_time};
use super::scheduler::Scheduler;

const ROUND_TRIP: Duration = Duration::from_millis(2);

#[derive(Clone)]
pub(super) struct Process {
    world: Arc<Mutex<World>>,
    pub(super) scheduler: Scheduler,
    is_killed: Arc<AtomicBool>,
    /// Whether it sees the bucket as it is, without delays and refusals.
    pub(super) is_instant: bool,
}

/// It breaks with an outage, unless the client reconnects in time.
struct Connection {
    process: Process,
    outages: u64,
}

impl Process {
    /// The process of the faults and checks.
    pub(super) fn first(world: World) -> Process {
        let scheduler = world.scheduler.clone();
        Process {
            world: Arc::new(Mutex::new(world)),
            scheduler,
            is_killed: Arc::default(),
            is_instant: true,
        }
    }

    pub(super) fn spawn(&self, run: impl FnOnce(Process) + Send + 'static) -> Process {
        let process = Process { is_killed: Arc::default(), is_instant: false, ..self.clone() };
        let own = process.clone();
        self.scheduler.spawn(move || run(own));
        process
    }

    pub(super) fn run_archiver(self, settings: Settings) {
        let archiver = match Archiver::start(Box::new(self.clone()), self.target(), settings) {
            Ok(archiver) => Arc::new(archiver),
            Err(error) => return self.exit(&error),
        };
        for task in Archiver::TASKS {
            let (process, archiver) = (self.clone(), Arc::clone(&archiver));
            self.scheduler.spawn(move || process.exit(&task(&archiver)));
        }
    }

    fn exit(&self, error: &Error) {
        if !self.is_killed.load(Ordering::Relaxed) {
            self.world().found(format!("the archiver has exited: {error}"));
        }
    }

    /// From now on, all that it tries fails.
    pub(super) fn kill(&self) {
        self.is_killed.store(true, Ordering::Relaxed);
    }

    pub(super) fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().expect("nobody panics while holding it")
    }

    pub(super) fn target(&self) -> Target {
        Target::new("bucket", Arc::new(self.clone()), |count, job| (0..count).for_each(job))
    }

    pub(super) fn pause(&self, time: Duration) -> Result<(), Error> {
        self.scheduler.sleep(time);
        match self.is_killed.load(Ordering::Relaxed) {
            true => Err(Error::Outside { source: "killed".into(), is_fatal: true }),
            false => Ok(()),
        }
    }

    fn ask<T>(&self, answer: impl FnOnce(&mut Cluster, Time) -> T) -> Result<T, Error> {
        self.pause(ROUND_TRIP)?;
        let cluster = &mut self.world().cluster;
        cluster.is_up().then(|| answer(cluster, self.now())).ok_or(Error::NoLeader)
    }
}

impl Outside for Process {
    fn now(&self) -> Time {
        self.scheduler.now()
    }

    fn wall_time(&self) -> WallTime {
        wall_time(self.now())
    }

    fn sleep(&self, time: Duration) -> Result<(), Error> {
        self.pause(time)
    }

    fn find_leader(&self) -> Result<Box<dyn Leader>, Error> {
        let outages = self.ask(|cluster, _| cluster.outages)?;
        Ok(Box::new(Connection { process: self.clone(), outages }))
    }

    fn take_snapshot(&self) -> Result<KeptSnapshot, Error> {
        self.ask(Cluster::take_snapshot)
    }

    fn copy_snapshot(&self, id: SnapshotId, write: Sink<'_>) -> Result<(), Error> {
        if !self.ask(|cluster, _| cluster.has_snapshot(id))? {
            return Err(Error::NotYet("the snapshot is gone"));
        }
        let time = Duration::from_millis(self.world().random.spread(10, 15_000));
        self.pause(time)?;
        write(&id.hash.to_le_bytes())
    }

    fn report(&self, status: &(dyn Fn() -> ArchiverStatus + Sync)) {
        let _ = self.ask(|cluster, now| cluster.watch.note(now, status()));
    }

    fn encrypt<'a>(&self, upload: Box<dyn Upload + 'a>) -> io::Result<Box<dyn Upload + 'a>> {
        Ok(upload)
    }

    fn tell(&self, event: Event) {
        let mut world = self.world();
        world.note(|| format!("{event:?}"));
        match event {
            Event::Gap { .. } => world.mark("has a gap in its archive"),
            Event::Expired { .. } => world.mark("deletes expired archived files"),
            Event::Mended { .. } => world.mark("archives lost entries again"),
            Event::RolledBack { .. } if world.rollbacks == 0 => {
                world.found(format!("a false alarm: {event:?}"))
            }
            Event::RolledBack { .. } => world.mark("begins another timeline"),
            Event::Following { .. }
            | Event::Base { .. }
            | Event::Missing { .. }
            | Event::CaughtUp => {}
        }
    }
}

impl Connection {
    fn ask<T>(&mut self, answer: impl FnOnce(&Cluster, Time) -> T) -> Result<T, Error> {
        let (outages, answer) =
            self.process.ask(|cluster, now| (cluster.outages, answer(cluster, now)))?;
        let is_same = std::mem::replace(&mut self.outages, outages) == outages;
        (is_same || self.process.world().random.coin()).then_some(answer).ok_or(Error::NoLeader)
    }
}

impl Leader for Connection {
    fn lineage(&self) -> Lineage {
        Lineage::of(b"simulated")
    }

    fn front(&mut self) -> Result<Front, Error> {
        self.ask(Cluster::front)
    }

    fn log(&mut self, question: LogQuestion) -> Result<LogPart, Error> {
        self.ask(|cluster, _| cluster.answer(&question))
    }
}
