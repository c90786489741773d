//! Commands that must see keys before they can change them: some single ones, transactions that read,
//! and scripts.
//!
//! A program runs on keys that were read, and its changes are committed in one transaction that
//! compares these keys. If somebody has changed one of them, the program runs again. So it has the
//! effect of running alone, and no script enters the log. Programs of several clients share a [`Commit`].
//! What a client sends at once is one program with several parts.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use raft_node::kv::{MAX_KEYS, MAX_STEPS};
use raft_node::model::{LogTime, Time};

use super::batch::Class;
use super::commit::Commit;
use crate::redis::command::{Command, Missing, ReadSet, Record, View, WriteSet, execute};
use crate::redis::resp::{Reply, Request};
use crate::redis::script::{Halt, Invocation, Script, Scripts, Start};

/// Commands, transactions and scripts of a client that are under way.
#[derive(Debug)]
pub(crate) struct Program {
    parts: Vec<Source>,
    /// The requests to which the parts belong.
    requests: Vec<Request>,
    /// Keys that must be as they were, or nothing is done.
    watched: Vec<(Bytes, Option<Record>)>,
    pub(super) read_set: ReadSet,
    /// Whether it is committed alone, since a shared commit or the client's last command was refused.
    pub(super) is_alone: bool,
    /// The keys as they were for a commit that was in vain.
    failed: ReadSet,
    /// Whether others have changed its keys before a commit.
    has_lost: bool,
    /// Log time when the keys were read.
    read_at: LogTime,
    /// How many answers the read set comes from. Those of a single one are as of one index.
    answers: usize,
    /// Whether some keys came in several answers, since one has no room for their values.
    is_torn: bool,
    /// The keys that are being looked up.
    wanted: Vec<Bytes>,
    /// What the client gets if the commit succeeds, one for each part.
    replies: Vec<Reply>,
    pub(super) deadline: Time,
    pub(super) since: Time,
}

#[derive(Debug)]
pub(super) enum Source {
    One(Command),
    /// What came between `MULTI` and `EXEC`.
    Queue(Vec<Queued>),
    Script(Invocation),
    /// `SCRIPT LOAD`. To compile a script can take as long as to run one.
    Load(Rc<Script>),
}

/// What a client has sent at once, before it begins.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    /// The keys that the first part watches, as they were.
    pub(super) watched: Vec<(Bytes, Option<Record>)>,
    pub(super) parts: Vec<Source>,
    pub(super) requests: Vec<Request>,
    /// How many keys the parts name.
    keys: usize,
}

/// The most parts of a program.
const MAX_PARTS: usize = 256;

/// After this processor time, the parts of a program that have run are enough for one turn.
const PARTS_TIME: Duration = Duration::from_millis(5);

/// The most bytes of values that a command, a transaction or a script reads, and the most that a
/// transaction answers and writes.
pub(super) const MAX_VALUES_BYTES: usize = 64 << 20;

/// The same if a program has several parts. What reads or answers more goes alone, so that a client isn't
/// sent much more than it reads.
const MAX_PARTS_BYTES: usize = 1 << 20;

/// A part of a transaction.
#[derive(Debug)]
pub(super) enum Queued {
    Command(Command),
    Script(Invocation),
    /// A script that is missing, or what passes a limit that Redis doesn't have. Nothing is done.
    Refused(Reply),
}

impl Queued {
    pub(super) fn keys(&self) -> Vec<Bytes> {
        match self {
            Queued::Command(command) => command.keys(),
            Queued::Script(script) => script.keys.clone(),
            Queued::Refused(_) => Vec::new(),
        }
    }

    fn run(&self, view: &mut View<'_>, scripts: &mut Scripts, start: Start) -> Result<Reply, Halt> {
        match self {
            Queued::Command(command) => Ok(execute(command, view)?),
            Queued::Script(script) => scripts.run(script, view, start),
            Queued::Refused(error) => Err(Halt::Limit(error.clone())),
        }
    }
}

/// What a program needs next.
#[derive(Debug)]
pub(super) enum Next {
    /// That it runs, when it is its turn.
    Run,
    /// These keys, with their values.
    Lookup(Vec<Bytes>),
    /// The outcome of the changes with this number, which earlier programs have made to the same keys.
    Wait(u64),
    /// Nothing: these are the replies.
    Done(Vec<Reply>),
    /// That only its first part is carried out. The others are begun anew, one by one.
    First,
}

