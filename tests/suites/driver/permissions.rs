//! Who may do what: what each request needs.

use bytes::{Bytes, BytesMut};
use raft_model::{
    Configuration, EntryHeader, EntryKind, EntryRef, Index, LogId, LogTime, SnapshotId, Term,
};
use raft_server::driver::{AuthorizeError, Identity, Requester, Served};
use raft_state::kv::{
    Action, Command, Condition, Inspection, KeyRange, Lifetime, Lookup, Machine, Operation,
    PermissionChange, Permissions, Privilege, Query, RangeQuery, Right, Role, Scan, SessionId,
    SessionPart, TokenHash, TransactionBuilder, UserQuery,
};
use raft_wire::{Consistency, Intent, LogQuestion, NodeQuestion, RequestBody};

const PAGE: &str = include_str!("../../../docs/permissions.md");

pub(super) fn encoded(encode: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut bytes = BytesMut::new();
    encode(&mut bytes);
    bytes.freeze()
}

pub(super) fn command(command: Command<'_>) -> RequestBody {
    RequestBody::Write(encoded(|out| command.encode(out)))
}

pub(super) fn write(operation: Operation<'_>) -> RequestBody {
    command(Command::Change { session: None, operation })
}

pub(super) fn transaction(builder: &TransactionBuilder) -> RequestBody {
    command(Command::Transact { session: None, transaction: builder.transaction().unwrap() })
}

pub(super) fn put(key: &[u8]) -> RequestBody {
    write(Operation::Put { key, value: b"v" })
}

pub(super) fn changed(change: &PermissionChange<'_>) -> RequestBody {
    RequestBody::Write(encoded(|out| change.encode(out)))
}

pub(super) fn read(query: &Query<'_>) -> RequestBody {
    let consistency = Consistency::Linearizable;
    RequestBody::Read { consistency, query: encoded(|out| query.encode(out)) }
}

pub(super) fn watch(keys: &KeyRange) -> RequestBody {
    RequestBody::Watch { from: None, keys: encoded(|out| keys.encode(out)) }
}

/// A transaction with one part of each kind.
fn transact(
    condition: Option<&Condition<'_>>,
    action: Option<&Action<'_>>,
    is_nested: bool,
) -> RequestBody {
    let mut builder = TransactionBuilder::default();
    if let Some(condition) = condition {
        builder.require(condition);
    }
    if let Some(action) = action {
        builder.otherwise_do(action);
    }
    let mut outer = TransactionBuilder::default();
    outer.then_do(&Action::Nested(builder.transaction().unwrap()));
    transaction(if is_nested { &outer } else { &builder })
}

/// The changes that make these users: `root` may do everything, `alice` may read `a/` and write
/// `a/b/`, and the others have roles of their own names.
pub(super) fn users() -> Vec<PermissionChange<'static>> {
    let role = |permitted: &[(&[u8], Right)]| {
        let mut role = Role::default();
        for (prefix, right) in permitted {
            role.permit(prefix, *right);
        }
        role
    };
    let (all_read, all_write) = ((&b""[..], Right::Read), (&b""[..], Right::Write));
    let roles = [
        ("root", Role::admin()),
        ("watcher", Role::default().grant(Privilege::Monitor).clone()),
        ("saver", Role::default().grant(Privilege::Backup).clone()),
        ("alice", role(&[(b"a/", Right::Read), (b"a/b/", Right::Write)])),
        ("nobody", Role::default()),
        ("reader", role(&[all_read])),
        ("writer", role(&[all_write])),
        ("both", role(&[all_read, all_write])),
    ];
    let made = roles.into_iter().flat_map(|(name, role)| {
        [
            PermissionChange::SetRole { name, role },
            PermissionChange::SetUser { name, roles: [name].into() },
            PermissionChange::AddToken { user: name, token: token(name) },
        ]
    });
    made.collect()
}

pub(super) fn token(user: &str) -> TokenHash {
    TokenHash::of(user.as_bytes())
}

