//! A program that provokes the errors of the library, and checks what release 0.1 gave for them. It
//! uses only the standard library and the names of that release.

use std::time::Duration;

use raft_node::client::{
    Client, Doubt, Endpoint, Failure, Lock, Options, Pipeline, Reason, Watch, WatchEnd,
};
use raft_node::kv::{
    Expected, KeyRange, Lifetime, MAX_COMMAND_BYTES, MAX_KEY_BYTES, MAX_KEYS, MAX_SESSION_KEYS,
    MAX_TIME_TO_LIVE, Operation, Refusal, SESSION_WINDOW, Scan,
};
use raft_node::model::{Configuration, Index, LogId, NodeId, SnapshotId, Standing};
use raft_node::wire::{HelloRefusal, RefusalCode};

pub(super) const LONG_KEY: &[u8] = &[b'k'; MAX_KEY_BYTES as usize + 1];

#[track_caller]
pub(super) fn reason<T>(result: Result<T, Failure>) -> Reason {
    match result.map(drop) {
        Err(Failure::Refused(refused)) => refused.reason,
        other => panic!("expected a rejection: {other:?}"),
    }
}

#[track_caller]
pub(super) fn code<T>(result: Result<T, Failure>) -> RefusalCode {
    match reason(result) {
        Reason::Node { code, .. } => code,
        other => panic!("expected a node's code: {other:?}"),
    }
}

#[track_caller]
fn doubt<T>(result: Result<T, Failure>) -> Doubt {
    match result.map(drop) {
        Err(Failure::Unknown(unknown)) => unknown.doubt,
        other => panic!("expected an unknown outcome: {other:?}"),
    }
}

/// A client that tries each node once.
fn impatient_client(options: &Options) -> Client {
    Client::new(Options { patient: false, ..options.clone() })
}

/// The client's own checks must agree with the node. A pipeline makes none, so it shows the node's
/// code.
pub(super) fn write_with_bad_arguments(options: &Options) -> Result<(), Failure> {
    let mut client = Client::new(options.clone());
    let mut pipeline = Pipeline::open(options.clone(), b"unchecked")?;
    let long_value = vec![0; 2 << 20];
    let [no_time, too_long] = [Duration::ZERO, MAX_TIME_TO_LIVE * 2].map(Lifetime::TimeToLive);
    let mut cases = vec![(Operation::Put { key: b"k", value: &long_value }, RefusalCode::TooLarge)];
    for lifetime in [no_time, too_long] {
        let put = Operation::PutFor { key: b"k", value: b"", lifetime };
        let change = Operation::SetLifetime { key: b"k", lifetime };
        cases.extend([put, change].map(|operation| (operation, RefusalCode::BadRequest)));
    }
    for (key, expected) in [(LONG_KEY, RefusalCode::TooLarge), (b"", RefusalCode::BadRequest)] {
        let operations = [
            Operation::Put { key, value: b"" },
            Operation::Delete { key },
            Operation::CompareAndSwap { key, expected: Expected::Absent, value: b"" },
            Operation::Increment { key, by: 1 },
            Operation::PutFor { key, value: b"", lifetime: no_time },
            Operation::SetLifetime { key, lifetime: Lifetime::Permanent },
        ];
        cases.extend(operations.map(|operation| (operation, expected)));
    }
    for (case, (operation, expected)) in cases.into_iter().enumerate() {
        pipeline.submit(&operation).expect("the pipeline is empty");
        let (_, unchecked) = pipeline.receive()?.expect("a write is under way");
        assert_eq!(code(unchecked), expected, "case {case} in a pipeline");
        assert_eq!(code(write(&mut client, operation)), expected, "case {case}");
    }
    assert_eq!(code(client.put_for(b"k", b"", Lifetime::Session)), RefusalCode::BadRequest);
    let lock = Lock::queue_up(options.clone(), &LONG_KEY[1..], b"", Duration::from_secs(600));
    assert_eq!(code(lock), RefusalCode::TooLarge);
    Ok(())
}

fn write(client: &mut Client, operation: Operation<'_>) -> Result<(), Failure> {
    match operation {
        Operation::Put { key, value } => client.put(key, value).map(drop),
        Operation::Delete { key } => client.delete(key).map(drop),
        Operation::CompareAndSwap { key, expected, value } => {
            client.compare_and_swap(key, expected, value).map(drop)
        }
        Operation::Increment { key, by } => client.increment(key, by).map(drop),
        Operation::PutFor { key, value, lifetime } => {
            client.put_for(key, value, lifetime).map(drop)
        }
        Operation::SetLifetime { key, lifetime } => client.set_lifetime(key, lifetime).map(drop),
    }
}

