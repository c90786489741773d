//! A model of the machine, written to be simple: it shares nothing, keeps no sums, and searches
//! everything at each step.

use std::cmp::Ordering;

use raft_model::Hash128;

use super::*;

#[derive(Clone, Debug, Default)]
pub(super) struct Twin {
    pub(super) map: BTreeMap<Vec<u8>, (Vec<u8>, u64, u64)>,
    sessions: Vec<TwinSession>,
    forgotten: u64,
    settings: Settings,
    index: u64,
    time: u64,
    level: u32,
    /// The entry that created each key, or 1 if it was written again before level 5.
    pub(super) created: BTreeMap<Vec<u8>, u64>,
    /// The user who sends the next command.
    pub(super) user: Option<&'static str>,
    /// The keys that expire.
    ends: BTreeMap<Vec<u8>, End>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum End {
    Time(u64),
    Session(Vec<u8>),
}

#[derive(Clone, Debug)]
struct TwinSession {
    name: Vec<u8>,
    opened_at: u64,
    lowest: u64,
    closed: bool,
    opener: Option<&'static str>,
    active_index: u64,
    active_time: u64,
    timeout: Option<Duration>,
    answers: BTreeMap<u64, (u64, Vec<u8>)>,
}

impl Twin {
    fn next(&mut self, time: u64) {
        self.index += 1;
        self.time = self.time.max(time);
        self.expire();
        self.remove_ending(|end| matches!(end, End::Time(at) if *at <= time));
    }

    fn expire(&mut self) {
        let (general, now) = (self.settings.session_timeout, self.time);
        let level = self.level;
        self.forget(|session| {
            let is_uncut = level >= 8 && !session.closed && is_lease(&session.name);
            let timeout =
                session.timeout.filter(|own| is_uncut || *own < general).unwrap_or(general);
            session.active_time + timeout.as_nanos() as u64 <= now
        });
    }

    pub(super) fn set(&mut self, time: u64, settings: Settings) {
        self.next(time);
        self.settings = settings;
        self.expire();
        self.shrink();
    }

    pub(super) fn raise(&mut self, time: u64, level: u32) {
        self.next(time);
        self.level = self.level.max(level);
    }

    /// Returns the entry that carried the command out, and the answer.
    pub(super) fn command(&mut self, time: u64, command: &Command<'_>) -> (Index, Vec<u8>) {
        self.next(time);
        let (index, answer) = match command {
            _ if self.is_foreign(command) => (self.index, vec![19]),
            Command::Change { session: None, operation } => {
                (self.index, bytes(&self.change(operation, None, &mut 4096)))
            }
            Command::Change { session: Some(part), operation } => {
                self.once(part, |twin| twin.change(operation, Some(part.id.name), &mut 4096))
            }
            Command::Transact { session: None, transaction } => {
                (self.index, bytes(&self.transact(transaction, None, &mut 4096)))
            }
            Command::Transact { session: Some(part), transaction } => {
                self.once(part, |twin| twin.transact(transaction, Some(part.id.name), &mut 4096))
            }
            Command::OpenSession { id, timeout } => (self.index, bytes(&self.open(id, *timeout))),
            Command::CloseSession(id) => (self.index, bytes(&self.close(id))),
        };
        self.shrink();
        (Index(index), answer)
    }

    /// Whether the command names an open session that another user has opened.
    fn is_foreign(&self, command: &Command<'_>) -> bool {
        let mut names = match command {
            Command::Change { session, .. } | Command::Transact { session, .. } => {
                Vec::from_iter(session.map(|part| part.id.name))
            }
            Command::OpenSession { id, .. } | Command::CloseSession(id) => vec![id.name],
        };
        let mut actions = match command {
            Command::Transact { transaction, .. } => vec![Action::Nested(*transaction)],
            _ => Vec::new(),
        };
        while let Some(action) = actions.pop() {
            match action {
                Action::Nested(it) => actions.extend(it.actions(true).chain(it.actions(false))),
                Action::PutWithSession { session, .. } => names.push(session),
                _ => {}
            }
        }
        let mut openers = names.iter().filter_map(|name| self.open_named(name)?.opener);
        self.user.is_some_and(|user| openers.any(|opener| opener != user))
    }

