//! What a feed asks the cluster, and what it does with the answers.

use std::task::Waker;

use raft_node::etcd::problem::Problem;
use raft_node::etcd::{Changes, Poll, Span};

use super::{Feed, Watch};
use crate::etcd::failure::is_transient;
use crate::etcd::watch::index::{Batch, Serial, revision_of};
use crate::etcd::watch::outbox::{Body, End, Message};

/// The most streams of a feed that catch up at a time.
const MAX_JOBS: usize = 8;

/// The most watches that share a job.
const MAX_JOB_WATCHES: usize = 1024;

pub(crate) struct Job {
    pub(crate) question: Question,
    /// The stream whose watches are behind, and those. `None` for the poll that follows the leader.
    behind: Option<(Serial, Vec<Serial>)>,
}

pub(crate) enum Question {
    Poll(Poll),
    /// Whether the user may read each of these.
    Check(Vec<Span>),
}

pub(crate) enum Outcome {
    Polled(Result<Changes, Problem>),
    /// The revision at which each span could be read.
    Checked(Vec<Result<u64, Problem>>),
}

impl Feed {
    /// The next thing to ask. If there is none, the waker is woken when there may be one.
    pub(crate) fn next_job(&mut self, waker: &Waker) -> Option<Job> {
        if !self.is_following && !self.watches.is_empty() {
            self.is_following = true;
            return Some(Job {
                question: Question::Poll(self.cover.poll(self.next)),
                behind: None,
            });
        }
        while self.jobs < MAX_JOBS
            && let Some(stream) = self.waiting.pop_front()
        {
            if let Some(job) = self.job_of(stream) {
                self.jobs += 1;
                return Some(job);
            }
            self.streams.entry(stream).and_modify(|stream| stream.is_scheduled = false);
        }
        self.worker = Some(waker.clone());
        None
    }

    /// A job for the watches of a stream that are furthest behind.
    fn job_of(&self, serial: Serial) -> Option<Job> {
        let stream = self.streams.get(&serial).filter(|stream| !stream.outbox.is_full())?;
        let oldest = stream.behind.iter().take(MAX_JOB_WATCHES);
        let oldest = oldest.filter_map(|(_, serial)| Some((*serial, self.watches.get(serial)?)));
        let (unchecked, mut chosen): (Vec<(Serial, &Watch)>, Vec<_>) =
            oldest.partition(|(_, watch)| watch.checked < self.rights_since);
        let question = if unchecked.is_empty() {
            // How far a node's history reaches depends on the first byte of the keys. The answer
            // "compacted" must hold for each watch of the poll.
            let first = chosen.first()?.1;
            chosen.retain(|(_, watch)| watch.keys.first_bytes() == first.keys.first_bytes());
            let keys = chosen.iter().fold(first.keys.clone(), |all, it| all.hull(&it.1.keys));
            let prev_kv = chosen.iter().any(|(_, watch)| watch.prev_kv);
            Question::Poll(Poll {
                from: first.next,
                spans: vec![keys.span()],
                prev_kv,
                is_in_step: false,
            })
        } else {
            chosen = unchecked;
            Question::Check(chosen.iter().map(|(_, watch)| watch.keys.span()).collect())
        };
        Some(Job { question, behind: Some((serial, chosen.iter().map(|it| it.0).collect())) })
    }

