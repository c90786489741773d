//! Tests the layer that wraps a custom state machine: sessions, snapshots, and bookmarks. Also
//! defines a state machine for other tests.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use raft_model::{EntryHeader, EntryKind, EntryRef, Incarnation, LogId, LogTime, Term};
use raft_state::machine::apply::ApplyResult;
use raft_state::machine::command::{SessionHeader, SessionId};
use raft_state::machine::custom::{self, CustomMachine, SharedMachine, StateMachineAdapter};
use raft_state::machine::sessions::CommandRejection;
use raft_state::machine::snapshot::{BookmarkManifest, ImageLoader, LoadError};
use raft_state::machine::state::ReplicatedState;
use raft_state::machine::users::{PERMISSIONS_LEVEL, PermissionChange, Role};
use raft_state::machine::*;

/// Stores each command as a note, and echoes it. Each note is one snapshot chunk. Some commands
/// trigger special behaviour:
///
/// - `newer` fails to decode, and `panic` panics.
/// - `random` stores a different note on each node.
/// - `who` stores the user's name, and `huge` a note of 9 MiB.
/// - `brief` expires at once.
/// - `unreadable` makes a restore fail, and `forgotten` is lost in a restore.
#[derive(Default)]
pub(crate) struct NotesMachine(pub(crate) Vec<Vec<u8>>);

thread_local! {
    /// The value that the next "random" command stores.
    static NEXT_RANDOM: Cell<u8> = const { Cell::new(0) };
    /// Runs when this thread next takes a snapshot.
    pub(crate) static BEFORE_SNAPSHOT: Cell<Option<Box<dyn FnOnce()>>> = const { Cell::new(None) };
}

impl StateMachine for NotesMachine {
    const NAME: &'static str = "notes";
    type Command<'a> = &'a [u8];

    fn decode(command: &[u8]) -> Result<&[u8], Error> {
        if command == b"newer" { Err("no such word".into()) } else { Ok(command) }
    }

