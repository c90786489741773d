//! Runs programs, and commits what they have done.

use raft_node::kv::MAX_STEPS;

use super::batch::{AfterChange, AfterLookup, Changes, Class};
use super::clients::{ClientId, Stage};
use super::commit::Commit;
use super::program::{Gathered, Next, Program, Source};
use super::requests::Outcome;
use super::{Gate, Now};
use crate::redis::resp::Reply;

/// The most that programs write at once. An entry of the log has room for a little more.
const MAX_COMMIT_BYTES: usize = 8_000_000;

impl Gate {
    /// Lets a program begin, once the client's earlier commands are done. What the client sends at once
    /// goes with it.
    pub(super) fn program(&mut self, place: usize, source: Source) -> Outcome {
        if !self.takes_program(place, source.keys().len()) {
            return Outcome::Wait;
        }
        let client = &mut self.clients[place];
        if client.is_free() {
            let mut gathered = Box::<Gathered>::default();
            if matches!(source, Source::Queue(_)) {
                gathered.watched = std::mem::take(&mut client.watched);
            }
            client.stage = Stage::Gathering(gathered);
        }
        if let Stage::Gathering(gathered) = &mut client.stage {
            gathered.push(source);
        }
        Outcome::Begun
    }

    /// Whether a program with so many keys can begin now.
    pub(super) fn takes_program(&self, place: usize, keys: usize) -> bool {
        let client = &self.clients[place];
        match &client.stage {
            Stage::Free => true,
            Stage::Gathering(gathered) => gathered.has_room(keys) && client.watched.is_empty(),
            _ => false,
        }
    }

    /// Begins what a client has sent at once.
    pub(super) fn begin_gathered(&mut self, place: usize, now: Now) {
        let client = &mut self.clients[place];
        let Stage::Gathering(gathered) = &mut client.stage else { return };
        let gathered = std::mem::take(&mut **gathered);
        client.stage = Stage::Free;
        let timeout = self.settings.timeout;
        let is_alone = client.was_denied;
        let mut program = Box::new(Program::new(gathered, is_alone, now.time, timeout));
        let next = program.begin();
        self.advance(place, program, next, now);
    }

    /// Does what a program needs next.
    pub(super) fn advance(
        &mut self,
        place: usize,
        mut program: Box<Program>,
        next: Next,
        now: Now,
    ) {
        let id = self.clients[place].id;
        self.hold_surplus(place, &mut program);
        match next {
            Next::Done(replies) => self.finish_all(id, &replies),
            Next::First => {
                let next = program.keep_first();
                self.clients[place].singles += self.hold_surplus(place, &mut program);
                self.advance(place, program, next, now);
            }
            Next::Run => {
                self.clients[place].stage = Stage::Program(program);
                self.programs.push_back(id);
            }
            Next::Lookup(keys) => {
                let late_since = program.late_since(now.time);
                self.clients[place].stage = Stage::Program(program);
                let Some(since) = late_since else {
                    self.look_up(place, keys, true, AfterLookup::Continue, now);
                    return;
                };
                let at = self.new_lookups(place, since, true);
                self.outbox(place).lookups[at].is_rest = true;
                self.add_lookup(place, at, keys, AfterLookup::Continue);
            }
            Next::Wait(changes) => {
                let deadline = program.deadline;
                self.clients[place].stage = Stage::Program(program);
                self.outbox(place).wait(id, deadline, changes);
            }
        }
    }

    /// The requests whose parts were removed from the program begin anew, before those that follow. Returns
    /// how many they are.
    fn hold_surplus(&mut self, place: usize, program: &mut Program) -> usize {
        let requests = program.surplus();
        let count = requests.len();
        let client = &mut self.clients[place];
        if !requests.is_empty() {
            // If a transaction is being gathered, it began with one of them.
            client.queue = None;
        }
        requests.into_iter().rev().for_each(|request| client.held.push_front(request));
        count
    }

    /// Runs the next program whose keys were read. Returns false if there is none. Programs can take
    /// long, so the event loop does something else in between.
    pub(crate) fn run_program(&mut self, now: Now) -> bool {
        let Some(id) = self.programs.pop_front() else { return false };
        let Some(mut program) = self.client(id).and_then(|client| client.stage.program()) else {
            return true;
        };
        if now.time >= program.deadline {
            let text = "LOADING others keep changing these keys, or the gate is too busy; nothing was \
                        done, try again";
            self.finish_all(id, &program.failed(&Reply::Error(text.into())));
            return true;
        }
        match self.run(id.place, &mut program, now) {
            Ok(()) => {
                self.clients[id.place].stage = Stage::Program(program);
                // It holds its replies until the commit is answered.
                self.wake(id);
            }
            Err(next) => self.advance(id.place, program, next, now),
        }
        true
    }

