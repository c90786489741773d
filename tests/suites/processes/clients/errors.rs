//! Provokes the errors of the client library at real nodes, and checks the cause of each. Programs
//! match on these causes, so they are part of the stable API.

use std::net::IpAddr;
use std::time::Duration;
use std::{fs, thread};

use raft_node::client::{
    AsyncClient, Client, ClientError, Endpoint, Lock, Options, Pipeline, RejectionReason,
    UnknownOutcomeReason, Watch, WatchError,
};
use raft_node::kv::{
    CommandRejection, ExpectedState, ExpiryPolicy, KeyRange, MAX_COMMAND_BYTES, MAX_KEY_BYTES,
    MAX_KEYS, MAX_SESSION_KEYS, MAX_TIME_TO_LIVE, Operation, SESSION_WINDOW, Scan,
};
use raft_node::model::{Configuration, Index, LogId, MemberRole, NodeId, SnapshotId};
use raft_node::wire::{HelloRejection, RejectionCode};
use raft_test_cluster::harness::{Cluster, ClusterSpec, NO_LOG_RETENTION, wait_until};

const LONG_KEY: &[u8] = &[b'k'; MAX_KEY_BYTES as usize + 1];

#[track_caller]
fn reason<T>(result: Result<T, ClientError>) -> RejectionReason {
    match result.map(drop) {
        Err(ClientError::Refused(refused)) => refused.reason,
        other => panic!("expected a rejection: {other:?}"),
    }
}

#[track_caller]
fn code<T>(result: Result<T, ClientError>) -> RejectionCode {
    match reason(result) {
        RejectionReason::Node { code, .. } => code,
        other => panic!("expected a node's code: {other:?}"),
    }
}

#[track_caller]
fn unknown_reason<T>(result: Result<T, ClientError>) -> UnknownOutcomeReason {
    match result.map(drop) {
        Err(ClientError::Unknown(unknown)) => unknown.doubt,
        other => panic!("expected an unknown outcome: {other:?}"),
    }
}

/// A client that tries each node once.
fn impatient_client(options: &Options) -> Client {
    Client::new(Options { patient: false, ..options.clone() })
}

/// Returns a client with an open connection.
fn connect(options: &Options) -> Client {
    let mut client = Client::new(options.clone());
    // A busy host may take longer than a short timeout.
    while client.get(&[b"k"]).is_err() {}
    client
}

fn write(client: &mut Client, operation: Operation<'_>) -> Result<(), ClientError> {
    match operation {
        Operation::Put { key, value } => client.put(key, value).map(drop),
        Operation::Delete { key } => client.delete(key).map(drop),
        Operation::CompareAndSwap { key, expected, value } => {
            client.compare_and_swap(key, expected, value).map(drop)
        }
        Operation::Increment { key, by } => client.increment(key, by).map(drop),
        Operation::PutFor { key, value, lifetime } => {
            client.put_with_expiry(key, value, lifetime).map(drop)
        }
        Operation::SetLifetime { key, lifetime } => client.set_expiry(key, lifetime).map(drop),
    }
}

/// The client's own checks must agree with the node. A pipeline makes none, so it shows the node's
/// code.
#[test]
fn invalid_writes_get_the_same_code_from_client_and_node() -> Result<(), ClientError> {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let options = cluster.retrying_options();
    let mut client = Client::new(options.clone());
    let mut pipeline = Pipeline::open(options.clone(), b"unchecked")?;
    let long_value = vec![0; 2 << 20];
    let [no_time, too_long] = [Duration::ZERO, MAX_TIME_TO_LIVE * 2].map(ExpiryPolicy::TimeToLive);
    let mut cases =
        vec![(Operation::Put { key: b"k", value: &long_value }, RejectionCode::TooLarge)];
    for lifetime in [no_time, too_long] {
        let put = Operation::PutFor { key: b"k", value: b"", lifetime };
        let change = Operation::SetLifetime { key: b"k", lifetime };
        cases.extend([put, change].map(|operation| (operation, RejectionCode::BadRequest)));
    }
    for (key, expected) in [(LONG_KEY, RejectionCode::TooLarge), (b"", RejectionCode::BadRequest)] {
        let operations = [
            Operation::Put { key, value: b"" },
            Operation::Delete { key },
            Operation::CompareAndSwap { key, expected: ExpectedState::Absent, value: b"" },
            Operation::Increment { key, by: 1 },
            Operation::PutFor { key, value: b"", lifetime: no_time },
            Operation::SetLifetime { key, lifetime: ExpiryPolicy::Permanent },
        ];
        cases.extend(operations.map(|operation| (operation, expected)));
    }
    for (case, (operation, expected)) in cases.into_iter().enumerate() {
        pipeline.submit(&operation).expect("the pipeline is empty");
        let (_, unchecked) = pipeline.receive()?.expect("a write is in flight");
        assert_eq!(code(unchecked), expected, "case {case} in a pipeline");
        assert_eq!(code(write(&mut client, operation)), expected, "case {case}");
    }
    assert_eq!(
        code(client.put_with_expiry(b"k", b"", ExpiryPolicy::Session)),
        RejectionCode::BadRequest
    );
    let lock = Lock::enqueue(options.clone(), &LONG_KEY[1..], b"", Duration::from_secs(600));
    assert_eq!(code(lock), RejectionCode::TooLarge);
    Ok(())
}