    fn once(
        &mut self,
        part: &SessionPart<'_>,
        change: impl FnOnce(&mut Twin) -> Answer<'static>,
    ) -> (u64, Vec<u8>) {
        let refused = |refusal| bytes(&Answer::Refused(refusal));
        let id = &part.id;
        if self.find(id).is_none() {
            if let Err(refusal) = self.may_begin(id, part.number == 1, false) {
                return (self.index, refused(refusal));
            }
            self.begin(id, None);
        }
        let (index, time) = (self.index, self.time);
        let session = self.find(id).unwrap();
        if session.closed {
            return (index, refused(CommandRefusal::SessionForgotten));
        }
        let lowest = session.lowest;
        if part.number < lowest {
            return (index, refused(CommandRefusal::NumberForgotten { lowest }));
        }
        let lowest = lowest.max(part.lowest);
        if part.number > lowest + 1023 {
            return (index, refused(CommandRefusal::AboveWindow { lowest }));
        }
        session.lowest = lowest;
        session.answers.retain(|number, _| *number >= lowest);
        (session.active_index, session.active_time) = (index, time);
        if let Some((at, answer)) = session.answers.get(&part.number) {
            return (*at, answer.clone());
        }
        let answer = bytes(&change(self));
        self.find(id).unwrap().answers.insert(part.number, (index, answer.clone()));
        while self.answer_bytes() > self.settings.max_answer_bytes {
            let session = self.find(id).unwrap();
            let first = *session.answers.keys().next().unwrap();
            if first >= part.number {
                break;
            }
            session.answers.remove(&first);
            session.lowest = first + 1;
        }
        (index, answer)
    }

    fn answer_bytes(&self) -> u64 {
        let answers = self.sessions.iter().flat_map(|session| session.answers.values());
        answers.map(|(_, answer)| answer.len() as u64 + 64).sum()
    }

