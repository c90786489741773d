//! What the programs do with their guards, and what they may rely on.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use raft_client::keeper::{KeyHandle, ManualLock, first_of};
use raft_client::{ClientError, ClientRequest};
use raft_model::Index;
use raft_state::kv::{
    Action, Command, Comparand, CompareOp, Condition, Operation, Response, TransactionBuilder,
};
use raft_wire::ReplyBody;

use super::program::Env;
use super::world::{MAX_CALM_DELAY, MAX_RESTORE_NOTICE_TIME, SHARED_LOCKS};
use super::{MILLISECOND, SECOND};
use crate::simulation::random::Random;
use crate::simulation::report::recorder;

/// How often a task looks at its guard. A guard's margin for clock drift is at least twice that.
const CHECK_INTERVAL: u64 = 50 * MILLISECOND;

struct Task {
    env: Rc<Env>,
    /// The name of a key and of a lock that only this task uses.
    name: String,
    rng: Random,
}

/// Runs one task until the world stops.
pub(super) async fn run(env: Rc<Env>, name: String, seed: u64) {
    let mut task = Task { env, name, rng: Random::stream(seed, "task") };
    let role = task.rng.below(10);
    while !task.must_stop() {
        let ttl = Duration::from_nanos(task.rng.log_uniform(SECOND, 600 * SECOND));
        match role {
            0..3 => task.register(ttl).await,
            3..5 => task.take_own_lock(ttl).await,
            5..7 => task.take_shared_lock(ttl).await,
            7..9 => task.take_manual_lock(ttl).await,
            _ => task.vandalize().await,
        }
        // Most retries follow at once.
        let pause = task.rng.log_uniform(MILLISECOND, SECOND) * task.rng.below(2);
        task.env.sleep(pause).await;
    }
}

/// The roles.
impl Task {
    async fn register(&mut self, ttl: Duration) {
        let (env, key) = (Rc::clone(&self.env), self.name.clone());
        let started_at = env.now();
        match self.maybe_cancel(env.keeper.put_ephemeral(key.as_bytes(), b"", ttl)).await {
            Some(Ok(guard)) => {
                self.check_prompt(started_at);
                return self.hold(guard, ttl).await;
            }
            Some(Err(error)) => self.on_error(started_at, &error).await,
            None => {}
        }
        // What the call has left behind must not harm a write on another connection either.
        let put = Operation::Put { key: key.as_bytes(), value: b"plain" };
        let applied = env.world.borrow().applied_index();
        if self.rng.flip_coin()
            && let Some(index) = self.write_unless_changed(put, applied).await
        {
            env.sleep(self.rng.log_uniform(MILLISECOND, 3 * SECOND)).await;
            let mut world = env.world.borrow_mut();
            if world.mod_index(key.as_bytes()) != Some(index) && !world.deleted.contains(&index) {
                world.fail(format!("an earlier call has undone the put of {key} at {index}"));
            }
        }
    }

    /// Nothing but this task's earlier calls can keep it from the lock.
    async fn take_own_lock(&mut self, ttl: Duration) {
        let (env, name) = (Rc::clone(&self.env), format!("own-{}", self.name));
        let (started_at, waits) = (env.now(), self.rng.flip_coin());
        let call = async {
            if waits {
                env.keeper.lock(name.as_bytes(), b"", ttl).await.map(Some)
            } else {
                env.keeper.try_lock(name.as_bytes(), b"", ttl).await
            }
        };
        match self.maybe_cancel(call).await {
            Some(Ok(Some(guard))) => {
                self.check_prompt(started_at);
                env.world.borrow_mut().on_granted(&name, &guard);
                self.hold(guard, ttl).await;
            }
            Some(Ok(None)) => self.fail("finds its own lock taken".to_owned()),
            Some(Err(error)) => self.on_error(started_at, &error).await,
            None => {}
        }
    }

    async fn take_shared_lock(&mut self, ttl: Duration) {
        let (env, name) = (Rc::clone(&self.env), self.shared_lock());
        let started_at = env.now();
        match self.maybe_cancel(env.keeper.lock(name.as_bytes(), b"", ttl)).await {
            Some(Ok(guard)) => {
                env.world.borrow_mut().on_granted(name, &guard);
                self.hold(guard, ttl).await;
            }
            Some(Err(error)) => self.on_error(started_at, &error).await,
            None => {}
        }
    }