/// Unlike a write, a read with a long key is a bad request.
#[test]
fn invalid_reads_are_bad_requests() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let options = cluster.retrying_options();
    let mut client = Client::new(options.clone());
    let too_many = vec![&b"k"[..]; MAX_KEYS as usize + 1];
    for keys in [&[LONG_KEY][..], &[b""], &[], &too_many] {
        assert_eq!(code(client.get(keys)), RejectionCode::BadRequest);
    }
    for key in [LONG_KEY, b""] {
        assert_eq!(code(client.expiry(key)), RejectionCode::BadRequest);
    }
    for scan in [Scan { limit: 0, ..Scan::ALL }, Scan { prefix: LONG_KEY, ..Scan::ALL }] {
        assert_eq!(code(client.scan(&scan)), RejectionCode::BadRequest);
        assert_eq!(code(client.pages(&scan)), RejectionCode::BadRequest);
    }
    assert!(Endpoint::parse("no-port").is_err());
}

#[test]
fn invalid_admin_requests_get_their_own_codes() -> Result<(), ClientError> {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let options = cluster.retrying_options();
    let transfer = impatient_client(&options).transfer_leadership(NodeId::new(9));
    assert_eq!(code(transfer), RejectionCode::NoTarget);
    let mut client = Client::new(options.clone());
    let status = client.status()?;
    let snapshot = SnapshotId { last: LogId::ORIGIN, bytes: 1, hash: 0 };
    assert_eq!(code(client.snapshot_chunk(snapshot, 0)), RejectionCode::SnapshotGone);
    let mut members = status.configuration.members().to_vec();
    members[0].standing = MemberRole::Learner;
    let mut change_members =
        |index| client.change_members(index, Configuration::new(members.clone()));
    assert_eq!(
        code(change_members(status.configuration_index.next())),
        RejectionCode::MembersChanged
    );
    assert_eq!(code(change_members(status.configuration_index)), RejectionCode::BadMembers);
    Ok(())
}

/// The limit of a whole request comes before those of its fields.
#[test]
fn oversized_requests_are_too_large() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let options = cluster.retrying_options();
    let mut client = Client::new(options.clone());
    let huge = vec![0; MAX_COMMAND_BYTES];
    let many_keys = vec![&LONG_KEY[1..]; 2 * MAX_KEYS as usize];
    assert!(matches!(reason(client.put(b"k", &huge)), RejectionReason::TooLarge { .. }));
    assert!(matches!(reason(client.put(&huge, b"")), RejectionReason::TooLarge { .. }));
    assert!(matches!(reason(client.get(&[&huge])), RejectionReason::TooLarge { .. }));
    assert!(matches!(reason(client.get(&many_keys)), RejectionReason::TooLarge { .. }));
}