/// A state with these users, and a session `s` to which a key belongs.
fn machine() -> Machine {
    let mut machine = Machine::new();
    for change in users() {
        apply(&mut machine, &changed(&change));
    }
    apply(&mut machine, &put_in_session(1, b"k"));
    machine
}

/// Gives the session `s` a key.
fn put_in_session(number: u64, key: &[u8]) -> RequestBody {
    let id = SessionId { name: b"s", opened_at: LogTime(5) };
    let session = Some(SessionPart { id, number, lowest: 1 });
    let operation = Operation::PutFor { key, value: b"v", lifetime: Lifetime::Session };
    command(Command::Change { session, operation })
}

fn apply(machine: &mut Machine, request: &RequestBody) {
    let RequestBody::Write(command) = request else { panic!("only writes are applied") };
    let is_change = PermissionChange::is_kind_of(command);
    let kind = if is_change { EntryKind::PERMISSIONS } else { EntryKind::COMMAND };
    let id = LogId::new(Term(1), machine.applied().index.next());
    let header = EntryHeader { kind, id, time: LogTime(10) };
    let entry = encoded(|out| header.encode(command, out));
    machine.apply(EntryRef::read(&entry).unwrap(), &mut BytesMut::new()).unwrap();
}

fn authorize(
    requester: &Requester,
    request: &RequestBody,
    machine: &Machine,
) -> Result<(), AuthorizeError> {
    raft_server::driver::authorize(
        requester,
        request,
        &*raft_kv_server::StoreService::serve(machine.view().0),
    )
}

fn check(user: &str, request: &RequestBody, machine: &Machine) -> Result<(), AuthorizeError> {
    let requester = Requester::new(&Identity::User(user.to_owned()), machine.permissions());
    authorize(&requester, request, machine)
}

/// The text for the client if a request was denied; `None` if it was authorized.
fn denial_text(result: Result<(), AuthorizeError>) -> Option<String> {
    match result {
        Ok(()) => None,
        Err(AuthorizeError::Denied(denial)) => Some(denial.to_string()),
        Err(AuthorizeError::Malformed(error)) => panic!("the request is malformed: {error}"),
    }
}

/// What a request needs, found out with clients that have just that.
fn needs(request: &RequestBody, machine: &Machine) -> &'static str {
    let unknown = Requester::new(&Identity::Unknown, machine.permissions());
    if authorize(&unknown, request, machine).is_ok() {
        return "nothing";
    }
    let rows = [
        ("nobody", "being a user"),
        ("reader", "read"),
        ("writer", "write"),
        ("both", "read and write"),
        ("watcher", "`monitor`"),
        ("saver", "`backup`"),
        ("root", "`admin`"),
    ];
    let found = rows.into_iter().find(|(user, _)| check(user, request, machine).is_ok());
    found.unwrap_or_else(|| panic!("not even an admin may {request:?}")).1
}

