//! Tests of entries that can't be applied, and of commands that are rejected before they are
//! proposed.

use super::*;

/// Validates a command with a maximum value size of 1,000 bytes.
fn validate(bytes: &[u8]) -> Result<(), InvalidCommandError> {
    check_command(bytes, 1000)
}

#[test]
fn unknown_entry_kind_fails_without_changing_state() {
    let mut replica = TestReplica::default();
    replica.put(b"k", b"v");
    let before =
        (replica.machine.applied(), replica.machine.state_hash(), replica.machine.log_time());
    replica.time += SECOND;
    let error = replica.apply_entry(EntryKind(99), b"anything").unwrap_err();
    assert!(matches!(error, ApplyError::NewerKind { kind: EntryKind(99), .. }));
    assert_eq!(
        error.to_string(),
        format!(
            "entry 2@3 is of kind 99, which version {} doesn't know; nothing is lost: start a \
             newer version of raft on this directory",
            env!("CARGO_PKG_VERSION")
        )
    );
    let after =
        (replica.machine.applied(), replica.machine.state_hash(), replica.machine.log_time());
    assert_eq!(before, after);
}

#[test]
fn unsupported_feature_level_error_names_required_version() {
    let mut replica = TestReplica::default();
    let mut payload = Vec::new();
    FeatureLevel { level: FEATURE_LEVEL + 1, version: "9.8.7" }.encode(&mut payload);
    payload.extend(b"what only that version can read");
    let error = replica.apply_entry(EntryKind::FEATURE_LEVEL, &payload).unwrap_err();
    assert!(error.to_string().contains("needs version 9.8.7"), "{error}");
    assert_eq!(replica.machine.feature_level(), 0);
}

#[test]
fn feature_level_never_decreases() {
    let mut replica = TestReplica::default();
    let mut raise = |level| (replica.raise_feature_level(level), replica.machine.feature_level());
    assert_eq!(raise(1), (ApplyResult::FeatureLevel(1), 1));
    assert_eq!(raise(1), (ApplyResult::Nothing, 1));
    assert_eq!(raise(0), (ApplyResult::Nothing, 1));
}

#[test]
fn undecodable_payload_fails_without_changing_state() {
    let mut replica = TestReplica::default();
    for kind in [
        EntryKind::BOOTSTRAP,
        EntryKind::COMMAND,
        EntryKind::SETTINGS,
        EntryKind::CHECKPOINT,
        EntryKind::FEATURE_LEVEL,
    ] {
        for payload in [&b""[..], b"\xfe\xfe\xfe\xfe\xfe\xfe\xfe\xfe\xfe"] {
            let result = replica.apply_entry(kind, payload).map(|(applied, _)| applied);
            assert!(
                matches!(result, Err(ApplyError::Undecodable { kind: found, .. }) if found == kind)
                    || matches!(result, Err(ApplyError::NewerLevel { .. })),
                "{kind:?}: {result:?}"
            );
            assert_eq!(replica.machine.applied(), LogId::ORIGIN);
        }
    }
}

#[test]
fn noop_and_configuration_entries_leave_hash_unchanged() {
    let mut replica = TestReplica::default();
    let hash_before = replica.machine.state_hash();
    replica.time = 5;
    for kind in [EntryKind::NOOP, EntryKind::CONFIGURATION] {
        assert_eq!(
            replica.apply_entry(kind, b"any bytes").unwrap(),
            (ApplyResult::Nothing, vec![])
        );
    }
    assert_eq!(replica.machine.state_hash(), hash_before);
    assert_eq!(
        (replica.machine.applied().index, replica.machine.log_time()),
        (Index(2), LogTime(5))
    );
    replica.time = 3;
    replica.apply_entry(EntryKind::NOOP, b"").unwrap();
    assert_eq!(replica.machine.log_time(), LogTime(5), "log time never goes back");
}

#[test]
#[should_panic(expected = "one by one, in order")]
fn out_of_order_entry_panics() {
    let mut replica = TestReplica::default();
    let bytes = encode_entry(EntryKind::NOOP, LogId::new(Term(1), Index(2)), LogTime(0), b"");
    let _ = replica.machine.apply(EntryRef::read(&bytes).unwrap(), &mut BytesMut::new());
}

#[test]
fn bootstrap_entry_sets_initial_settings() {
    use raft_model::{Bootstrap, ClusterId, Configuration, Epoch, NodeId};
    let settings = Settings { max_sessions: 99, ..Settings::default() };
    let bootstrap = Bootstrap {
        cluster: ClusterId(1),
        epoch: Epoch(0),
        founder: NodeId::new(1).unwrap(),
        name: "raft".to_owned(),
        configuration: Configuration::new(vec![]),
        settings: settings.encode(),
        restored: None,
    };
    let payload = encode_to_vec(|out| bootstrap.encode(out));
    let mut replica = TestReplica::default();
    assert_eq!(
        replica.apply_entry(EntryKind::BOOTSTRAP, &payload).unwrap().0,
        ApplyResult::Nothing
    );
    assert_eq!(replica.machine.settings(), settings);
    let updated = Settings { max_sessions: 100, ..settings };
    assert_eq!(
        replica.apply_entry(EntryKind::SETTINGS, &updated.encode()).unwrap().0,
        ApplyResult::Settings
    );
    assert_eq!(replica.machine.settings(), updated);
}