#[test]
fn store_names_the_limit_that_a_write_exceeds() -> Result<(), ClientError> {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let options = cluster.retrying_options();
    let mut client = Client::new(options.clone());
    client.put(b"name", b"ann")?;
    assert_eq!(
        reason(client.increment(b"name", 1)),
        RejectionReason::Store(CommandRejection::NotANumber)
    );
    client.increment(b"count", i64::MAX)?;
    assert_eq!(
        reason(client.increment(b"count", 1)),
        RejectionReason::Store(CommandRejection::Overflow)
    );

    let mut pipeline = Pipeline::open(options.clone(), b"many keys")?;
    let mut last_result = None;
    for number in 0..=MAX_SESSION_KEYS {
        let key = number.to_be_bytes();
        let put = Operation::PutFor { key: &key, value: b"", lifetime: ExpiryPolicy::Session };
        while pipeline.submit(&put).is_none() {
            pipeline.receive()?;
        }
    }
    while let Some((_, result)) = pipeline.receive()? {
        last_result = Some(result);
    }
    let last_result = last_result.expect("writes were in flight");
    assert_eq!(reason(last_result), RejectionReason::Store(CommandRejection::TooManyKeys));
    Ok(())
}

#[test]
fn misused_sessions_give_distinct_causes() -> Result<(), ClientError> {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let options = cluster.retrying_options();
    let [mut client, mut other] = [options.clone(), options.clone()].map(Client::new);
    for name in [&b""[..], &[b's'; 65]] {
        assert_eq!(reason(client.open_session(name)), RejectionReason::SessionName);
    }
    for timeout in [Duration::from_millis(999), MAX_TIME_TO_LIVE].map(Some) {
        assert_eq!(code(client.open_session_for(b"s", timeout)), RejectionCode::BadRequest);
        assert_eq!(code(client.ensure_session(b"s", timeout)), RejectionCode::BadRequest);
    }

    // Both find the name free, at different log times.
    client.set_next_seq(b"taken", 1)?;
    other.put(b"k", b"")?;
    other.set_next_seq(b"taken", 1)?;
    client.put(b"k", b"")?;
    let in_use = reason(other.put(b"k", b""));
    assert!(
        matches!(in_use, RejectionReason::Store(CommandRejection::SessionInUse { .. })),
        "{in_use:?}"
    );

    client.open_session(b"ended")?;
    client.put_with_expiry(b"ephemeral", b"", ExpiryPolicy::Session)?;
    other.end_session(b"ended")?;
    assert!(client.put(b"k", b"").is_err_and(|error| error.is_session_ended()));

    assert_eq!(
        unknown_reason(other.set_next_seq(b"job", 2)),
        UnknownOutcomeReason::Forgotten(CommandRejection::SessionForgotten)
    );
    for number in [1, 2 * SESSION_WINDOW] {
        other.set_next_seq(b"job", number)?;
        other.put(b"k", b"")?;
    }
    other.set_next_seq(b"job", 2)?;
    let forgotten = unknown_reason(other.put(b"k", b""));
    assert!(matches!(
        forgotten,
        UnknownOutcomeReason::Forgotten(CommandRejection::NumberForgotten { .. })
    ));
    Ok(())
}

/// Otherwise the next write would take the number, and the corrected one get that write's response.
#[test]
fn rejected_write_does_not_pass_its_sequence_number_on() -> Result<(), ClientError> {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let options = cluster.retrying_options();
    let mut client = Client::new(options.clone());
    client.set_next_seq(b"corrected", 1)?;
    assert_eq!(code(client.put(b"", b"")), RejectionCode::BadRequest);
    client.put(b"unnumbered", b"")?;
    client.set_next_seq(b"corrected", 1)?;
    client.put(b"numbered", b"")?;
    assert!(client.get(&[b"numbered"])?.answer[0].is_some(), "an acknowledged write is missing");
    Ok(())
}

#[tokio::test]
async fn async_client_gives_the_same_errors_for_a_long_key() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let client = AsyncClient::new(cluster.retrying_options());
    let (key, ttl) = (LONG_KEY, Duration::from_secs(600));
    assert_eq!(code(client.put(key, b"").await), RejectionCode::TooLarge);
    assert_eq!(code(client.put_ephemeral(key, b"", ttl).await), RejectionCode::TooLarge);
    assert_eq!(code(client.get_one(key).await), RejectionCode::BadRequest);
    let oversized = reason(client.delete(&vec![0; MAX_COMMAND_BYTES]).await);
    assert!(matches!(oversized, RejectionReason::TooLarge { .. }), "{oversized:?}");
}