    pub(crate) fn finish(&mut self, job: Job, outcome: Outcome) {
        let watches = job.behind.as_ref().map(|(_, watches)| &watches[..]);
        match outcome {
            Outcome::Polled(Ok(changes)) => {
                let header = changes.header.clone().unwrap_or_default();
                self.saw(header.revision.cast_unsigned(), header.raft_term);
                self.note_rights(changes.rights);
                match (watches, job.question) {
                    (Some(watches), _) => self.catch_up(watches, &changes),
                    (None, Question::Poll(poll)) if poll.from == self.next => self.follow(&changes),
                    // All watches have left meanwhile, and the next one has begun later.
                    (None, _) => {}
                }
            }
            Outcome::Polled(Err(problem)) => self.fail(watches, &problem),
            Outcome::Checked(checks) => {
                for (serial, check) in watches.unwrap_or_default().iter().zip(checks) {
                    match check {
                        Ok(revision) => {
                            self.watches.entry(*serial).and_modify(|it| it.checked = revision);
                            self.move_to(*serial, 0);
                        }
                        Err(problem) => self.fail(Some(&[*serial]), &problem),
                    }
                }
            }
        }
        match job.behind {
            Some((stream, _)) => {
                self.jobs -= 1;
                self.streams.entry(stream).and_modify(|stream| stream.is_scheduled = false);
                self.attend(stream);
            }
            None => {
                self.is_following = false;
                self.asking.clone().into_iter().for_each(|stream| self.attend(stream));
            }
        }
    }

    /// A node leaves out what the user may not read. So if rights have changed, no watch goes on until
    /// it was checked again.
    fn note_rights(&mut self, since: u64) {
        if since <= self.rights_since {
            return;
        }
        self.rights_since = since;
        for serial in self.serials(|watch| watch.checked < self.rights_since) {
            if self.is_in_step(serial) {
                self.move_to(serial, self.next);
            }
        }
    }

    /// Hands changes to the watches that are in step.
    fn follow(&mut self, changes: &Changes) {
        if self.cover.has_grown() {
            return;
        }
        let from = self.next;
        let left_behind = if changes.compact_revision == 0 {
            self.next = from.max(changes.through + 1);
            let batch = Batch::new(&changes.events);
            let mut concerned = self.index.concerned(&batch);
            concerned.retain(|serial| !self.deliver(*serial, &batch));
            concerned
        } else {
            // The keys of some may have a longer history. Their own polls will tell.
            self.next = from.max(changes.compact_revision);
            let mut all = self.serials(|_| true);
            all.retain(|serial| self.is_in_step(*serial));
            all
        };
        left_behind.into_iter().for_each(|serial| self.move_to(serial, from));
    }

    fn catch_up(&mut self, watches: &[Serial], changes: &Changes) {
        let (batch, compact_revision) = (Batch::new(&changes.events), changes.compact_revision);
        for &serial in watches {
            let Some(watch) = self.watches.get(&serial) else { continue };
            if watch.next < compact_revision {
                self.end(serial, End { compact_revision, ..End::default() });
            } else if compact_revision == 0
                && watch.checked >= self.rights_since
                && self.deliver(serial, &batch)
            {
                self.move_to(serial, changes.through + 1);
            }
        }
    }

    /// Hands a watch its events of a batch. Returns false if its stream has no room for them.
    fn deliver(&mut self, serial: Serial, batch: &Batch) -> bool {
        let Some(watch) = self.watches.get_mut(&serial) else { return false };
        let stream = self.streams.get_mut(&watch.stream);
        let Some(stream) = stream.filter(|stream| !stream.outbox.is_full()) else { return false };
        let events = batch.select(&watch.keys, |event| watch.wants(event));
        if let Some(revision) = events.last().map(|last| revision_of(&last.event)) {
            let body = Body::Events { events, prev_kv: watch.prev_kv, fragment: watch.fragment };
            stream.outbox.push(Message { id: watch.id, revision, body });
            watch.quiet_ticks = watch.quiet_ticks.and(Some(0));
        }
        true
    }

    /// Ends these watches, or else all, unless the problem may pass. Clients such as etcd3gw don't
    /// notice the end of a watch, and would wait for ever.
    fn fail(&mut self, watches: Option<&[Serial]>, problem: &Problem) {
        if problem.is_outage() && watches.is_none() {
            self.lose_leader();
        } else if !is_transient(problem) {
            let all = || self.serials(|_| true).into_iter().collect();
            for serial in watches.map_or_else(all, <[Serial]>::to_vec) {
                self.end(serial, End { compact_revision: 0, reason: problem.text.clone() });
            }
        }
    }
}
