//! Tests of what a program's own machine gets, and a machine for other tests.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use raft_model::{EntryHeader, EntryKind, EntryRef, Incarnation, LogId, LogTime, Term};
use raft_state::machine::apply::Applied;
use raft_state::machine::command::{SessionId, SessionPart};
use raft_state::machine::own::{self, FromDefault, Own, Shared};
use raft_state::machine::sessions::CommandRefusal;
use raft_state::machine::snapshot::{LoadError, Loader, Seal};
use raft_state::machine::state::Replicated;
use raft_state::machine::users::{PERMISSIONS_LEVEL, PermissionChange, Role};
use raft_state::machine::*;

/// Keeps each command as a note and a chunk, and replies with it. Some words do more.
#[derive(Default)]
pub(crate) struct Notes(pub(crate) Vec<Vec<u8>>);

thread_local! {
    /// What the word "random" notes next.
    static RANDOM: Cell<u8> = const { Cell::new(0) };
    /// Runs when this thread next takes a snapshot.
    pub(crate) static BEFORE_SNAPSHOT: Cell<Option<Box<dyn FnOnce()>>> = const { Cell::new(None) };
}

impl StateMachine for Notes {
    const NAME: &'static str = "notes";
    type Command<'a> = &'a [u8];

    fn decode(command: &[u8]) -> Result<&[u8], Error> {
        if command == b"newer" { Err("no such word".into()) } else { Ok(command) }
    }

    fn apply(&mut self, context: &Context<'_>, command: &[u8], reply: &mut BytesMut) {
        let note = match command {
            b"panic" => panic!("a bug"),
            b"random" => vec![RANDOM.replace(RANDOM.get() + 1)],
            b"who" => context.user().unwrap_or("nobody").into(),
            b"huge" => vec![0; 9 << 20],
            other => other.to_vec(),
        };
        reply.extend_from_slice(&note);
        self.0.push(note);
    }

    fn query(&self, _: &Context<'_>, query: &[u8], reply: &mut BytesMut) -> Result<(), Error> {
        reply.extend_from_slice(&self.0.join(&b' '));
        if query.is_empty() { Ok(()) } else { Err("no such query".into()) }
    }

    fn snapshot(&self) -> Chunks {
        if let Some(hook) = BEFORE_SNAPSHOT.take() {
            hook();
        }
        Box::new(self.0.clone().into_iter().map(Ok))
    }

    fn restore(&mut self, _: &Context<'_>, chunk: &[u8]) -> Result<(), Error> {
        match chunk {
            b"unreadable" => return Err("no such note".into()),
            b"forgotten" => {}
            _ => self.0.push(chunk.to_vec()),
        }
        Ok(())
    }

    fn deadline(&self) -> Option<LogTime> {
        self.0.iter().any(|note| note == b"brief").then_some(LogTime(0))
    }

    fn expire(&mut self, _: &Context<'_>) {
        self.0.retain(|note| note != b"brief");
    }

    fn end_session(&mut self, _: &Context<'_>, name: &[u8]) {
        self.0.push([name, b"-ended"].concat());
    }
}

pub(crate) type State = Replicated<Own<FromDefault<Notes>>>;

fn no_notes() -> Arc<Shared<FromDefault<Notes>>> {
    Arc::new(Shared::new(FromDefault::default()))
}

pub(crate) fn empty() -> State {
    Replicated::new(Own::new(no_notes()))
}

fn notes_of(state: &State) -> Vec<Vec<u8>> {
    state.machine.shared.call("show", |FromDefault(notes)| Ok(Vec::clone(&notes.0))).unwrap()
}

const SESSION: SessionId<'static> = SessionId { name: b"s", opened_at: LogTime(1) };

/// A command with this number in a session, or without one if it is 0.
pub(crate) fn command(number: u64, note: &[u8]) -> Vec<u8> {
    let part = SessionPart { id: SESSION, number, lowest: 1 };
    let mut command = Vec::new();
    own::encode_command((number > 0).then_some(&part), Notes::NAME, note, &mut command);
    command
}