#[test]
fn watches_end_after_compaction_and_in_a_new_cluster() {
    let mut cluster = Cluster::start_with(&ClusterSpec::SINGLE_NODE, NO_LOG_RETENTION);
    let options = cluster.retrying_options();
    cluster.client().put_until_acked("key", "value");
    cluster.ctl("snapshot trigger");
    cluster.node(1).shut_down();
    cluster.start_node(1);
    cluster.wait_for_leader();
    let end = Watch::open(options.clone(), KeyRange::all(), Some(Index(1))).err();
    assert!(matches!(end, Some(WatchError::Gone { .. })), "{end:?}");

    let options = Options { patient: false, ..options };
    let mut watch = Watch::open(options, KeyRange::all(), None).expect("the node is up");
    cluster.node(1).kill();
    cluster.remove_member_records();
    cluster.start_node_with(1, &["--data", "other"]);
    cluster.wait_for_leader();
    let end = watch.next(Duration::from_secs(60));
    assert!(matches!(end, Err(WatchError::Anew)), "{end:?}");
}

#[test]
fn stopped_node_http_port_and_frozen_node_give_distinct_causes() {
    let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let options = cluster.retrying_options();
    let mut http = options.endpoints[0].clone();
    http.address.port = cluster.allocate_port();
    cluster.append_config(&format!("Http = {}", http.address));
    assert_eq!(reason(impatient_client(&options).put(b"k", b"")), RejectionReason::CannotConnect);
    let end =
        Watch::open(Options { patient: false, ..options.clone() }, KeyRange::all(), None).err();
    assert!(matches!(end, Some(WatchError::Failed(_))), "{end:?}");

    cluster.start_node(1);
    cluster.wait_for_leader();
    let at_http =
        reason(impatient_client(&Options { endpoints: vec![http], ..options.clone() }).ping());
    assert!(
        matches!(at_http, RejectionReason::Door { code: HelloRejection::PROTOCOL, .. }),
        "{at_http:?}"
    );

    let options = Options { timeout: Duration::from_secs(1), ..options };
    let (mut reader, mut writer) = (connect(&options), connect(&options));
    cluster.node(1).freeze();
    assert!(matches!(reason(reader.get(&[b"k"])), RejectionReason::TimedOut(_)));
    assert!(matches!(unknown_reason(writer.put(b"k", b"")), UnknownOutcomeReason::TimedOut(_)));
}

/// Whether a connection of the node has bytes that the node hasn't read.
fn has_unread_bytes(cluster: &Cluster, id: u16) -> bool {
    let (IpAddr::V4(host), port) = cluster.address(id) else { panic!("the tests use IPv4") };
    let address = format!("{:08X}:{port:04X}", u32::from_ne_bytes(host.octets()));
    let table = fs::read_to_string("/proc/net/tcp").expect("failed to read the socket table");
    let mut sockets = table.lines().map(|line| Vec::from_iter(line.split_whitespace()));
    // The fifth column has the lengths of the send queue and the receive queue.
    sockets.any(|columns| columns[1] == address && !columns[4].ends_with(":00000000"))
}

#[test]
fn crash_during_a_write_leaves_its_outcome_unknown() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut client = connect(&cluster.retrying_options());
    cluster.node(1).freeze();
    thread::scope(|scope| {
        scope.spawn(|| {
            assert!(matches!(unknown_reason(client.put(b"k", b"")), UnknownOutcomeReason::Cut(_)));
        });
        wait_until("the write to arrive", || has_unread_bytes(&cluster, 1));
        cluster.node(1).kill();
    });
}

#[test]
fn nodes_that_do_not_lead_say_why() {
    let mut cluster = Cluster::new(&ClusterSpec::STABLE_LEADER);
    let all_nodes = cluster.retrying_options();
    let only = |id: u16| {
        let endpoints = vec![all_nodes.endpoints[usize::from(id - 1)].clone()];
        Options { endpoints, ..all_nodes.clone() }
    };
    cluster.start_node(1);
    cluster.wait_for_status(1);
    assert_eq!(code(impatient_client(&only(1)).put(b"k", b"")), RejectionCode::NotFormed);

    cluster.start_all();
    cluster.wait_for_convergence();
    let follower = cluster.wait_for_followers()[0];
    let mut client = Client::new(Options { fixed: true, ..only(follower) });
    assert_eq!(code(client.put(b"k", b"")), RejectionCode::NotLeader);

    cluster.ids().filter(|id| *id != follower).for_each(|id| cluster.node(id).kill());
    wait_until("the leader to be missed", || cluster.wait_for_status(follower).leader.is_none());
    assert_eq!(reason(impatient_client(&all_nodes).put(b"k", b"")), RejectionReason::NoLeader);
}
