//! The planned events, in the order of their times.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use raft_model::Member;

use super::drills::Outage;
use super::network::Transit;
use super::process::Death;

#[derive(Debug)]
pub(crate) enum Event {
    /// An event in the network.
    Transit(Transit),
    /// A process has a turn. It is cancelled if another one was planned since.
    Turn { machine: usize, turn: u64 },
    /// The log thread has finished its work.
    LogDone { machine: usize, epoch: u64 },
    /// The file thread has finished its work.
    FileDone { machine: usize, epoch: u64 },
    /// The executor thread has finished its job.
    JobDone { machine: usize, epoch: u64 },
    /// The snapshot thread has finished its job.
    SnapshotJobDone { machine: usize, epoch: u64 },
    /// A process starts, unless the machine has one.
    Start { machine: usize },
    /// A machine is emptied if it has this member's directory.
    Renew { machine: usize, member: Member },
    /// A process has read its disk.
    Started { machine: usize, epoch: u64 },
    /// A client is due to run. This is cancelled if another time was planned since.
    Client { client: usize, alarm: u64 },
    /// The same for a dispatcher.
    Dispatcher { number: usize, alarm: u64 },
    /// The same for a gate and its clients.
    Gate { number: usize, alarm: u64 },
    /// The next fault begins.
    Fault,
    /// A further fault begins.
    Trouble,
    /// The leader is to be replaced.
    Upset,
    /// The next drill begins.
    Drill,
    /// A link fails for a while.
    Outage(Outage),
    /// The next fault begins while a cluster forms.
    Bootstrap,
    /// A node of an earlier version is upgraded.
    Upgrade { machine: usize },
    /// A process ends at a chosen moment.
    Kill { machine: usize, epoch: u64, death: Death },
    /// One cut of a link ends.
    CutEnds { from: usize, to: usize },
    /// The duties of leaders are checked.
    LookAtLeaders,
    /// All faults end.
    Heal,
    /// The recovery of the cluster is checked.
    CheckUp,
}

/// The time of an event, and where it is stored. The earliest comes first; among events at the same
/// time, the one that was planned first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Planned {
    at: u64,
    number: u64,
    place: u32,
}

/// Events by time. Only small values are moved to keep the order; the events themselves stay in
/// place.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    order: BinaryHeap<Reverse<Planned>>,
    events: Vec<Option<Event>>,
    /// Unused places in `events`.
    free: Vec<u32>,
    planned: u64,
}

impl Queue {
    pub(crate) fn push(&mut self, at: u64, event: Event) {
        self.planned += 1;
        let place = match self.free.pop() {
            Some(place) => {
                self.events[place as usize] = Some(event);
                place
            }
            None => {
                self.events.push(Some(event));
                self.events.len() as u32 - 1
            }
        };
        self.order.push(Reverse(Planned { at, number: self.planned, place }));
    }

    pub(crate) fn pop(&mut self) -> Option<(u64, Event)> {
        while let Some(Reverse(Planned { at, place, .. })) = self.order.pop() {
            self.free.push(place);
            if let Some(event) = self.events[place as usize].take() {
                return Some((at, event));
            }
        }
        None
    }

    /// Removes network events that never happen.
    pub(crate) fn retain_transits(&mut self, mut keep: impl FnMut(&Transit) -> bool) {
        for event in &mut self.events {
            if let Some(Event::Transit(transit)) = event
                && !keep(transit)
            {
                *event = None;
            }
        }
    }
}