/// Applies a command. Returns the index of the entry that carried it out, and the answer.
pub(crate) fn apply(state: &mut State, command: &[u8]) -> Result<(u64, Vec<u8>), Error> {
    let id = LogId::new(Term(1), state.applied.index.next());
    let (mut entry, mut answer) = (BytesMut::new(), BytesMut::new());
    EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(5) }.encode(command, &mut entry);
    match state.apply(EntryRef::read(&entry)?, &mut answer)? {
        Applied::Answered { id } => Ok((id.index.0, answer.to_vec())),
        other => panic!("{other:?}"),
    }
}

pub(crate) fn content(state: &State) -> Vec<u8> {
    let (mut image, mut content) = (state.image(), BytesMut::new());
    while image.next(&mut content, 1000) {}
    assert!(image.is_sound());
    content.to_vec()
}

fn load(content: &[u8], chunk_bytes: usize) -> Result<State, Error> {
    let mut loader = Loader::new(Own::for_restore(no_notes()));
    content.chunks(chunk_bytes).try_for_each(|chunk| loader.take(chunk))?;
    Ok(loader.finish()?)
}

fn noted(notes: &[&[u8]]) -> State {
    let mut state = empty();
    (1..)
        .zip(notes)
        .for_each(|(number, it)| drop(apply(&mut state, &command(number, it)).unwrap()));
    state
}

#[test]
fn a_repeated_command_gets_its_first_reply_also_after_a_snapshot() {
    let state = noted(&[b"one", b"", &vec![7; 3 << 20]]);
    for chunk_bytes in [1, 61_440] {
        let mut loaded = load(&content(&state), chunk_bytes).unwrap();
        assert_eq!(apply(&mut loaded, &command(1, b"one")).unwrap(), (1, b"\x30one".to_vec()));
        let mut forgotten = Vec::new();
        CommandRefusal::NumberForgotten { lowest: 4 }.encode(&mut forgotten);
        assert_eq!(apply(&mut loaded, &command(3, b"again")).unwrap(), (3, forgotten), "too long");
        assert!(notes_of(&loaded) == notes_of(&state), "the chunks stay whole");
    }
}

#[test]
fn the_machine_hears_once_of_the_end_of_a_session() {
    let (mut state, mut close) = (noted(&[b"one"]), Vec::new());
    SESSION.encode_closing(&mut close);
    apply(&mut state, &close).unwrap();
    apply(&mut state, &close).unwrap();
    assert_eq!(notes_of(&state), [&b"one"[..], b"s-ended"]);
}

#[test]
fn a_command_of_a_newer_version_changes_nothing_and_is_named() {
    let mut state = noted(&[b"one"]);
    let before = state.state_hash();
    let error = apply(&mut state, &command(2, b"newer")).unwrap_err().to_string();
    assert!(error.contains("entry 2@1: no such word"), "{error}");
    assert_eq!((state.state_hash(), state.applied.index.0), (before, 1));
}

#[test]
fn a_snapshot_that_the_machine_can_t_use_is_not_taken_for_damaged() {
    let own = |content: &[u8]| load(content, 100).err().unwrap();
    let of_other = [&[own::OWN, 5][..], b"other"].concat();
    for (error, expected) in [
        (own(&content(&noted(&[b"unreadable"]))), "\"notes\" can't read it: no such note"),
        (own(&content(&noted(&[b"forgotten"]))), "another hash after `restore`"),
        (own(&[1]), "by the key-value store, and this program runs the state machine \"notes\""),
        (own(&of_other), "by the state machine \"other\", and this program runs"),
    ] {
        assert!(error.to_string().contains(expected) && !error.is::<LoadError>(), "{error}");
    }
    let whole = content(&noted(&[b"one"]));
    (0..whole.len()).for_each(|cut| assert!(own(&whole[..cut]).is::<LoadError>(), "{cut}"));
}