/// Unlike a write, a read with a long key is a bad request.
pub(super) fn read_with_bad_arguments(options: &Options) {
    let mut client = Client::new(options.clone());
    let too_many = vec![&b"k"[..]; MAX_KEYS as usize + 1];
    for keys in [&[LONG_KEY][..], &[b""], &[], &too_many] {
        assert_eq!(code(client.get(keys)), RefusalCode::BadRequest);
    }
    for key in [LONG_KEY, b""] {
        assert_eq!(code(client.lifetime(key)), RefusalCode::BadRequest);
    }
    for scan in [Scan { limit: 0, ..Scan::ALL }, Scan { prefix: LONG_KEY, ..Scan::ALL }] {
        assert_eq!(code(client.scan(&scan)), RefusalCode::BadRequest);
        assert_eq!(code(client.pages(&scan)), RefusalCode::BadRequest);
    }
    assert!(Endpoint::parse("no-port").is_err());
}

/// The limit of a whole request comes before those of its fields.
pub(super) fn send_oversized_requests(options: &Options) {
    let mut client = Client::new(options.clone());
    let huge = vec![0; MAX_COMMAND_BYTES];
    let many_keys = vec![&LONG_KEY[1..]; 2 * MAX_KEYS as usize];
    assert!(matches!(reason(client.put(b"k", &huge)), Reason::TooLarge { .. }));
    assert!(matches!(reason(client.put(&huge, b"")), Reason::TooLarge { .. }));
    assert!(matches!(reason(client.get(&[&huge])), Reason::TooLarge { .. }));
    assert!(matches!(reason(client.get(&many_keys)), Reason::TooLarge { .. }));
}

pub(super) fn exceed_limits_of_store(options: &Options) -> Result<(), Failure> {
    let mut client = Client::new(options.clone());
    client.put(b"name", b"ann")?;
    assert_eq!(reason(client.increment(b"name", 1)), Reason::Store(Refusal::NotANumber));
    client.increment(b"count", i64::MAX)?;
    assert_eq!(reason(client.increment(b"count", 1)), Reason::Store(Refusal::Overflow));

    let mut pipeline = Pipeline::open(options.clone(), b"many keys")?;
    let mut last_result = None;
    for number in 0..=MAX_SESSION_KEYS {
        let key = number.to_be_bytes();
        let put = Operation::PutFor { key: &key, value: b"", lifetime: Lifetime::Session };
        while pipeline.submit(&put).is_none() {
            pipeline.receive()?;
        }
    }
    while let Some((_, result)) = pipeline.receive()? {
        last_result = Some(result);
    }
    let last_result = last_result.expect("writes were under way");
    assert_eq!(reason(last_result), Reason::Store(Refusal::TooManyKeys));
    Ok(())
}

pub(super) fn misuse_sessions(options: &Options) -> Result<(), Failure> {
    let [mut client, mut other] = [options.clone(), options.clone()].map(Client::new);
    for name in [&b""[..], &[b's'; 65]] {
        assert_eq!(reason(client.open_session(name)), Reason::SessionName);
    }
    for timeout in [Duration::from_millis(999), MAX_TIME_TO_LIVE].map(Some) {
        assert_eq!(code(client.open_session_for(b"s", timeout)), RefusalCode::BadRequest);
        assert_eq!(code(client.ensure_session(b"s", timeout)), RefusalCode::BadRequest);
    }

    // Both find the name free, at different log times.
    client.number_next(b"taken", 1)?;
    other.put(b"k", b"")?;
    other.number_next(b"taken", 1)?;
    client.put(b"k", b"")?;
    let in_use = reason(other.put(b"k", b""));
    assert!(matches!(in_use, Reason::Store(Refusal::SessionInUse { .. })), "{in_use:?}");

    client.open_session(b"ended")?;
    client.put_for(b"ephemeral", b"", Lifetime::Session)?;
    other.end_session(b"ended")?;
    assert!(client.put(b"k", b"").is_err_and(|failure| failure.is_by_end_of_session()));

    assert_eq!(doubt(other.number_next(b"job", 2)), Doubt::Forgotten(Refusal::SessionForgotten));
    for number in [1, 2 * SESSION_WINDOW] {
        other.number_next(b"job", number)?;
        other.put(b"k", b"")?;
    }
    other.number_next(b"job", 2)?;
    let forgotten = doubt(other.put(b"k", b""));
    assert!(matches!(forgotten, Doubt::Forgotten(Refusal::NumberForgotten { .. })));
    Ok(())
}