/// The name of the request in docs/permissions.md. A new kind of request must get its
/// own row, and an example in [`examples`].
#[deny(clippy::wildcard_enum_match_arm)]
fn name(request: &RequestBody) -> &'static str {
    match request {
        RequestBody::Ping => "ping",
        RequestBody::Status => "status",
        RequestBody::Write(command) if PermissionChange::is_kind_of(command) => {
            match PermissionChange::decode(command).unwrap() {
                PermissionChange::SetRole { .. } | PermissionChange::RemoveRole { .. } => "role",
                PermissionChange::SetUser { .. }
                | PermissionChange::RemoveUser { .. }
                | PermissionChange::AddToken { .. }
                | PermissionChange::RemoveToken { .. }
                | PermissionChange::Enable { .. }
                | PermissionChange::Disable => "user",
                other => panic!("{other:?} has no row"),
            }
        }
        RequestBody::Write(command) => match Command::decode(command).unwrap() {
            Command::Change { operation, .. } => name_of_operation(&operation),
            Command::Transact { transaction, .. } => {
                let mut actions = transaction.actions(true).chain(transaction.actions(false));
                match actions.next() {
                    None => "a condition of `txn`",
                    Some(Action::Get { .. }) => "get",
                    Some(Action::Change(operation) | Action::Attempt(operation)) => {
                        name_of_operation(&operation)
                    }
                    Some(Action::Replace { .. } | Action::PutWithSession { .. }) => "put",
                    Some(Action::DeleteRange { .. }) => "del",
                    Some(Action::Nested(nested)) => match nested.actions(false).next() {
                        Some(Action::Change(operation)) => name_of_operation(&operation),
                        other => panic!("no example has {other:?}"),
                    },
                    other => panic!("{other:?} has no row"),
                }
            }
            Command::OpenSession { .. } => "session open",
            Command::CloseSession(_) => "session close",
        },
        RequestBody::Read { query, .. } if Permissions::is_query(query) => "user",
        RequestBody::Read { query, .. } if UserQuery::is_kind_of(query) => "user whoami",
        RequestBody::Read { query, .. } if NodeQuestion::is_kind_of(query) => {
            match NodeQuestion::decode(query).unwrap() {
                NodeQuestion::Events { .. } => "events",
                NodeQuestion::LogLevels { set: None } => "log-level",
                NodeQuestion::LogLevels { .. } => "log-level SPEC",
                NodeQuestion::Permits(_) => "--dry-run",
                NodeQuestion::Report(_) => "a gate's report of refusals",
                NodeQuestion::Archive { report: None } => "health",
                NodeQuestion::Archive { .. } | NodeQuestion::Archiver(_) => "backup follow",
                NodeQuestion::Clients => "top",
                NodeQuestion::Sightings | NodeQuestion::PeerState => "status",
                NodeQuestion::Roster(_) => "its announcement",
                other => panic!("{other:?} has no row"),
            }
        }
        RequestBody::Read { query, .. } if Lookup::decode(query).is_ok() => "get",
        RequestBody::Scan { query, .. } if Inspection::is_kind_of(query) => "inspection",
        RequestBody::Read { query, .. } | RequestBody::Scan { query, .. } => {
            match Query::decode(query).unwrap() {
                Query::Get { .. } => "get",
                Query::Scan(_) => "scan",
                Query::Session { .. } | Query::Outcome { .. } => "outcome",
                Query::Sessions { .. } => "session ls",
                Query::Lifetime { .. } => "get",
            }
        }
        RequestBody::Watch { .. } => "watch",
        RequestBody::Log(_) => "repair",
        RequestBody::Transfer(_) => "transfer-leader",
        RequestBody::TakeSnapshot => "snapshot trigger",
        RequestBody::Snapshots => "snapshot ls",
        RequestBody::SnapshotPiece { .. } => "snapshot save",
        RequestBody::ChangeMembers { .. } => "members",
    }
}