/// Updates a stored bookmark, and returns the number of changes.
fn commit(state: &State, earlier: &State, stored: &mut BTreeMap<Vec<u8>, Vec<u8>>) -> usize {
    let seal = Seal::new(Incarnation(1), state, state.state_hash(), None);
    let changes = state.bookmark_changes(earlier, &seal);
    for (key, value) in changes.clone() {
        match value {
            Some(value) => stored.insert(key, value),
            None => stored.remove(&key),
        };
    }
    changes.len()
}

fn resume(state: &State, bookmark: Bookmark) -> Option<State> {
    let seal = Seal::of(&bookmark)?;
    State::from_bookmark(state.machine.clone(), bookmark, &seal).ok()
}

#[test]
fn a_bookmark_follows_the_roles() {
    let mut state = empty();
    state.common.feature_level = PERMISSIONS_LEVEL;
    let mut stored = BTreeMap::new();
    let added = PermissionChange::SetRole { name: "guest", role: Role::default() };
    for (change, is_empty) in
        [(added, false), (PermissionChange::RemoveRole { name: "guest" }, true)]
    {
        let earlier = state.clone();
        state.common.permissions = Arc::new(state.permissions.changed(&change).unwrap());
        commit(&state, &earlier, &mut stored);
        let resumed = resume(&state, Vec::from_iter(stored.clone())).unwrap();
        assert_eq!(resumed.permissions.is_empty(), is_empty);
    }
}

#[test]
fn a_commit_writes_only_what_has_changed() {
    let mut state = noted(&[&b"note"[..]; 500]);
    let mut stored = BTreeMap::new();
    commit(&state, &empty(), &mut stored);
    assert_eq!(stored.len(), 503);
    let earlier = state.clone();
    apply(&mut state, &command(501, b"note")).unwrap();
    assert_eq!(commit(&state, &earlier, &mut stored), 4, "seal, head, session and answer");
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(32))]

    /// Each name is the beginning of the next longer one, which tries the order of the keys.
    #[test]
    fn a_bookmark_follows_sessions_that_come_and_go(
        steps in proptest::collection::vec((1..50_usize, 0..4_u64, 0..10), 1..300),
    ) {
        let mut state = empty();
        state.common.settings.max_sessions = 25;
        let mut earlier = empty();
        let mut stored = BTreeMap::new();
        for (name_length, number, roll) in steps {
            let id = SessionId { name: &[0; 50][..name_length], ..SESSION };
            let part = SessionPart { id, number, lowest: number.div_ceil(2) };
            let mut command = Vec::new();
            match number {
                0 => id.encode_closing(&mut command),
                _ => own::encode_command(Some(&part), Notes::NAME, b"note", &mut command),
            }
            apply(&mut state, &command).unwrap();
            if roll == 0 {
                commit(&state, &earlier, &mut stored);
                earlier = state.clone();
                let resumed = resume(&state, Vec::from_iter(stored.clone())).unwrap();
                assert_eq!(content(&resumed), content(&state));
            }
        }
    }
}

proptest::proptest! {
    #[test]
    fn a_changed_bookmark_is_refused_or_gives_the_same_state(record: usize, at: usize, byte: u8) {
        let state = noted(&[b"one", b"two"]);
        let mut stored = BTreeMap::new();
        commit(&state, &empty(), &mut stored);
        let records = stored.len();
        let mut bookmark = Vec::from_iter(stored);
        let (_, value) = &mut bookmark[record % records];
        let at = at % value.len();
        value[at] = byte;
        if let Some(resumed) = resume(&state, bookmark) {
            assert_eq!(content(&resumed), content(&state));
        }
    }

    #[test]
    fn no_changed_byte_makes_a_command_or_a_snapshot_panic(at: usize, byte: u8) {
        let mut state = noted(&[b"one"]);
        let [mut content, mut command] = [content(&state), command(2, b"two")];
        for bytes in [&mut content, &mut command] {
            let at = at % bytes.len();
            bytes[at] = byte;
        }
        let _ = (load(&content, 7), apply(&mut state, &command));
    }
}