    /// Makes the calls of a blocking program, which can't cancel them.
    async fn take_manual_lock(&mut self, ttl: Duration) {
        let (env, name) = (Rc::clone(&self.env), self.shared_lock());
        let started_at = env.now();
        let mut lock = match ManualLock::enqueue(&env.keeper, name.as_bytes(), b"", ttl).await {
            Ok(lock) => lock,
            Err(error) => return self.on_error(started_at, &error).await,
        };
        self.check_prompt(started_at);
        loop {
            let max_wait = self.rng.log_uniform(MILLISECOND, 2 * SECOND);
            match lock.acquire(self.rng.permille(800).then(|| env.sleep(max_wait))).await {
                Ok(true) => break,
                Ok(false) => {}
                Err(error) => self.on_error(started_at, &error).await,
            }
            if self.must_stop() || self.rng.permille(200) {
                return;
            }
        }
        env.world.borrow_mut().on_granted(name, lock.key());
        let mut holding = self.start_holding(ttl);
        while self.keeps_holding(lock.key(), &mut holding) {
            if lock.needs_renewal() {
                let _ = lock.renew().await;
            }
            env.sleep(holding.next_check_in(env.now())).await;
        }
        let _ = lock.release().await;
    }

    /// Deletes somebody's key, or writes one that only looks like a waiter.
    async fn vandalize(&mut self) {
        self.env.sleep(self.rng.log_uniform(100 * MILLISECOND, 3 * SECOND)).await;
        let keys = Vec::from_iter(self.env.world.borrow().keys(b""));
        if self.rng.permille(200) {
            let key = format!("{}/lock-{:016x}", self.shared_lock(), self.rng.below(3));
            let put = Operation::Put { key: key.as_bytes(), value: b"" };
            self.write_unless_changed(put, Index::ZERO).await;
        } else if let Some((index, key)) = self.rng.pick(&keys) {
            self.env.world.borrow_mut().on_deleting(*index);
            self.write_unless_changed(Operation::Delete { key }, *index).await;
        }
    }
}

/// A guard in use.
struct Holding {
    ttl: u64,
    until: u64,
    /// When the key was first seen to be gone.
    gone_at: Option<u64>,
}

impl Holding {
    fn next_check_in(&self, now: u64) -> u64 {
        self.until.checked_sub(now).map_or(CHECK_INTERVAL, |left| left.clamp(1, CHECK_INTERVAL))
    }
}

/// The steps and checks that the roles share.
impl Task {
    fn must_stop(&self) -> bool {
        let world = self.env.world.borrow();
        world.is_stopping || world.restored_at.is_some()
    }