    fn open(&mut self, id: &SessionId<'_>, timeout: Option<Duration>) -> Answer<'static> {
        let (index, time) = (self.index, self.time);
        let never_shortens = self.level >= 8 && is_lease(id.name) && timeout.is_some();
        if let Some(session) = self.find(id) {
            if session.closed {
                return Answer::Refused(CommandRefusal::SessionForgotten);
            }
            (session.active_index, session.active_time) = (index, time);
            session.timeout = if never_shortens { timeout.max(session.timeout) } else { timeout };
            return Answer::SessionOpened;
        }
        match self.may_begin(id, true, true) {
            Ok(()) => {
                self.begin(id, timeout);
                Answer::SessionOpened
            }
            Err(refusal) => Answer::Refused(refusal),
        }
    }

    fn close(&mut self, id: &SessionId<'_>) -> Answer<'static> {
        if self.find(id).is_none() {
            match self.may_open(id, true, false) {
                Ok(()) => self.begin(id, None),
                Err(CommandRefusal::SessionForgotten) => return Answer::SessionClosed,
                Err(refusal) => return Answer::Refused(refusal),
            }
        }
        let (index, time) = (self.index, self.time);
        let session = self.find(id).unwrap();
        session.closed = true;
        session.answers.clear();
        (session.active_index, session.active_time) = (index, time);
        self.remove_of(id.name);
        Answer::SessionClosed
    }

    /// Whether a command may open a session that doesn't exist.
    fn may_open(
        &self,
        id: &SessionId<'_>,
        opens: bool,
        replaces: bool,
    ) -> Result<(), CommandRefusal> {
        let other = self.sessions.iter().find(|session| session.name == id.name);
        if !opens
            || id.opened_at.0 <= self.forgotten
            || other.is_some_and(|other| other.opened_at > id.opened_at.0)
        {
            return Err(CommandRefusal::SessionForgotten);
        }
        if id.opened_at.0 > self.time {
            return Err(CommandRefusal::OpeningAhead { now: LogTime(self.time) });
        }
        match other {
            Some(other) if !other.closed && (!replaces || self.is_kept(other)) => {
                Err(CommandRefusal::SessionInUse { opened_at: LogTime(other.opened_at) })
            }
            _ => Ok(()),
        }
    }

    /// The same for a command that leaves the session open.
    fn may_begin(
        &self,
        id: &SessionId<'_>,
        opens: bool,
        replaces: bool,
    ) -> Result<(), CommandRefusal> {
        self.may_open(id, opens, replaces)?;
        let leases = self.sessions.iter().filter(|it| self.is_kept(it)).count();
        let max_leases = self.settings.max_sessions * if self.level >= 8 { 16 } else { 1 };
        if leases >= max_leases as usize && is_lease(id.name) {
            return Err(match replaces {
                true => CommandRefusal::TooManyKeys,
                false => CommandRefusal::SessionForgotten,
            });
        }
        Ok(())
    }

    /// Whether the session is a lease that is never evicted to make room.
    fn is_kept(&self, session: &TwinSession) -> bool {
        self.level >= 6 && !session.closed && is_lease(&session.name)
    }

    fn evictable(&self) -> impl Iterator<Item = &TwinSession> {
        self.sessions.iter().filter(|it| !self.is_kept(it))
    }

    fn find(&mut self, id: &SessionId<'_>) -> Option<&mut TwinSession> {
        self.sessions
            .iter_mut()
            .find(|session| session.name == id.name && session.opened_at == id.opened_at.0)
    }

    fn open_named(&self, name: &[u8]) -> Option<&TwinSession> {
        self.sessions.iter().find(|session| session.name == name && !session.closed)
    }

    fn begin(&mut self, id: &SessionId<'_>, timeout: Option<Duration>) {
        self.remove_of(id.name);
        self.sessions.retain(|session| session.name != id.name);
        self.sessions.push(TwinSession {
            name: id.name.to_vec(),
            opened_at: id.opened_at.0,
            lowest: 1,
            closed: false,
            opener: self.user,
            active_index: self.index,
            active_time: self.time,
            timeout,
            answers: BTreeMap::new(),
        });
    }

    fn forget(&mut self, goes: impl Fn(&TwinSession) -> bool) {
        let gone: Vec<TwinSession> =
            self.sessions.iter().filter(|session| goes(session)).cloned().collect();
        for session in gone {
            self.forgotten = self.forgotten.max(session.opened_at);
            self.remove_of(&session.name);
        }
        self.sessions.retain(|session| !goes(session));
    }

    fn shrink(&mut self) {
        while self.evictable().count() > self.settings.max_sessions as usize {
            let goes_last = |session: &&TwinSession| {
                let with = |end: &End| matches!(end, End::Session(name) if *name == session.name);
                let has_keys = self.ends.values().any(with);
                (session.active_index == self.index, has_keys, session.active_index)
            };
            let first = self.evictable().min_by_key(goes_last).unwrap().active_index;
            self.forget(|session| session.active_index == first);
        }
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        self.created.remove(key);
        self.ends.remove(key);
        self.map.remove(key).is_some()
    }

    /// Deletes the keys that belong to the session of this name.
    fn remove_of(&mut self, name: &[u8]) {
        self.remove_ending(|end| matches!(end, End::Session(session) if session == name));
    }

    fn remove_ending(&mut self, is_over: impl Fn(&End) -> bool) {
        for (key, _) in self.ends.clone().iter().filter(|(_, end)| is_over(end)) {
            self.remove(key);
        }
    }

    fn set_end(&mut self, key: &[u8], lifetime: Lifetime, session: Option<&[u8]>) -> bool {
        let end = match lifetime {
            Lifetime::Permanent => {
                self.ends.remove(key);
                return true;
            }
            Lifetime::TimeToLive(time) => End::Time(self.time + time.as_nanos() as u64),
            Lifetime::Session => End::Session(session.unwrap().to_vec()),
        };
        let others = self.ends.iter().filter(|(other, there)| *other != key && **there == end);
        if lifetime == Lifetime::Session && others.count() >= 1024 {
            return false;
        }
        self.ends.insert(key.to_vec(), end);
        true
    }

    /// Carries out a transaction, or undoes all of it. `told` is how many more bytes of values the
    /// answer may contain.
    fn transact(
        &mut self,
        transaction: &Transaction<'_>,
        session: Option<&[u8]>,
        told: &mut usize,
    ) -> Answer<'static> {
        let (before, told_before) = (self.clone(), *told);
        let answer = self.transact_in_part(transaction, session, told);
        if let Answer::Refused(_) = answer {
            (*self, *told) = (before, told_before);
        }
        answer
    }

    /// The same, but leaves what was done before a refusal.
    fn transact_in_part(
        &mut self,
        transaction: &Transaction<'_>,
        session: Option<&[u8]>,
        told: &mut usize,
    ) -> Answer<'static> {
        let mut matched = true;
        for Condition { key, sign, operand } in transaction.conditions() {
            let order = match self.compare(key, operand) {
                Ok(order) => order,
                Err(refusal) => return Answer::Refused(refusal),
            };
            matched = order.is_some_and(|order| match sign {
                Sign::Equal => order.is_eq(),
                Sign::NotEqual => order.is_ne(),
                Sign::Less => order.is_lt(),
                Sign::Greater => order.is_gt(),
                Sign::AtMost => order.is_le(),
                Sign::AtLeast => order.is_ge(),
            });
            if !matched {
                break;
            }
        }
        let mut answers = Vec::new();
        for action in transaction.actions(matched) {
            let answer = match action {
                Action::Get { key } => Answer::Found(found(self.map.get(key), told)),
                Action::Change(operation) => self.change(&operation, session, told),
                Action::Replace { key, value } => Answer::Put { version: self.write(key, value) },
                Action::PutWithSession { key, value, session } => {
                    if self.open_named(session).is_none() {
                        return Answer::Refused(CommandRefusal::SessionForgotten);
                    }
                    let lifetime = Lifetime::Session;
                    let operation = Operation::PutFor { key, value, lifetime };
                    self.change(&operation, Some(session), told)
                }
                Action::DeleteRange { from, to, most } => {
                    let within = |key: &[u8]| key >= from && (to.is_empty() || key < to);
                    let range = self.map.keys().filter(|key| within(key)).take(most as usize);
                    let range: Vec<Vec<u8>> = range.cloned().collect();
                    range.iter().for_each(|key| _ = self.remove(key));
                    Answer::Deleted { existed: !range.is_empty() }
                }
                Action::Attempt(operation) => {
                    answers.push(self.change(&operation, session, told));
                    continue;
                }
                Action::Nested(nested) => {
                    answers.push(self.transact(&nested, session, told));
                    continue;
                }
            };
            if let Answer::Refused(_) = answer {
                return answer;
            }
            answers.push(answer);
        }
        Answer::Transacted { matched, answers }
    }