impl Source {
    pub(super) fn keys(&self) -> Vec<Bytes> {
        match self {
            Source::One(command) => command.keys(),
            Source::Queue(commands) => commands.iter().flat_map(Queued::keys).collect(),
            Source::Script(script) => script.keys.clone(),
            Source::Load(_) => Vec::new(),
        }
    }

    /// Whether the next part begins something new, and isn't between `MULTI` and `EXEC`.
    const fn ends_request(&self) -> bool {
        !matches!(self, Source::One(Command::Answer(_)))
    }

    fn run(&self, view: &mut View<'_>, scripts: &mut Scripts) -> Result<Reply, Missing> {
        let ran = match self {
            Source::One(command) => return execute(command, view),
            Source::Queue(commands) => run_all(commands, view, scripts),
            Source::Script(script) => scripts.run(script, view, Start::now()),
            Source::Load(script) => return Ok(scripts.compile(script)),
        };
        ran.or_else(|halt| match halt {
            Halt::Missing => Err(Missing),
            Halt::Limit(error) => {
                view.undo_all();
                Ok(error)
            }
        })
    }
}

impl Gathered {
    /// Whether more can be added.
    pub(super) const fn is_open(&self) -> bool {
        self.parts.len() < MAX_PARTS
    }

    /// Whether a part with so many keys fits.
    pub(super) const fn has_room(&self, keys: usize) -> bool {
        self.watched.is_empty() && self.keys + keys <= MAX_STEPS
    }

    pub(super) fn push(&mut self, part: Source) {
        self.keys += part.keys().len();
        self.parts.push(part);
    }
}

impl Program {
    pub(super) fn new(
        gathered: Gathered,
        is_alone: bool,
        since: Time,
        timeout: Duration,
    ) -> Program {
        Program {
            parts: gathered.parts,
            requests: gathered.requests,
            watched: gathered.watched,
            read_set: ReadSet::new(),
            is_alone,
            failed: ReadSet::new(),
            has_lost: false,
            read_at: LogTime(0),
            answers: 0,
            is_torn: false,
            wanted: Vec::new(),
            replies: Vec::new(),
            deadline: since + timeout,
            since,
        }
    }

    /// Since when its next lookup counts, if the program has taken half of its time. Then it goes alone:
    /// what goes with others gets the whole time again.
    pub(super) fn late_since(&self, now: Time) -> Option<Time> {
        (now.since(self.since) > self.deadline.since(now)).then_some(self.since)
    }

    /// With which others it is committed.
    pub(super) fn class(&self, now: Time) -> Class {
        match self.late_since(now) {
            Some(_) => Class::Late,
            None if self.has_lost => Class::Beaten,
            None => Class::Fresh,
        }
    }

    /// What is needed first.
    pub(super) fn begin(&mut self) -> Next {
        let mut keys: Vec<Bytes> = self.watched.iter().map(|(key, _)| key.clone()).collect();
        keys.extend(self.parts.iter().flat_map(Source::keys));
        self.look_up_all(keys)
    }

    /// Continues with the keys that were looked up, in their order.
    pub(super) fn found(&mut self, records: Vec<Option<Record>>, log_time: LogTime) -> Next {
        let found = std::mem::take(&mut self.wanted).into_iter().zip(records);
        for (key, record) in found {
            let before = self.failed.remove(&key);
            self.has_lost |= before.is_some_and(|it| !is_same(it.as_ref(), record.as_ref()));
            self.read_set.insert(key, record);
        }
        self.read_at = log_time;
        self.answers += 1;
        let is_changed = |(key, before): &(Bytes, Option<Record>)| {
            self.read_set.get(key).is_some_and(|now| !is_same(now.as_ref(), before.as_ref()))
        };
        if self.watched.iter().any(is_changed) {
            return self.end(Reply::NullArray);
        }
        if self.is_too_large() {
            return self.end(Reply::error("the values of these keys are too long together"));
        }
        Next::Run
    }

    /// The keys that come next were read at several moments. So the program has to commit, even if it
    /// changes nothing: that compares them.
    pub(super) const fn tear(&mut self) {
        self.is_torn = true;
    }

    /// Continues after the commit. If a key had changed, nothing was done, and everything begins
    /// anew.
    pub(super) fn committed(&mut self, is_done: bool) -> Next {
        if is_done {
            return Next::Done(std::mem::take(&mut self.replies));
        }
        self.failed = self.read_set.clone();
        self.begin_again()
    }