    fn shared_lock(&mut self) -> &'static str {
        self.rng.pick(&SHARED_LOCKS).expect("there are locks")
    }

    fn fail(&self, message: String) {
        self.env.world.borrow_mut().fail(format!("task {} {message}", self.name));
    }

    /// Runs a call, but may cancel it after some time, or when it is polled for the nth time.
    async fn maybe_cancel<T>(&mut self, call: impl Future<Output = T>) -> Option<T> {
        let mut polls_left =
            if self.rng.permille(300) { self.rng.between(1, 14) } else { u64::MAX };
        let has_timeout = self.rng.permille(300);
        let timeout = if has_timeout { self.rng.log_uniform(100_000, 3 * SECOND) } else { 0 };
        let stop = async {
            self.env.sleep(timeout).await;
            while !has_timeout && !self.must_stop() {
                self.env.sleep(SECOND).await;
            }
        };
        let mut call = pin!(first_of(stop, call));
        let result = poll_fn(|context| match polls_left.checked_sub(1) {
            None => Poll::Ready(None),
            Some(fewer) => {
                polls_left = fewer;
                call.as_mut().poll(context)
            }
        });
        result.await.or_else(|| {
            recorder::mark("world", "guard call cancelled");
            None
        })
    }

    fn check_prompt(&self, started_at: u64) {
        let elapsed = self.env.now() - started_at;
        if self.env.world.borrow().is_calm_since(started_at) && elapsed > MAX_CALM_DELAY {
            self.fail(format!("waits for {} ms in a healthy cluster", elapsed / MILLISECOND));
        }
    }

    async fn on_error(&self, started_at: u64, error: &ClientError) {
        recorder::mark("world", "guard call failed");
        let is_explained = {
            let world = self.env.world.borrow();
            !world.is_calm_since(started_at)
                || error.is_session_ended() && world.last_deletion_at >= started_at
        };
        if !is_explained {
            self.fail(format!("gets an error from a healthy cluster: {error}"));
        }
        // Some errors take no time.
        self.env.sleep(MILLISECOND).await;
    }

    fn start_holding(&mut self, ttl: Duration) -> Holding {
        let longest = if self.rng.permille(200) { 10 * SECOND } else { 100 * MILLISECOND };
        let until = self.env.now() + self.rng.below(longest);
        Holding { ttl: ttl.as_nanos() as u64, until, gone_at: None }
    }

    /// Uses a guard for a while, and then drops or releases it.
    async fn hold(&mut self, guard: KeyHandle, ttl: Duration) {
        let mut holding = self.start_holding(ttl);
        while self.keeps_holding(&guard, &mut holding) {
            first_of(guard.lost(), self.env.sleep(holding.next_check_in(self.env.now()))).await;
        }
        if guard.alive_until().is_none() {
            self.env.sleep(self.rng.log_uniform(MILLISECOND, SECOND)).await;
            if guard.alive_until().is_some() {
                self.fail("has a guard that was lost, and no longer is".to_owned());
            }
        }
        if self.rng.flip_coin() {
            self.maybe_cancel(guard.release()).await;
        }
    }

    /// Compares what a guard says with the cluster's state. Returns whether to keep the guard.
    fn keeps_holding(&self, guard: &KeyHandle, holding: &mut Holding) -> bool {
        let (world, index) = (self.env.world.borrow(), guard.written_at());
        let (now, is_alive) = (world.now, guard.alive_until().is_some());
        let was_deleted = world.deleted.contains(&index);
        if world.mod_index(guard.key()) != Some(index) {
            holding.gone_at.get_or_insert(now);
        }
        let problem = match (world.restored_at, holding.gone_at) {
            (Some(at), _) if is_alive => {
                (now > at + MAX_RESTORE_NOTICE_TIME).then_some("survives a restore")
            }
            (Some(_), _) => {
                recorder::mark("world", "guard lost in a restore");
                None
            }
            (_, Some(_)) if is_alive && !was_deleted => Some("is gone, but not reported as lost"),
            (_, Some(at)) if is_alive && world.is_calm_since(at) => {
                (now > at + holding.ttl / 3 + MAX_CALM_DELAY).then_some("survives its next renewal")
            }
            _ if !is_alive && !was_deleted => {
                recorder::mark("world", "guard lost in an outage");
                world.calm_since.map(|_| "is lost in a healthy cluster")
            }
            _ => None,
        };
        let is_needed = world.restored_at.is_some() || now < holding.until && !world.is_stopping;
        drop(world);
        if let Some(problem) = problem {
            self.fail(format!(
                "has the key {} of {index}, which {problem}",
                guard.key().escape_ascii()
            ));
        }
        is_alive && is_needed
    }

    /// Writes unless the key has changed after the entry `index`, so that an attempt with an unknown
    /// outcome does no harm later. Returns the entry if the write is known to have taken place.
    async fn write_unless_changed(&self, operation: Operation<'_>, index: Index) -> Option<Index> {
        let (mut builder, operand) =
            (TransactionBuilder::default(), Comparand::ModIndex(index.next()));
        builder.require(&Condition { key: operation.key(), sign: CompareOp::Less, operand });
        let transaction = builder.then_do(&Action::Change(operation)).transaction().ok()?;
        let request = ClientRequest::command(&Command::Transact { session: None, transaction });
        let ReplyBody::Done { at, answer } = self.env.execute(request.ok()?).await.ok()? else {
            return None;
        };
        let is_matched =
            matches!(Response::decode(&answer), Ok(Response::Transacted { matched: true, .. }));
        (is_matched && self.env.world.borrow().restored_at.is_none()).then_some(at.index)
    }
}