    /// How the key's side of a condition compares with the other one; `None` if nothing is compared.
    fn compare(
        &self,
        key: &[u8],
        operand: Comparand<'_>,
    ) -> Result<Option<Ordering>, CommandRefusal> {
        let found = self.map.get(key);
        Ok(match operand {
            Comparand::Value(value) => found.map(|(is, ..)| is[..].cmp(value)),
            Comparand::Number(number) => match self.number(key) {
                Some(is) => Some(is.cmp(&number)),
                None => return Err(CommandRefusal::NotANumber),
            },
            Comparand::Version(version) => Some(found.map_or(0, |(_, is, _)| *is).cmp(&version)),
            Comparand::ModIndex(index) => Some(found.map_or(0, |(.., is)| *is).cmp(&index.0)),
            Comparand::State { mod_index, expires_at } => {
                let is = match (found, self.ends.get(key)) {
                    (None, _) => (0, 0),
                    (Some((.., index)), Some(End::Time(at))) => (*index, *at),
                    (Some((.., index)), _) => (*index, u64::MAX),
                };
                Some(is.cmp(&(mod_index.0, expires_at.0)))
            }
            Comparand::Range { to, keys, newest } => {
                let within = |is: &[u8]| is >= key && (to.is_empty() || is < to);
                let range = self.map.iter().filter(|(is, _)| within(is));
                let indexes: Vec<u64> = range.map(|(_, (.., index))| *index).collect();
                let highest = indexes.iter().max().copied().unwrap_or(0);
                Some((indexes.len() as u32, highest).cmp(&(keys, newest.0)))
            }
            Comparand::SessionOpened(time) => {
                let open = self.open_named(key).map_or(0, |session| session.opened_at);
                Some(open.cmp(&time.0))
            }
        })
    }

    fn change(
        &mut self,
        operation: &Operation<'_>,
        session: Option<&[u8]>,
        told: &mut usize,
    ) -> Answer<'static> {
        let is = self.map.get(operation.key()).cloned();
        match *operation {
            Operation::Put { key, value } => {
                self.ends.remove(key);
                Answer::Put { version: self.write(key, value) }
            }
            Operation::PutFor { key, value, lifetime } => {
                match self.set_end(key, lifetime, session) {
                    true => Answer::Put { version: self.write(key, value) },
                    false => Answer::Refused(CommandRefusal::TooManyKeys),
                }
            }
            Operation::SetLifetime { key, lifetime } => {
                let existed = is.is_some();
                match existed && !self.set_end(key, lifetime, session) {
                    true => Answer::Refused(CommandRefusal::TooManyKeys),
                    false => Answer::LifetimeSet { existed },
                }
            }
            Operation::Delete { key } => Answer::Deleted { existed: self.remove(key) },
            Operation::CompareAndSwap { key, expected, value } => {
                let swaps = match (expected, &is) {
                    (Expected::Absent, None) => true,
                    (Expected::Value(wanted), Some((is, _, _))) => wanted == is,
                    (Expected::Version(wanted), Some((_, is, _))) => wanted == *is,
                    _ => false,
                };
                if !swaps {
                    return Answer::NotSwapped(found(is.as_ref(), told));
                }
                self.ends.remove(key);
                Answer::Swapped { version: self.write(key, value) }
            }
            Operation::Increment { key, by } => match self.number(key) {
                None => Answer::Refused(CommandRefusal::NotANumber),
                Some(number) => match number.checked_add(by) {
                    None => Answer::Refused(CommandRefusal::Overflow),
                    Some(value) => {
                        let version = self.write(key, value.to_string().as_bytes());
                        Answer::Incremented { value, version }
                    }
                },
            },
        }
    }

