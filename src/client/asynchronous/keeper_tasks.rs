//! Runs the lanes of an async client's [`Keeper`](crate::keeper::Keeper) as tasks.

use std::io;
use std::sync::Arc;
use std::task::{Wake, Waker};

use raft_model::Time;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::sleep_until;

use super::task::{AsyncSocket, await_or_pending, spawn_dial};
use crate::clock::Clock;
use crate::dispatcher::MemberList;
use crate::keeper::{KeeperHost, Lane};
use crate::{ClientSetup, Connection, Dispatcher};

#[derive(Debug)]
pub(super) struct TaskHost {
    pub(super) setup: ClientSetup,
    pub(super) members: Option<Arc<MemberList>>,
    pub(super) runtime: Handle,
    pub(super) clock: Clock,
}

impl KeeperHost for TaskHost {
    fn now(&self) -> Time {
        self.clock.now()
    }

    fn start(&self, lane: Lane) {
        let mut dispatcher = self.setup.new_dispatcher();
        self.members.iter().for_each(|members| dispatcher.follow_members(members));
        self.runtime.spawn(run_lane(lane, dispatcher, self.clock));
    }
}

#[derive(Default)]
struct Wakeup(Notify);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

async fn run_lane(mut lane: Lane, mut dispatcher: Dispatcher<AsyncSocket, u64>, clock: Clock) {
    let wakeup = Arc::new(Wakeup::default());
    let waker = Waker::from(Arc::clone(&wakeup));
    let mut dial_task = None;
    while let Some(wait) = lane.run(&mut dispatcher, &waker) {
        dial_task = wait.dial.map(|target| spawn_dial(target, clock)).or(dial_task);
        let socket = dispatcher.connection.as_ref().map(Connection::socket);
        tokio::select! {
            () = wakeup.0.notified() => {}
            () = sleep_until(clock.instant_at(wait.until).into()) => {}
            join_result = await_or_pending(dial_task.as_mut()) => {
                dial_task = None;
                let stream = join_result.map_err(io::Error::other).flatten();
                dispatcher.on_dialed(stream.and_then(AsyncSocket::new));
            }
            ready = await_or_pending(socket.map(AsyncSocket::ready)) => {
                if let Err(error) = ready {
                    dispatcher.close(error.into());
                }
            }
        }
        // A socket that is always ready would keep the thread from the application's tasks.
        tokio::task::coop::consume_budget().await;
    }
}