    /// Looks up all keys anew, as of one moment.
    fn begin_again(&mut self) -> Next {
        let keys = self.read_set.keys().cloned().collect();
        self.look_up_all(keys)
    }

    /// Looks up these keys, and forgets what was read and replied before.
    fn look_up_all(&mut self, keys: Vec<Bytes>) -> Next {
        self.read_set.clear();
        self.replies.clear();
        self.answers = 0;
        self.is_torn = false;
        self.look_up(keys)
    }

    /// About how much memory the values take that were read.
    pub(super) fn held_bytes(&self) -> usize {
        let read: usize = self.read_set.values().flatten().map(|record| record.value.len()).sum();
        read + self.replies.iter().map(Reply::bytes).sum::<usize>()
    }

    pub(super) fn look_up(&mut self, mut keys: Vec<Bytes>) -> Next {
        keys.sort_unstable();
        keys.dedup();
        if keys.len() + self.read_set.len() > MAX_KEYS as usize {
            return self.too_many_keys();
        }
        if keys.is_empty() {
            return Next::Run;
        }
        self.wanted.clone_from(&keys);
        Next::Lookup(keys)
    }

    /// Runs on the keys that were read, as the programs before it have left them. Returns what is to be
    /// committed, or what the program needs else.
    pub(super) fn run(
        &mut self,
        before: &Commit,
        wall: i64,
        scripts: &mut Scripts,
    ) -> Result<WriteSet, Next> {
        let began = Start::now();
        let mut write_set = before.write_set.clone();
        // Keys from several answers are of different moments. Only a commit, which compares them
        // all at one index, shows that they existed together.
        let mut must_commit = self.answers > 1 || self.is_torn;
        let mut missing = Vec::new();
        self.replies.clear();
        for at in 0..self.parts.len() {
            let part = &self.parts[at];
            let mut view = View::after(&write_set, &before.read_set, self.read_at, wall);
            if let Ok(reply) = part.run(&mut view, scripts) {
                must_commit |= view.must_commit;
                write_set = view.into_write_set();
                self.replies.push(reply);
            } else if view.missing.is_empty() {
                // An earlier part or program has changed the key, and must be committed first.
                return Err(if at > 0 { Next::First } else { Next::Wait(before.number) });
            } else if at > 0 && self.read_set.len() + missing.len() + view.missing.len() > MAX_STEPS
            {
                self.keep_before(at);
                break;
            } else {
                // The next parts show which keys they need.
                missing.append(&mut view.missing);
            }
            if began.has_worked_for(PARTS_TIME) && part.ends_request() {
                self.parts.truncate(at + 1);
                break;
            }
        }
        if !missing.is_empty() {
            return Err(self.look_up(missing));
        }
        self.replies.truncate(self.parts.len());
        if self.has_parts() && self.is_too_large() {
            return Err(Next::First);
        }
        // Writes can cancel out, as when an absent key is set and deleted again.
        let is_nothing = write_set.is_empty() && before.write_set.is_empty();
        if !must_commit || is_nothing && self.answers <= 1 && !self.is_torn {
            return Err(Next::Done(std::mem::take(&mut self.replies)));
        }
        Ok(write_set)
    }

    /// Ends a program whose commit would be too large for an entry. But if a single answer has all keys of
    /// one that only reads, it needs no commit.
    pub(super) fn shrink(&mut self, write_set: &WriteSet) -> Next {
        let can_read_at_once = write_set.is_empty() && !self.is_torn;
        if can_read_at_once { self.begin_again() } else { self.too_many_keys() }
    }

    /// Keeps the parts before this one, without the beginning of a transaction.
    fn keep_before(&mut self, part: usize) {
        let ends = |at: &usize| self.parts[at - 1].ends_request();
        self.parts.truncate((1..=part).rev().find(ends).unwrap_or(1));
    }

    /// The requests whose parts were removed.
    pub(super) fn surplus(&mut self) -> Vec<Request> {
        self.requests.split_off(self.parts.len())
    }

    /// Whether it is likely to change keys.
    pub(super) fn may_write(&self) -> bool {
        let may_write = |part: &Source| matches!(part, Source::Script(it) if it.script.may_write);
        self.parts.iter().any(may_write)
    }