    /// The number that is the key's value, if it is a number.
    fn number(&self, key: &[u8]) -> Option<i64> {
        let value = self.map.get(key).map_or(&b"0"[..], |(value, ..)| value);
        let text = String::from_utf8_lossy(value);
        text.parse::<i64>().ok().filter(|number| number.to_string() == text)
    }

    fn write(&mut self, key: &[u8], value: &[u8]) -> u64 {
        let version = self.map.get(key).map_or(0, |(_, version, _)| *version) + 1;
        self.map.insert(key.to_vec(), (value.to_vec(), version, self.index));
        match version {
            1 => drop(self.created.insert(key.to_vec(), self.index)),
            2 if self.level < 5 => drop(self.created.insert(key.to_vec(), 1)),
            _ => {}
        }
        version
    }

    /// The state hash as docs/state-machine.md defines it, over everything.
    pub(super) fn hash(&self) -> u128 {
        let mut elements: Vec<Vec<u8>> = Vec::new();
        for (key, (value, version, index)) in &self.map {
            let length = (key.len() as u32).to_le_bytes();
            let numbers = [version.to_le_bytes(), index.to_le_bytes()].concat();
            elements.push([&[1][..], &numbers, &length, key, value].concat());
            let created = self.created[key];
            if *version > 1 && created > 1 {
                elements.push([&[10][..], &created.to_le_bytes(), key].concat());
            }
        }
        for session in &self.sessions {
            let lowest = if session.closed { u64::MAX } else { session.lowest };
            let timeout = session.timeout.unwrap_or_default().as_nanos() as u64;
            let TwinSession { opened_at, active_index, active_time, .. } = session;
            let numbers = [*opened_at, lowest, *active_index, *active_time, timeout]
                .map(u64::to_le_bytes)
                .concat();
            let head = match session.opener.filter(|_| !session.closed) {
                Some(owner) => [&[11, owner.len() as u8], owner.as_bytes()].concat(),
                None => vec![2],
            };
            elements.push([&head[..], &numbers, &session.name].concat());
            for (number, (index, answer)) in &session.answers {
                let numbers = [*number, *index, 3].map(u64::to_le_bytes).concat();
                let name = [&[session.name.len() as u8], &session.name[..]].concat();
                elements.push([&[3][..], &name, &numbers, answer].concat());
            }
        }
        for (key, end) in &self.ends {
            elements.push(match end {
                End::Time(at) => [&[7][..], &at.to_le_bytes(), key].concat(),
                End::Session(name) => [&[8, name.len() as u8][..], name, key].concat(),
            });
        }
        elements.push([&[4][..], &self.settings.encode()].concat());
        elements.push([&[5][..], &self.forgotten.to_le_bytes()].concat());
        elements.push([&[6][..], &self.level.to_le_bytes()].concat());
        elements.iter().fold(0, |sum, element| {
            sum.wrapping_add(Hash128::element(element[0]).bytes(&element[1..]).finish())
        })
    }
}

/// What the answer says about a key, if it may contain this many more bytes of values. Values are
/// leaked, so that the model needs no lifetime.
fn found(is: Option<&(Vec<u8>, u64, u64)>, told: &mut usize) -> Found<'static> {
    let Some((value, version, mod_index)) = is else { return Found::Absent };
    let (version, mod_index) = (*version, Index(*mod_index));
    if value.len() > *told {
        return Found::Longer { length: value.len() as u32, version, mod_index };
    }
    *told -= value.len();
    Found::Value(Item { value: value.clone().leak(), version, mod_index })
}

fn is_lease(name: &[u8]) -> bool {
    name.starts_with(b"etcd-lease-")
}

fn bytes(answer: &Answer<'_>) -> Vec<u8> {
    written(|out| answer.encode(out))
}