    /// Runs a program, and adds what it has done to the changes that are sent next. The error is what it
    /// needs else.
    fn run(&mut self, place: usize, program: &mut Program, now: Now) -> Result<(), Next> {
        let (id, class) = (self.clients[place].id, program.class(now.time));
        let follows = if program.is_alone { None } else { Some(class) };
        let outbox = self.outbox(place);
        let mut commit = follows.map(|class| outbox.open_commit(class)).unwrap_or_default();
        let awaited = outbox.awaited(&program.read_set, class, follows.is_some()).map(Next::Wait);
        if program.has_lost_watch(&commit) {
            return Err(Next::Wait(commit.number));
        }
        // What changes keys would run in vain.
        if program.may_write()
            && let Some(wait) = awaited
        {
            return Err(wait);
        }
        commit.learn(&program.read_set);
        let write_set = match program.run(&commit, now.wall, &mut self.scripts) {
            // The others may have read older values. A program that needs no commit has to use its own.
            Err(Next::Done(_)) if !commit.clients.is_empty() => {
                let own = Commit { read_set: program.read_set.clone(), ..Commit::default() };
                let ran = program.run(&own, now.wall, &mut self.scripts);
                return ran.and(Err(Next::Wait(commit.number)));
            }
            ran => ran?,
        };
        if let Some(wait) = awaited {
            return Err(wait);
        }
        self.hold_surplus(place, program);
        commit.add(id, write_set);
        if commit.clients.len() == 1 && commit.size() > MAX_STEPS {
            return Err(program.shrink(&commit.write_set));
        }
        if let Some(error) = self.check_value(commit.longest_value()) {
            return Err(program.end(error));
        }
        self.add_commit(place, program, commit, now)
    }

    /// Adds what a program and those before it have done to the changes that are sent next.
    fn add_commit(
        &mut self,
        place: usize,
        program: &Program,
        mut commit: Commit,
        now: Now,
    ) -> Result<(), Next> {
        let class = program.class(now.time);
        if commit.clients.len() > 1 {
            let last = self.outbox(place).changes.back_mut().expect("it has the other programs");
            if !last.has_room_for(&commit) {
                // The program runs again, and others follow these changes.
                (last.is_closed, last.is_full) = (true, true);
                return Err(Next::Run);
            }
        }
        if commit.bytes() > MAX_COMMIT_BYTES {
            let text = "more is written than an entry of the log can hold; nothing was done";
            return Err(program.end(Reply::error(text)));
        }
        commit.complete().map_err(|error| program.end(Reply::error(error)))?;
        let batch = if commit.clients.len() > 1 {
            self.outbox(place).changes.back_mut().expect("it has the other programs")
        } else if class == Class::Fresh && !program.is_alone {
            self.begin_changes(place, commit.size(), commit.bytes(), now)
        } else {
            let alone = self.changes_alone(place, now.time);
            (alone.class, alone.is_full) = (class, program.is_alone);
            alone
        };
        if class == Class::Late {
            batch.since = batch.since.min(program.since);
        }
        batch.set_commit(commit);
        Ok(())
    }

    /// Whether [`Gate::run_program`] has something to do.
    pub(crate) fn has_programs(&self) -> bool {
        !self.programs.is_empty()
    }

    /// These changes were answered, so programs that have waited for that can go on. Those that are about to
    /// run have read the keys of these changes too early.
    pub(super) fn settle(&mut self, batch: &Changes) {
        let Some(user) = self.users.get_mut(batch.user) else { return };
        let (waiting, keys) = user.outbox.settle(batch.number);
        if !keys.is_empty() {
            for id in std::mem::take(&mut self.programs) {
                match self.client(id).map(|client| &mut client.stage) {
                    Some(Stage::Program(program)) if program.uses_any(&keys) => {
                        self.settled.push(id);
                    }
                    _ => self.programs.push_back(id),
                }
            }
        }
        self.settled.extend(waiting);
    }

    /// Looks up again what programs need that have waited for others. That happens at once, and not when
    /// programs may run again: otherwise those that have come meanwhile would overtake them.
    pub(super) fn look_up_again(&mut self, now: Now) {
        for id in std::mem::take(&mut self.settled) {
            let Some(mut program) = self.client(id).and_then(|client| client.stage.program())
            else {
                continue;
            };
            let next = program.refresh();
            self.advance(id.place, program, next, now);
        }
    }

    /// Whether this client has a program with several parts.
    fn has_parts(&mut self, id: ClientId) -> bool {
        let stage = self.client(id).map(|client| &client.stage);
        matches!(stage, Some(Stage::Program(program)) if program.has_parts())
    }

    /// The keys of a command can't be looked up. If it came with others, that may be because of them.
    pub(super) fn fail_lookup(&mut self, id: ClientId, error: &Reply, now: Now) {
        if self.has_parts(id)
            && let Some(program) = self.client(id).and_then(|client| client.stage.program())
        {
            return self.advance(id.place, program, Next::First, now);
        }
        self.finish(id, error);
    }

    /// The cluster has refused what programs have done. If there are several, or one with several parts,
    /// perhaps only one is the reason. Then each runs again, and is committed alone.
    pub(super) fn separate(&mut self, batch: &mut Changes) {
        batch.slots.retain(|slot| {
            let AfterChange::Commit(others) = &slot.then else { return true };
            if others.is_empty() && !self.has_parts(slot.client) {
                return true;
            }
            for id in slot.clients() {
                if let Some(Stage::Program(program)) = self.client(id).map(|it| &mut it.stage) {
                    program.is_alone = true;
                    self.settled.push(id);
                }
            }
            false
        });
    }
}