    /// Whether other programs have changed a watched key, or have seen that it has changed.
    pub(super) fn has_lost_watch(&self, before: &Commit) -> bool {
        self.watched.iter().any(|(key, record)| {
            let is_other = |now: &Option<Record>| !is_same(now.as_ref(), record.as_ref());
            before.write_set.contains_key(key) || before.read_set.get(key).is_some_and(is_other)
        })
    }

    /// Whether it has read one of these keys.
    pub(super) fn uses_any(&self, keys: &BTreeSet<Bytes>) -> bool {
        self.read_set.keys().any(|key| keys.contains(key))
    }

    /// Looks up the keys again, since they may have changed.
    pub(super) fn refresh(&mut self) -> Next {
        if self.is_alone && self.has_parts() { Next::First } else { self.begin_again() }
    }

    /// Whether it has read or answered too much.
    fn is_too_large(&self) -> bool {
        self.held_bytes() > if self.has_parts() { MAX_PARTS_BYTES } else { MAX_VALUES_BYTES }
    }

    /// Whether several parts are carried out together.
    pub(super) const fn has_parts(&self) -> bool {
        self.parts.len() > 1
    }

    /// Begins anew with only the first part.
    pub(super) fn keep_first(&mut self) -> Next {
        self.parts.truncate(1);
        self.begin()
    }

    /// Ends with this reply, unless perhaps only one of several parts is the reason.
    pub(super) fn end(&self, reply: Reply) -> Next {
        if self.has_parts() { Next::First } else { Next::Done(vec![reply]) }
    }

    /// The replies if nothing was done, or if nobody knows that.
    pub(super) fn failed(&self, error: &Reply) -> Vec<Reply> {
        let reply = |part: &Source| match part {
            Source::One(Command::Answer(reply)) => reply.clone(),
            _ => error.clone(),
        };
        self.parts.iter().map(reply).collect()
    }

    /// Ends a program that changes more keys than one entry can, or reads so many that it can't be
    /// certain to have seen all at one moment.
    fn too_many_keys(&self) -> Next {
        let (what, advice) = match self.parts[0] {
            Source::Script(_) => ("script", ""),
            _ => (
                "transaction",
                ". Commands that needn't take effect together can go without MULTI: in redis-py, use \
                 pipeline(transaction=False)",
            ),
        };
        self.end(Reply::error(format_args!(
            "a {what} can change at most {MAX_STEPS} keys, those that it reads included, or only read up \
             to {MAX_KEYS} with 1 MiB of values; nothing was done{advice}"
        )))
    }
}

/// Runs the commands of a transaction. Few of them can answer or write a long value many times.
fn run_all(commands: &[Queued], view: &mut View<'_>, scripts: &mut Scripts) -> Result<Reply, Halt> {
    let start = Start::now();
    let (mut replies, mut bytes) = (Vec::with_capacity(commands.len()), 0);
    for command in commands {
        let reply = command.run(view, scripts, start).map_err(|halt| match halt {
            // Clients look for the error in the place of their command.
            Halt::Limit(error) => Halt::Limit(for_each(error, commands.len())),
            Halt::Missing => Halt::Missing,
        })?;
        bytes += match (command, &reply) {
            // The whole value was made anew.
            (
                Queued::Command(Command::Append { .. } | Command::SetRange { .. }),
                Reply::Integer(length),
            ) => *length as usize,
            (_, reply) => reply.bytes(),
        };
        if bytes > MAX_VALUES_BYTES {
            let text = "the transaction answers or writes too many bytes; nothing was done";
            return Err(Halt::Limit(Reply::error(text)));
        }
        replies.push(reply);
    }
    Ok(Reply::Array(replies))
}

/// The same error for each command of a transaction, unless they would be too long together.
fn for_each(error: Reply, commands: usize) -> Reply {
    match error.bytes() * commands {
        ..=MAX_VALUES_BYTES => Reply::Array(vec![error; commands]),
        _ => error,
    }
}

/// Whether a key is as it was, also when it expires.
fn is_same(now: Option<&Record>, before: Option<&Record>) -> bool {
    match (now, before) {
        (Some(now), Some(before)) => {
            // A new time to live leaves the modification index as it is.
            (now.mod_index, now.expires_at) == (before.mod_index, before.expires_at)
        }
        (None, None) => true,
        _ => false,
    }
}