    fn apply(&mut self, context: &Context<'_>, command: &[u8], reply: &mut BytesMut) {
        let note = match command {
            b"panic" => panic!("a bug"),
            b"random" => vec![NEXT_RANDOM.replace(NEXT_RANDOM.get() + 1)],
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

    fn snapshot(&self) -> SnapshotChunks {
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

pub(crate) type NotesState = ReplicatedState<CustomMachine<StateMachineAdapter<NotesMachine>>>;

fn shared_machine() -> Arc<SharedMachine<StateMachineAdapter<NotesMachine>>> {
    Arc::new(SharedMachine::new(StateMachineAdapter::default()))
}

pub(crate) fn empty_state() -> NotesState {
    ReplicatedState::new(CustomMachine::new(shared_machine()))
}

fn stored_notes(state: &NotesState) -> Vec<Vec<u8>> {
    state
        .machine
        .shared
        .call("show", |StateMachineAdapter(notes)| Ok(Vec::clone(&notes.0)))
        .unwrap()
}

const SESSION: SessionId<'static> = SessionId { name: b"s", opened_at: LogTime(1) };

/// Encodes a command with sequence number `seq`, or without a session if `seq` is 0.
pub(crate) fn command(seq: u64, note: &[u8]) -> Vec<u8> {
    let session = SessionHeader { id: SESSION, number: seq, lowest: 1 };
    let mut command = Vec::new();
    custom::encode_command((seq > 0).then_some(&session), NotesMachine::NAME, note, &mut command);
    command
}

/// Applies a command. Returns the index of the entry that first executed it, and the response.
pub(crate) fn apply(state: &mut NotesState, command: &[u8]) -> Result<(u64, Vec<u8>), Error> {
    let id = LogId::new(Term(1), state.applied.index.next());
    let (mut entry, mut response) = (BytesMut::new(), BytesMut::new());
    EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(5) }.encode(command, &mut entry);
    match state.apply(EntryRef::read(&entry)?, &mut response)? {
        ApplyResult::Answered { id } => Ok((id.index.0, response.to_vec())),
        other => panic!("{other:?}"),
    }
}

pub(crate) fn snapshot_bytes(state: &NotesState) -> Vec<u8> {
    let (mut image, mut content) = (state.image(), BytesMut::new());
    while image.next_chunk(&mut content, 1000) {}
    assert!(image.is_intact());
    content.to_vec()
}

fn load_snapshot(content: &[u8], chunk_bytes: usize) -> Result<NotesState, Error> {
    let mut loader = ImageLoader::new(CustomMachine::for_restore(shared_machine()));
    content.chunks(chunk_bytes).try_for_each(|chunk| loader.feed(chunk))?;
    Ok(loader.finish()?)
}

fn state_with_notes(notes: &[&[u8]]) -> NotesState {
    let mut state = empty_state();
    (1..).zip(notes).for_each(|(seq, note)| drop(apply(&mut state, &command(seq, note)).unwrap()));
    state
}

#[test]
fn retried_command_gets_original_reply_after_snapshot() {
    let state = state_with_notes(&[b"one", b"", &vec![7; 3 << 20]]);
    for chunk_bytes in [1, 61_440] {
        let mut loaded = load_snapshot(&snapshot_bytes(&state), chunk_bytes).unwrap();
        assert_eq!(apply(&mut loaded, &command(1, b"one")).unwrap(), (1, b"\x30one".to_vec()));
        let mut rejection = Vec::new();
        CommandRejection::NumberForgotten { lowest: 4 }.encode(&mut rejection);
        assert_eq!(
            apply(&mut loaded, &command(3, b"again")).unwrap(),
            (3, rejection),
            "the reply was too large to cache"
        );
        assert!(stored_notes(&loaded) == stored_notes(&state), "chunk boundaries are preserved");
    }
}

#[test]
fn machine_is_notified_once_when_session_ends() {
    let (mut state, mut close) = (state_with_notes(&[b"one"]), Vec::new());
    SESSION.encode_close(&mut close);
    apply(&mut state, &close).unwrap();
    apply(&mut state, &close).unwrap();
    assert_eq!(stored_notes(&state), [&b"one"[..], b"s-ended"]);
}

#[test]
fn undecodable_command_changes_nothing_and_error_names_its_entry() {
    let mut state = state_with_notes(&[b"one"]);
    let hash_before = state.state_hash();
    let error = apply(&mut state, &command(2, b"newer")).unwrap_err().to_string();
    assert!(error.contains("entry 2@1: no such word"), "{error}");
    assert_eq!((state.state_hash(), state.applied.index.0), (hash_before, 1));
}

#[test]
fn incompatible_snapshot_is_not_reported_as_corrupt() {
    let load_error = |content: &[u8]| load_snapshot(content, 100).err().unwrap();
    let foreign_snapshot = [&[custom::CUSTOM_TAG, 5][..], b"other"].concat();
    for (error, expected) in [
        (
            load_error(&snapshot_bytes(&state_with_notes(&[b"unreadable"]))),
            "\"notes\" can't read it: no such note",
        ),
        (
            load_error(&snapshot_bytes(&state_with_notes(&[b"forgotten"]))),
            "a different hash after `restore`",
        ),
        (
            load_error(&[1]),
            "by the key-value store, and this program runs the state machine \"notes\"",
        ),
        (load_error(&foreign_snapshot), "by the state machine \"other\", and this program runs"),
    ] {
        assert!(error.to_string().contains(expected) && !error.is::<LoadError>(), "{error}");
    }
    let snapshot = snapshot_bytes(&state_with_notes(&[b"one"]));
    (0..snapshot.len())
        .for_each(|len| assert!(load_error(&snapshot[..len]).is::<LoadError>(), "{len}"));
}

/// Updates a stored bookmark, and returns the number of changes.
fn commit_bookmark(
    state: &NotesState,
    previous: &NotesState,
    stored: &mut BTreeMap<Vec<u8>, Vec<u8>>,
) -> usize {
    let manifest = BookmarkManifest::new(Incarnation(1), state, state.state_hash(), None);
    let changes = state.bookmark_changes(previous, &manifest);
    for (key, value) in changes.clone() {
        match value {
            Some(value) => stored.insert(key, value),
            None => stored.remove(&key),
        };
    }
    changes.len()
}

fn resume_from_bookmark(state: &NotesState, bookmark: Bookmark) -> Option<NotesState> {
    let manifest = BookmarkManifest::from_bookmark(&bookmark)?;
    NotesState::from_bookmark(state.machine.clone(), bookmark, &manifest).ok()
}

#[test]
fn bookmark_tracks_role_changes() {
    let mut state = empty_state();
    state.common.feature_level = PERMISSIONS_LEVEL;
    let mut stored = BTreeMap::new();
    let add_role = PermissionChange::SetRole { name: "guest", role: Role::default() };
    for (change, is_empty) in
        [(add_role, false), (PermissionChange::RemoveRole { name: "guest" }, true)]
    {
        let previous = state.clone();
        state.common.permissions = Arc::new(state.permissions.with_change(&change).unwrap());
        commit_bookmark(&state, &previous, &mut stored);
        let resumed = resume_from_bookmark(&state, Vec::from_iter(stored.clone())).unwrap();
        assert_eq!(resumed.permissions.is_empty(), is_empty);
    }
}

#[test]
fn bookmark_commit_writes_only_changed_records() {
    let mut state = state_with_notes(&[&b"note"[..]; 500]);
    let mut stored = BTreeMap::new();
    commit_bookmark(&state, &empty_state(), &mut stored);
    // The manifest, the header, the session and its 500 cached responses.
    assert_eq!(stored.len(), 503);
    let previous = state.clone();
    apply(&mut state, &command(501, b"note")).unwrap();
    assert_eq!(
        commit_bookmark(&state, &previous, &mut stored),
        4,
        "manifest, header, session and response"
    );
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(32))]

    /// Each session name is a prefix of the next longer one, which exercises the key ordering.
    #[test]
    fn bookmark_tracks_opened_and_closed_sessions(
        steps in proptest::collection::vec((1..50_usize, 0..4_u64, 0..10), 1..300),
    ) {
        let mut state = empty_state();
        state.common.settings.max_sessions = 25;
        let mut previous = empty_state();
        let mut stored = BTreeMap::new();
        for (name_length, seq, roll) in steps {
            let id = SessionId { name: &[0; 50][..name_length], ..SESSION };
            let session = SessionHeader { id, number: seq, lowest: seq.div_ceil(2) };
            let mut command = Vec::new();
            match seq {
                0 => id.encode_close(&mut command),
                _ => custom::encode_command(Some(&session), NotesMachine::NAME, b"note", &mut command),
            }
            apply(&mut state, &command).unwrap();
            if roll == 0 {
                commit_bookmark(&state, &previous, &mut stored);
                previous = state.clone();
                let resumed = resume_from_bookmark(&state, Vec::from_iter(stored.clone())).unwrap();
                assert_eq!(snapshot_bytes(&resumed), snapshot_bytes(&state));
            }
        }
    }
}

proptest::proptest! {
    #[test]
    fn corrupt_bookmark_is_rejected_or_yields_same_state(record_index: usize, offset: usize, byte: u8) {
        let state = state_with_notes(&[b"one", b"two"]);
        let mut stored = BTreeMap::new();
        commit_bookmark(&state, &empty_state(), &mut stored);
        let record_count = stored.len();
        let mut bookmark = Vec::from_iter(stored);
        let (_, value) = &mut bookmark[record_index % record_count];
        let offset = offset % value.len();
        value[offset] = byte;
        if let Some(resumed) = resume_from_bookmark(&state, bookmark) {
            assert_eq!(snapshot_bytes(&resumed), snapshot_bytes(&state));
        }
    }

    #[test]
    fn corrupt_command_or_snapshot_does_not_panic(offset: usize, byte: u8) {
        let mut state = state_with_notes(&[b"one"]);
        let [mut content, mut command] = [snapshot_bytes(&state), command(2, b"two")];
        for bytes in [&mut content, &mut command] {
            let offset = offset % bytes.len();
            bytes[offset] = byte;
        }
        let _ = (load_snapshot(&content, 7), apply(&mut state, &command));
    }
}