#[test]
fn validation_rejects_oversized_and_malformed_commands() {
    let encode_write = |operation| encode_command(&Command::Change { session: None, operation });
    let long_bytes = vec![b'x'; 4097];
    let at_limit =
        encode_write(Operation::Put { key: &long_bytes[..4096], value: &long_bytes[..1000] });
    assert_eq!(validate(&at_limit), Ok(()));
    let error_text = |bytes: &[u8]| validate(bytes).unwrap_err().to_string();
    let long_value_put = Operation::Put { key: b"k", value: &long_bytes[..1001] };
    assert_eq!(
        error_text(&encode_write(long_value_put)),
        "the value has 1001 bytes, but the limit is 1000; nothing was changed"
    );
    let swap = Operation::CompareAndSwap {
        key: b"k",
        expected: ExpectedState::Value(&long_bytes),
        value: &long_bytes[..1001],
    };
    assert!(validate(&encode_write(swap)).unwrap_err().is_too_large());
    let long_key_put = Operation::Put { key: &long_bytes, value: b"" };
    assert!(validate(&encode_write(long_key_put)).unwrap_err().is_too_large());
    assert_eq!(
        error_text(&encode_write(Operation::Delete { key: b"" })),
        "key at offset 2: 0 is not a value of this field; nothing was changed"
    );
    let oversized_command =
        encode_write(Operation::Put { key: b"k", value: &vec![0; MAX_COMMAND_BYTES] });
    assert!(check_command(&oversized_command, u64::MAX).unwrap_err().is_too_large());
    assert!(!validate(b"").unwrap_err().is_too_large());
}

#[test]
fn longest_command_fits_in_an_entry_and_its_value_in_every_response() {
    let key = [b'k'; MAX_KEY_BYTES as usize];
    let next_key = [b'l'; MAX_KEY_BYTES as usize];
    let put = |value| {
        let operation = Operation::Put { key: &key, value };
        encode_command(&Command::Change { session: None, operation })
    };
    let value = vec![b'x'; MAX_COMMAND_BYTES - put(b"").len()];
    let bytes = put(&value);
    assert_eq!(check_command(&bytes, u64::MAX), Ok(()));
    let mut replica = TestReplica::default();
    replica.apply_entry(EntryKind::COMMAND, &bytes).unwrap();
    replica.put(&next_key, b"");
    for query in [Query::Get { keys: vec![&key, &next_key] }, Query::Scan(Scan::ALL)] {
        let response = replica.query(&query);
        assert!(
            response.len() > value.len() && response.len() < MAX_ENTRY_BYTES,
            "{}",
            response.len()
        );
    }
}

#[test]
fn validation_checks_session_names_and_sequence_numbers() {
    let encode_write = |name, seq, lowest_seq| {
        let id = SessionId { name, opened_at: LogTime(1) };
        encode_command(&Command::Change {
            session: Some(SessionHeader { id, number: seq, lowest: lowest_seq }),
            operation: Operation::Delete { key: b"k" },
        })
    };
    assert_eq!(validate(&encode_write(&[b's'; 64], u64::MAX - 1, 1)), Ok(()));
    assert!(validate(&encode_write(&[b's'; 65], 1, 1)).unwrap_err().is_too_large());
    for (name, seq, lowest_seq) in
        [(&b""[..], 1, 1), (b"s", 0, 0), (b"s", 1, 0), (b"s", 1, 2), (b"s", u64::MAX, 1)]
    {
        let error = validate(&encode_write(name, seq, lowest_seq)).unwrap_err();
        assert!(matches!(error, InvalidCommandError::Malformed(_)), "{name:?} {seq} {lowest_seq}");
    }
}

#[test]
fn validation_rejects_out_of_range_settings() {
    let valid = Settings::default();
    let invalid = [
        Settings { session_timeout: Duration::from_millis(999), ..valid },
        Settings { session_timeout: Duration::from_secs(367 * 86_400), ..valid },
        Settings { max_sessions: 0, ..valid },
        Settings { max_sessions: u32::MAX, ..valid },
        Settings { max_answer_bytes: (8 << 20) - 1, ..valid },
        Settings { max_answer_bytes: u64::MAX, ..valid },
    ];
    assert_eq!(check_settings(&valid.encode()), Ok(()));
    for settings in invalid {
        assert!(check_settings(&settings.encode()).is_err(), "{settings:?}");
    }
    let mut newer_layout = valid.encode();
    // The first byte is the layout version.
    newer_layout[0] = 2;
    assert!(check_settings(&newer_layout).is_err());
}