/// Otherwise the next write would take the number, and the corrected one get that write's response.
pub(super) fn correct_a_numbered_write(options: &Options) -> Result<(), Failure> {
    let mut client = Client::new(options.clone());
    client.number_next(b"corrected", 1)?;
    assert_eq!(code(client.put(b"", b"")), RefusalCode::BadRequest);
    client.put(b"unnumbered", b"")?;
    client.number_next(b"corrected", 1)?;
    client.put(b"numbered", b"")?;
    assert!(client.get(&[b"numbered"])?.answer[0].is_some(), "an acknowledged write is missing");
    Ok(())
}

/// The cluster must have a single node.
pub(super) fn administer_with_bad_arguments(options: &Options) -> Result<(), Failure> {
    let transfer = impatient_client(options).transfer_leadership(NodeId::new(9));
    assert_eq!(code(transfer), RefusalCode::NoTarget);
    let mut client = Client::new(options.clone());
    let status = client.status()?;
    let snapshot = SnapshotId { last: LogId::ORIGIN, bytes: 1, hash: 0 };
    assert_eq!(code(client.snapshot_piece(snapshot, 0)), RefusalCode::SnapshotGone);
    let mut seats = status.configuration.seats().to_vec();
    seats[0].standing = Standing::Learner;
    let mut change_members =
        |index| client.change_members(index, Configuration::new(seats.clone()));
    assert_eq!(
        code(change_members(status.configuration_index.next())),
        RefusalCode::MembersChanged
    );
    assert_eq!(code(change_members(status.configuration_index)), RefusalCode::BadMembers);
    Ok(())
}

pub(super) fn watch_compacted_changes(options: &Options) {
    let end = Watch::open(options.clone(), KeyRange::all(), Some(Index(1))).err();
    assert!(matches!(end, Some(WatchEnd::Gone { .. })), "{end:?}");
}

pub(super) fn watch_across_replacement(options: &Options, replace_cluster: impl FnOnce()) {
    let options = Options { patient: false, ..options.clone() };
    let mut watch = Watch::open(options, KeyRange::all(), None).expect("the node is up");
    replace_cluster();
    let end = watch.next(Duration::from_secs(60));
    assert!(matches!(end, Err(WatchEnd::Anew)), "{end:?}");
}

pub(super) fn call_stopped_node(options: &Options) {
    assert_eq!(reason(impatient_client(options).put(b"k", b"")), Reason::CannotConnect);
    let options = Options { patient: false, ..options.clone() };
    let end = Watch::open(options, KeyRange::all(), None).err();
    assert!(matches!(end, Some(WatchEnd::Failed(_))), "{end:?}");
}

pub(super) fn call_http_port(options: &Options) {
    let reason = reason(impatient_client(options).ping());
    assert!(matches!(reason, Reason::Door { code: HelloRefusal::PROTOCOL, .. }), "{reason:?}");
}

pub(super) fn call_node_without_cluster(options: &Options) {
    assert_eq!(code(impatient_client(options).put(b"k", b"")), RefusalCode::NotFormed);
}

pub(super) fn call_only_a_follower(options: &Options) {
    let mut client = Client::new(Options { fixed: true, ..options.clone() });
    assert_eq!(code(client.put(b"k", b"")), RefusalCode::NotLeader);
}

pub(super) fn call_minority(options: &Options) {
    assert_eq!(reason(impatient_client(options).put(b"k", b"")), Reason::NoLeader);
}

/// Returns a client with an open connection.
pub(super) fn connect(options: &Options) -> Client {
    let mut client = Client::new(options.clone());
    // A busy host may take longer than a short timeout.
    while client.get(&[b"k"]).is_err() {}
    client
}

pub(super) fn call_frozen_node(options: &Options, freeze: impl FnOnce()) {
    let options = Options { timeout: Duration::from_secs(1), ..options.clone() };
    let (mut reader, mut writer) = (connect(&options), connect(&options));
    freeze();
    assert!(matches!(reason(reader.get(&[b"k"])), Reason::TimedOut(_)));
    assert!(matches!(doubt(writer.put(b"k", b"")), Doubt::TimedOut(_)));
}

pub(super) fn write_to_crashing_node(client: &mut Client) {
    assert!(matches!(doubt(client.put(b"k", b"")), Doubt::Cut(_)));
}
