//! Tests which permission each request requires. Also has the request builders that the other
//! driver tests use.

use bytes::{Bytes, BytesMut};
use raft_model::{
    Configuration, EntryHeader, EntryKind, EntryRef, Index, LogId, LogTime, SnapshotId, Term,
};
use raft_server::driver::{AuthorizeError, ClientIdentity, Requester, StoreFactory};
use raft_state::kv::{
    AccessRight, Action, Command, Condition, ExpiryPolicy, Inspection, KeyRange, Lookup, Machine,
    Operation, PermissionChange, Permissions, Privilege, Query, RangeQuery, Role, Scan,
    SessionHeader, SessionId, TokenHash, TransactionBuilder, UserQuery,
};
use raft_wire::{AdminRequest, Consistency, IntendedAction, LogRequest, RequestBody};

const PERMISSIONS_DOC: &str = include_str!("../../../docs/guide/how-to/permissions.md");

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

pub(super) fn permission_request(change: &PermissionChange<'_>) -> RequestBody {
    RequestBody::Write(encoded(|out| change.encode(out)))
}

pub(super) fn read(query: &Query<'_>) -> RequestBody {
    let consistency = Consistency::Linearizable;
    RequestBody::Read { consistency, query: encoded(|out| query.encode(out)) }
}

pub(super) fn watch(keys: &KeyRange) -> RequestBody {
    RequestBody::Watch { from: None, keys: encoded(|out| keys.encode(out)) }
}

/// A transaction with an optional condition and an optional else action, nested in another
/// transaction if `is_nested`.
fn transaction_with(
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

/// The changes that create the test users, each with a role of the same name. `root` may do
/// everything, and `alice` may read `a/` and write `a/b/`.
pub(super) fn user_setup_changes() -> Vec<PermissionChange<'static>> {
    let role = |grants: &[(&[u8], AccessRight)]| {
        let mut role = Role::default();
        for (prefix, right) in grants {
            role.permit(prefix, *right);
        }
        role
    };
    let (all_read, all_write) = ((&b""[..], AccessRight::Read), (&b""[..], AccessRight::Write));
    let roles = [
        ("root", Role::admin()),
        ("watcher", Role::default().grant(Privilege::Monitor).clone()),
        ("saver", Role::default().grant(Privilege::Backup).clone()),
        ("alice", role(&[(b"a/", AccessRight::Read), (b"a/b/", AccessRight::Write)])),
        ("nobody", Role::default()),
        ("reader", role(&[all_read])),
        ("writer", role(&[all_write])),
        ("both", role(&[all_read, all_write])),
    ];
    let changes = roles.into_iter().flat_map(|(name, role)| {
        [
            PermissionChange::SetRole { name, role },
            PermissionChange::SetUser { name, roles: [name].into() },
            PermissionChange::AddToken { user: name, token: token(name) },
        ]
    });
    changes.collect()
}

pub(super) fn token(user: &str) -> TokenHash {
    TokenHash::from_token(user.as_bytes())
}

/// A state machine with the test users, and a session `s` that owns the key `k`.
fn machine_with_users() -> Machine {
    let mut machine = Machine::new();
    for change in user_setup_changes() {
        apply(&mut machine, &permission_request(&change));
    }
    apply(&mut machine, &put_in_session(1, b"k"));
    machine
}

/// A request that puts a key whose lifetime is tied to the session `s`.
fn put_in_session(seq: u64, key: &[u8]) -> RequestBody {
    let id = SessionId { name: b"s", opened_at: LogTime(5) };
    let session = Some(SessionHeader { id, number: seq, lowest: 1 });
    let operation = Operation::PutFor { key, value: b"v", lifetime: ExpiryPolicy::Session };
    command(Command::Change { session, operation })
}

fn apply(machine: &mut Machine, request: &RequestBody) {
    let RequestBody::Write(command) = request else { panic!("only writes are applied") };
    let is_permission_change = PermissionChange::matches_tag(command);
    let kind = if is_permission_change { EntryKind::PERMISSIONS } else { EntryKind::COMMAND };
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
        &*raft_kv_server::StoreService::new_service(machine.view().0),
    )
}