fn name_of_operation(operation: &Operation<'_>) -> &'static str {
    match operation {
        Operation::Put { .. } | Operation::PutFor { .. } => "put",
        Operation::Delete { .. } => "del",
        Operation::CompareAndSwap { .. } => "cas",
        Operation::Increment { .. } => "incr",
        Operation::SetLifetime { .. } => "ttl",
    }
}

/// A request of each kind.
fn examples() -> Vec<RequestBody> {
    let (key, value, lifetime) = (&b"k"[..], &b"v"[..], Lifetime::Permanent);
    let expected = raft_state::kv::Expected::Absent;
    let operations = [
        Operation::Put { key, value },
        Operation::PutFor { key, value, lifetime },
        Operation::Delete { key },
        Operation::CompareAndSwap { key, expected, value },
        Operation::Increment { key, by: 1 },
        Operation::SetLifetime { key, lifetime },
    ];
    let actions = operations.map(Action::Change);
    let with_session = Action::PutWithSession { key, value, session: b"s" };
    let range = Action::DeleteRange { from: key, to: b"l", most: 3 };
    let others = [Action::Get { key }, Action::Replace { key, value }, with_session, range];
    let id = SessionId { name: b"s", opened_at: LogTime(5) };
    let sessions = [Command::OpenSession { id, timeout: None }, Command::CloseSession(id)];
    let queries = [
        Query::Get { keys: vec![key] },
        Query::Scan(Scan::ALL),
        Query::Session { name: b"s" },
        Query::Sessions { behind: b"" },
        Query::Outcome { name: b"s", number: 1 },
        Query::Lifetime { key },
    ];
    let consistency = Consistency::Stale;
    let lookup = Lookup { keys: vec![key], with_values: false };
    let range = RangeQuery::new(key, b"l");
    let inspection = Inspection { ranges: vec![range], sessions: vec![b"s"] };
    let last = LogId::new(Term(1), Index(1));
    let snapshot = SnapshotId { last, bytes: 1 << 20, hash: 7 };
    let mut all = vec![
        RequestBody::Ping,
        RequestBody::Status,
        transact(Some(&Condition::absent(key)), None, false),
        RequestBody::Read { consistency, query: encoded(|out| lookup.encode(out)) },
        RequestBody::Read { consistency, query: Permissions::query().into() },
        RequestBody::Read { consistency, query: encoded(|out| UserQuery::default().encode(out)) },
        RequestBody::Scan { consistency, query: encoded(|out| Query::Scan(Scan::ALL).encode(out)) },
        RequestBody::Scan { consistency, query: encoded(|out| inspection.encode(out)) },
        watch(&KeyRange::all()),
        RequestBody::Log(LogQuestion { behind: vec![last], until: None }),
        RequestBody::Transfer(None),
        RequestBody::TakeSnapshot,
        RequestBody::Snapshots,
        RequestBody::SnapshotPiece { snapshot, offset: 0 },
        RequestBody::ChangeMembers { expected: Index(1), members: Configuration::default() },
    ];
    let levels = NodeQuestion::LogLevels { set: None };
    let about_node = [
        NodeQuestion::Events { from: 0 },
        levels,
        NodeQuestion::Clients,
        NodeQuestion::Sightings,
        NodeQuestion::Roster(Default::default()),
        NodeQuestion::LogLevels { set: Some(String::new()) },
        NodeQuestion::Permits(Intent::Transfer),
        NodeQuestion::Report(Vec::new()),
        NodeQuestion::Archive { report: None },
        NodeQuestion::Archive { report: Some(Default::default()) },
        NodeQuestion::Archiver(Default::default()),
    ];
    all.extend(about_node.map(|question| RequestBody::Read {
        consistency,
        query: encoded(|out| question.encode(out)),
    }));
    all.extend(operations.map(write));
    all.extend(actions.iter().chain(&others).map(|action| transact(None, Some(action), false)));
    all.extend(actions.iter().map(|action| transact(None, Some(action), true)));
    all.extend(sessions.map(command));
    all.extend(queries.iter().map(read));
    all.extend(users().iter().map(changed));
    all.extend(
        [PermissionChange::Enable { by: "root" }, PermissionChange::Disable]
            .map(|one| changed(&one)),
    );
    all
}

#[test]
fn each_request_needs_what_the_page_says() {
    let machine = machine();
    for request in examples() {
        let (needs, name) = (needs(&request, &machine), name(&request));
        let row = PAGE.lines().find(|line| line.starts_with(&format!("| {needs} | ")));
        let row = row.unwrap_or_else(|| panic!("the page has no row for `{needs}`"));
        let is_told = row.contains(name) || row.contains(&format!("`{name}`"));
        assert!(is_told, "`{name}` needs {needs}, which the page doesn't say: {request:?}");
    }
}

#[test]
fn monitor_and_backup_permit_only_their_own_requests() {
    let machine = machine();
    for (user, expected) in [
        ("watcher", &["snapshot ls", "events", "log-level", "top"][..]),
        (
            "saver",
            &[
                "repair",
                "snapshot trigger",
                "snapshot ls",
                "snapshot save",
                "backup follow",
                "backup follow",
            ],
        ),
    ] {
        let may = |user, request: &RequestBody| check(user, request, &machine).is_ok();
        let gained = examples().into_iter().filter(|it| may(user, it) && !may("nobody", it));
        assert_eq!(gained.map(|it| name(&it)).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn backup_alone_reaches_no_session_without_an_owner() {
    let mut machine = machine();
    let roles = ["saver", "alice"].into();
    apply(&mut machine, &changed(&PermissionChange::SetUser { name: "alice", roles }));
    let id = |name: &'static str| SessionId { name: name.as_bytes(), opened_at: LogTime(5) };
    apply(&mut machine, &command(Command::OpenSession { id: id("old"), timeout: None }));
    let empty = TransactionBuilder::default();
    for (name, may_saver) in [("old", false), ("gate-0123456789abcdef-1", false), ("new", true)] {
        let session = Some(SessionPart { id: id(name), number: 1, lowest: 1 });
        for request in [
            Command::OpenSession { id: id(name), timeout: None },
            Command::Transact { session, transaction: empty.transaction().unwrap() },
            Command::CloseSession(id(name)),
        ]
        .map(command)
        {
            let may = |user| check(user, &request, &machine).is_ok();
            assert_eq!(
                ["saver", "reader", "alice", "root"].map(may),
                [may_saver, true, true, true]
            );
        }
    }
}

#[test]
fn a_permission_covers_the_keys_with_its_prefix_and_a_refusal_names_the_key() {
    let machine = machine();
    let put = |key| Operation::Put { key, value: b"v" };
    let get = |keys: &[&'static [u8]]| read(&Query::Get { keys: keys.to_vec() });
    let scan = |prefix, from, to| read(&Query::Scan(Scan { prefix, from, to, ..Scan::ALL }));
    for (request, refused) in [
        (get(&[b"a/1", b"a/"]), None),
        (get(&[b"a/1", b"b"]), Some("read \"b\"")),
        (write(put(b"a/b/1")), None),
        (write(put(b"a/1")), Some("write \"a/1\"")),
        (write(Operation::Increment { key: b"a/b/1", by: 1 }), None),
        (transact(None, Some(&Action::Change(put(b"a/1"))), true), Some("write \"a/1\"")),
        (transact(Some(&Condition::absent(b"b")), None, true), Some("read \"b\"")),
        (scan(b"a/", b"", b""), None),
        (scan(b"a/", b"a/5", b"b"), None),
        (scan(b"", b"a/", b"a0"), None),
        (scan(b"", b"a/", b"a1"), Some("read the keys from \"a/\" to \"a1\"")),
        (scan(b"", b"", b""), Some("read all keys")),
        (scan(b"", b"b", b""), Some("read the keys from \"b\" on")),
        (watch(&KeyRange::prefix(b"a/")), None),
        (watch(&KeyRange::prefix(b"a")), Some("read the keys from \"a\" to \"b\"")),
        (RequestBody::TakeSnapshot, Some("take snapshots, which needs `backup`")),
    ] {
        let found = check("alice", &request, &machine);
        let text = |what| format!("permission denied: user alice may not {what}; nothing was done");
        assert_eq!(denial_text(found), refused.map(text), "{request:?}");
    }
}

fn open_session(name: &[u8]) -> RequestBody {
    let id = SessionId { name, opened_at: LogTime(5) };
    command(Command::OpenSession { id, timeout: None })
}

/// A transaction that does nothing, as a command of this session.
fn in_session(name: &[u8]) -> RequestBody {
    let id = SessionId { name, opened_at: LogTime(5) };
    let session = Some(SessionPart { id, number: 1 << 63, lowest: 1 << 63 });
    let builder = TransactionBuilder::default();
    command(Command::Transact { session, transaction: builder.transaction().unwrap() })
}

#[test]
fn only_users_can_use_sessions_and_only_if_they_may_write_the_keys() {
    let machine = machine();
    let unknown = Requester::new(&Identity::Unknown, machine.permissions());
    for request in [transact(None, None, false), in_session(b"new"), open_session(b"new")] {
        assert!(denial_text(authorize(&unknown, &request, &machine)).is_some());
        assert_eq!(check("nobody", &request, &machine), Ok(()));
    }
    for request in [in_session(b"s"), open_session(b"s")] {
        assert_eq!(check("writer", &request, &machine), Ok(()));
        let text = "permission denied: user alice may not use this session, because some of its keys \
                    need `write`; nothing was done";
        assert_eq!(denial_text(check("alice", &request, &machine)).as_deref(), Some(text));
    }
}

#[test]
fn a_session_that_is_named_after_a_user_belongs_to_that_user() {
    let machine = machine();
    let requests: [fn(&[u8]) -> RequestBody; 4] = [
        in_session,
        open_session,
        |name| read(&Query::Outcome { name, number: 1 }),
        |name| read(&Query::Session { name }),
    ];
    for request in requests {
        let own = request(b"alice/job");
        check("alice", &own, &machine).unwrap();
        check("root", &own, &machine).unwrap();
        let text = "permission denied: user both may not use a session of user alice, which needs \
                    `admin`; nothing was done";
        assert_eq!(denial_text(check("both", &own, &machine)).as_deref(), Some(text));
        for name in [&b"alice"[..], b"alice-2/job", b"/alice/job", b"a user/job", b"\xff/job"] {
            check("both", &request(name), &machine).unwrap();
        }
    }
}

#[test]
fn each_key_of_a_session_may_be_permitted_by_another_prefix() {
    let mut machine = machine();
    let mut both = Role::default();
    both.permit(b"k", Right::Write).permit(b"m/", Right::Write);
    apply(&mut machine, &changed(&PermissionChange::SetRole { name: "alice", role: both }));
    let keys = [(&b"k2"[..], true), (b"m/1", true), (b"m/2", true), (b"l", false)];
    for (number, (key, is_permitted)) in (2..).zip(keys) {
        apply(&mut machine, &put_in_session(number, key));
        assert_eq!(check("alice", &in_session(b"s"), &machine).is_ok(), is_permitted, "{key:?}");
    }
}

#[test]
fn a_client_whose_token_or_certificate_names_no_user_is_told_so() {
    let machine = machine();
    for (identity, reason) in [
        (Identity::Unknown, "connect with a user's token"),
        (Identity::Token(token("guessed")), "no user has this token"),
        (Identity::User("guessed".to_owned()), "no user with the name in the certificate"),
    ] {
        let requester = Requester::new(&identity, machine.permissions());
        let text = denial_text(authorize(&requester, &put(b"k"), &machine)).unwrap();
        assert!(text.contains("may not write \"k\"") && text.contains(reason), "{text}");
    }
}

#[test]
fn what_cannot_be_read_is_not_permitted_even_to_an_admin() {
    let machine = machine();
    let bytes = || Bytes::from_static(b"\xff");
    let consistency = Consistency::Stale;
    for request in [
        RequestBody::Write(bytes()),
        RequestBody::Read { consistency, query: bytes() },
        RequestBody::Scan { consistency, query: bytes() },
        RequestBody::Watch { from: None, keys: bytes() },
    ] {
        let found = check("root", &request, &machine);
        assert!(matches!(found, Err(AuthorizeError::Malformed(_))), "{request:?}: {found:?}");
    }
}

#[test]
fn a_node_may_only_fetch_what_it_has_lost() {
    let machine = machine();
    let node = Requester::new(&Identity::Node, machine.permissions());
    let permitted = examples().into_iter().filter(|one| authorize(&node, one, &machine).is_ok());
    let mut names: Vec<&str> = permitted.map(|request| name(&request)).collect();
    names.dedup();
    let (fetches, of_all) = (
        ["repair", "snapshot ls", "snapshot save"],
        ["status", "its announcement", "--dry-run", "a gate's report of refusals", "health"],
    );
    assert_eq!(names, [&["ping", "status", "user whoami"][..], &fetches, &of_all].concat());
}