fn authorize_user(
    user: &str,
    request: &RequestBody,
    machine: &Machine,
) -> Result<(), AuthorizeError> {
    let requester = Requester::new(&ClientIdentity::User(user.to_owned()), machine.permissions());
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

/// Determines which permission a request requires, by trying users that each have just one.
fn required_permission(request: &RequestBody, machine: &Machine) -> &'static str {
    let anonymous = Requester::new(&ClientIdentity::Anonymous, machine.permissions());
    if authorize(&anonymous, request, machine).is_ok() {
        return "nothing";
    }
    // Each user, and the label of the matching row in docs/guide/how-to/permissions.md.
    let rows = [
        ("nobody", "being a user"),
        ("reader", "read"),
        ("writer", "write"),
        ("both", "read and write"),
        ("watcher", "`monitor`"),
        ("saver", "`backup`"),
        ("root", "`admin`"),
    ];
    let first_allowed =
        rows.into_iter().find(|(user, _)| authorize_user(user, request, machine).is_ok());
    first_allowed.unwrap_or_else(|| panic!("not even an admin may {request:?}")).1
}

/// The name of the request in docs/guide/how-to/permissions.md. A new kind of request must get its
/// own row, and an example in [`example_requests`].
#[deny(clippy::wildcard_enum_match_arm)]
fn doc_name(request: &RequestBody) -> &'static str {
    match request {
        RequestBody::Ping => "ping",
        RequestBody::Status => "status",
        RequestBody::Write(command) if PermissionChange::matches_tag(command) => {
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
            Command::Change { operation, .. } => operation_doc_name(&operation),
            Command::Transact { transaction, .. } => {
                let mut actions = transaction.actions(true).chain(transaction.actions(false));
                match actions.next() {
                    None => "a condition of `txn`",
                    Some(Action::Get { .. }) => "get",
                    Some(Action::Change(operation) | Action::Attempt(operation)) => {
                        operation_doc_name(&operation)
                    }
                    Some(Action::Replace { .. } | Action::PutWithSession { .. }) => "put",
                    Some(Action::DeleteRange { .. }) => "del",
                    Some(Action::Nested(nested)) => match nested.actions(false).next() {
                        Some(Action::Change(operation)) => operation_doc_name(&operation),
                        other => panic!("no example has {other:?}"),
                    },
                    other => panic!("{other:?} has no row"),
                }
            }
            Command::OpenSession { .. } => "session open",
            Command::CloseSession(_) => "session close",
        },
        RequestBody::Read { query, .. } if Permissions::is_query(query) => "user",
        RequestBody::Read { query, .. } if UserQuery::matches_tag(query) => "user whoami",
        RequestBody::Read { query, .. } if AdminRequest::matches_tag(query) => {
            match AdminRequest::decode(query).unwrap() {
                AdminRequest::Events { .. } => "events",
                AdminRequest::LogLevels { set: None } => "log-level",
                AdminRequest::LogLevels { .. } => "log-level SPEC",
                AdminRequest::CheckPermission(_) => "--dry-run",
                AdminRequest::AuditReport(_) => "a gate's report of refusals",
                AdminRequest::Archive | AdminRequest::Certificates { with_clients: false } => {
                    "health"
                }
                AdminRequest::ArchiverReport(_) => "backup follow",
                AdminRequest::Clients => "top",
                AdminRequest::Certificates { .. } => "tls revoke ca",
                AdminRequest::ObservedAddresses
                | AdminRequest::PeerState
                | AdminRequest::DataAge => "status",
                AdminRequest::AnnounceGate(_) => "its announcement",
                other => panic!("{other:?} has no row"),
            }
        }
        RequestBody::Read { query, .. } if Lookup::decode(query).is_ok() => "get",
        RequestBody::Scan { query, .. } if Inspection::matches_tag(query) => "inspection",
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

fn operation_doc_name(operation: &Operation<'_>) -> &'static str {
    match operation {
        Operation::Put { .. } | Operation::PutFor { .. } => "put",
        Operation::Delete { .. } => "del",
        Operation::CompareAndSwap { .. } => "cas",
        Operation::Increment { .. } => "incr",
        Operation::SetLifetime { .. } => "ttl",
    }
}

/// A request of each kind.
fn example_requests() -> Vec<RequestBody> {
    let (key, value, lifetime) = (&b"k"[..], &b"v"[..], ExpiryPolicy::Permanent);
    let expected = raft_state::kv::ExpectedState::Absent;
    let operations = [
        Operation::Put { key, value },
        Operation::PutFor { key, value, lifetime },
        Operation::Delete { key },
        Operation::CompareAndSwap { key, expected, value },
        Operation::Increment { key, by: 1 },
        Operation::SetLifetime { key, lifetime },
    ];
    let actions = operations.map(Action::Change);
    let put_with_session = Action::PutWithSession { key, value, session: b"s" };
    let delete_range = Action::DeleteRange { from: key, to: b"l", most: 3 };
    let other_actions =
        [Action::Get { key }, Action::Replace { key, value }, put_with_session, delete_range];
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
    let mut requests = vec![
        RequestBody::Ping,
        RequestBody::Status,
        transaction_with(Some(&Condition::absent(key)), None, false),
        RequestBody::Read { consistency, query: encoded(|out| lookup.encode(out)) },
        RequestBody::Read { consistency, query: Permissions::query().into() },
        RequestBody::Read { consistency, query: encoded(|out| UserQuery::default().encode(out)) },
        RequestBody::Scan { consistency, query: encoded(|out| Query::Scan(Scan::ALL).encode(out)) },
        RequestBody::Scan { consistency, query: encoded(|out| inspection.encode(out)) },
        watch(&KeyRange::all()),
        RequestBody::Log(LogRequest { behind: vec![last], until: None }),
        RequestBody::Transfer(None),
        RequestBody::TakeSnapshot,
        RequestBody::Snapshots,
        RequestBody::SnapshotPiece { snapshot, offset: 0 },
        RequestBody::ChangeMembers { expected: Index(1), members: Configuration::default() },
    ];
    let get_log_levels = AdminRequest::LogLevels { set: None };
    let admin_requests = [
        AdminRequest::Events { from: 0 },
        get_log_levels,
        AdminRequest::Clients,
        AdminRequest::Certificates { with_clients: true },
        AdminRequest::ObservedAddresses,
        AdminRequest::DataAge,
        AdminRequest::AnnounceGate(Default::default()),
        AdminRequest::LogLevels { set: Some(String::new()) },
        AdminRequest::CheckPermission(IntendedAction::Transfer),
        AdminRequest::AuditReport(Vec::new()),
        AdminRequest::Archive,
        AdminRequest::Certificates { with_clients: false },
        AdminRequest::ArchiverReport(Default::default()),
    ];
    requests.extend(admin_requests.map(|admin_request| RequestBody::Read {
        consistency,
        query: encoded(|out| admin_request.encode(out)),
    }));
    requests.extend(operations.map(write));
    requests.extend(
        actions
            .iter()
            .chain(&other_actions)
            .map(|action| transaction_with(None, Some(action), false)),
    );
    requests.extend(actions.iter().map(|action| transaction_with(None, Some(action), true)));
    requests.extend(sessions.map(command));
    requests.extend(queries.iter().map(read));
    requests.extend(user_setup_changes().iter().map(permission_request));
    requests.extend(
        [PermissionChange::Enable { by: "root" }, PermissionChange::Disable]
            .map(|change| permission_request(&change)),
    );
    requests
}

#[test]
fn required_permissions_match_the_documentation() {
    let machine = machine_with_users();
    for request in example_requests() {
        let (required, name) = (required_permission(&request, &machine), doc_name(&request));
        let row =
            PERMISSIONS_DOC.lines().find(|line| line.starts_with(&format!("| {required} | ")));
        let row = row.unwrap_or_else(|| {
            panic!("docs/guide/how-to/permissions.md has no row for `{required}`")
        });
        let is_documented = row.contains(name) || row.contains(&format!("`{name}`"));
        assert!(is_documented, "`{name}` needs {required}, which isn't documented: {request:?}");
    }
}

#[test]
fn monitor_and_backup_permit_only_their_own_requests() {
    let machine = machine_with_users();
    for (user, expected) in [
        ("watcher", &["snapshot ls", "events", "log-level", "top", "tls revoke ca"][..]),
        ("saver", &["repair", "snapshot trigger", "snapshot ls", "snapshot save", "backup follow"]),
    ] {
        let is_allowed =
            |user, request: &RequestBody| authorize_user(user, request, &machine).is_ok();
        let extra_requests = example_requests()
            .into_iter()
            .filter(|example| is_allowed(user, example) && !is_allowed("nobody", example));
        assert_eq!(extra_requests.map(|example| doc_name(&example)).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn backup_privilege_alone_gives_no_access_to_unowned_sessions() {
    let mut machine = machine_with_users();
    let roles = ["saver", "alice"].into();
    apply(&mut machine, &permission_request(&PermissionChange::SetUser { name: "alice", roles }));
    let id = |name: &'static str| SessionId { name: name.as_bytes(), opened_at: LogTime(5) };
    apply(&mut machine, &command(Command::OpenSession { id: id("old"), timeout: None }));
    let empty_txn = TransactionBuilder::default();
    for (name, is_backup_user_allowed) in
        [("old", false), ("gate-0123456789abcdef-1", false), ("new", true)]
    {
        let session = Some(SessionHeader { id: id(name), number: 1, lowest: 1 });
        for request in [
            Command::OpenSession { id: id(name), timeout: None },
            Command::Transact { session, transaction: empty_txn.transaction().unwrap() },
            Command::CloseSession(id(name)),
        ]
        .map(command)
        {
            let is_allowed = |user| authorize_user(user, &request, &machine).is_ok();
            assert_eq!(
                ["saver", "reader", "alice", "root"].map(is_allowed),
                [is_backup_user_allowed, true, true, true]
            );
        }
    }
}

#[test]
fn permission_covers_its_prefix_and_denial_names_the_key() {
    let machine = machine_with_users();
    let put = |key| Operation::Put { key, value: b"v" };
    let get = |keys: &[&'static [u8]]| read(&Query::Get { keys: keys.to_vec() });
    let scan = |prefix, from, to| read(&Query::Scan(Scan { prefix, from, to, ..Scan::ALL }));
    for (request, denied_action) in [
        (get(&[b"a/1", b"a/"]), None),
        (get(&[b"a/1", b"b"]), Some("read \"b\"")),
        (write(put(b"a/b/1")), None),
        (write(put(b"a/1")), Some("write \"a/1\"")),
        (write(Operation::Increment { key: b"a/b/1", by: 1 }), None),
        (transaction_with(None, Some(&Action::Change(put(b"a/1"))), true), Some("write \"a/1\"")),
        (transaction_with(Some(&Condition::absent(b"b")), None, true), Some("read \"b\"")),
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
        let result = authorize_user("alice", &request, &machine);
        let text =
            |action| format!("permission denied: user alice may not {action}; nothing was done");
        assert_eq!(denial_text(result), denied_action.map(text), "{request:?}");
    }
}

fn open_session(name: &[u8]) -> RequestBody {
    let id = SessionId { name, opened_at: LogTime(5) };
    command(Command::OpenSession { id, timeout: None })
}

/// A transaction that does nothing, as a command of this session.
fn noop_in_session(name: &[u8]) -> RequestBody {
    let id = SessionId { name, opened_at: LogTime(5) };
    let session = Some(SessionHeader { id, number: 1 << 63, lowest: 1 << 63 });
    let builder = TransactionBuilder::default();
    command(Command::Transact { session, transaction: builder.transaction().unwrap() })
}

#[test]
fn only_users_can_use_sessions_and_only_if_they_may_write_the_keys() {
    let machine = machine_with_users();
    let anonymous = Requester::new(&ClientIdentity::Anonymous, machine.permissions());
    for request in
        [transaction_with(None, None, false), noop_in_session(b"new"), open_session(b"new")]
    {
        assert!(denial_text(authorize(&anonymous, &request, &machine)).is_some());
        assert_eq!(authorize_user("nobody", &request, &machine), Ok(()));
    }
    for request in [noop_in_session(b"s"), open_session(b"s")] {
        assert_eq!(authorize_user("writer", &request, &machine), Ok(()));
        let text = "permission denied: user alice may not use this session, because some of its \
                    keys need `write`; nothing was done";
        assert_eq!(denial_text(authorize_user("alice", &request, &machine)).as_deref(), Some(text));
    }
}

#[test]
fn session_named_after_a_user_belongs_to_that_user() {
    let machine = machine_with_users();
    let request_builders: [fn(&[u8]) -> RequestBody; 4] = [
        noop_in_session,
        open_session,
        |name| read(&Query::Outcome { name, number: 1 }),
        |name| read(&Query::Session { name }),
    ];
    for build_request in request_builders {
        let alice_request = build_request(b"alice/job");
        authorize_user("alice", &alice_request, &machine).unwrap();
        authorize_user("root", &alice_request, &machine).unwrap();
        let text = "permission denied: user both may not use a session of user alice, which needs \
                    `admin`; nothing was done";
        assert_eq!(
            denial_text(authorize_user("both", &alice_request, &machine)).as_deref(),
            Some(text)
        );
        for name in [&b"alice"[..], b"alice-2/job", b"/alice/job", b"a user/job", b"\xff/job"] {
            authorize_user("both", &build_request(name), &machine).unwrap();
        }
    }
}

#[test]
fn session_keys_may_be_covered_by_different_prefixes() {
    let mut machine = machine_with_users();
    let mut role = Role::default();
    role.permit(b"k", AccessRight::Write).permit(b"m/", AccessRight::Write);
    apply(&mut machine, &permission_request(&PermissionChange::SetRole { name: "alice", role }));
    let keys = [(&b"k2"[..], true), (b"m/1", true), (b"m/2", true), (b"l", false)];
    for (seq, (key, is_permitted)) in (2..).zip(keys) {
        apply(&mut machine, &put_in_session(seq, key));
        assert_eq!(
            authorize_user("alice", &noop_in_session(b"s"), &machine).is_ok(),
            is_permitted,
            "{key:?}"
        );
    }
}

#[test]
fn denial_explains_unknown_token_or_certificate() {
    let machine = machine_with_users();
    for (identity, reason) in [
        (ClientIdentity::Anonymous, "connect with a user's token"),
        (ClientIdentity::Token(token("guessed")), "no user has this token"),
        (ClientIdentity::User("guessed".to_owned()), "no user with the name in the certificate"),
    ] {
        let requester = Requester::new(&identity, machine.permissions());
        let text = denial_text(authorize(&requester, &put(b"k"), &machine)).unwrap();
        assert!(text.contains("may not write \"k\"") && text.contains(reason), "{text}");
    }
}

#[test]
fn malformed_request_is_not_authorized_even_for_admin() {
    let machine = machine_with_users();
    let bytes = || Bytes::from_static(b"\xff");
    let consistency = Consistency::Stale;
    for request in [
        RequestBody::Write(bytes()),
        RequestBody::Read { consistency, query: bytes() },
        RequestBody::Scan { consistency, query: bytes() },
        RequestBody::Watch { from: None, keys: bytes() },
    ] {
        let result = authorize_user("root", &request, &machine);
        assert!(matches!(result, Err(AuthorizeError::Malformed(_))), "{request:?}: {result:?}");
    }
}

#[test]
fn node_identity_may_only_fetch_recovery_data() {
    let machine = machine_with_users();
    let node = Requester::new(&ClientIdentity::Node, machine.permissions());
    let permitted_requests = example_requests()
        .into_iter()
        .filter(|example| authorize(&node, example, &machine).is_ok());
    let mut names: Vec<&str> = permitted_requests.map(|request| doc_name(&request)).collect();
    names.dedup();
    let (recovery_requests, unrestricted_requests) = (
        ["repair", "snapshot ls", "snapshot save"],
        ["status", "its announcement", "--dry-run", "a gate's report of refusals", "health"],
    );
    assert_eq!(
        names,
        [&["ping", "status", "user whoami"][..], &recovery_requests, &unrestricted_requests]
            .concat()
    );
}
