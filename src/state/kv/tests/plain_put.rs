//! Compares the shortcut for plain puts with the general path.

use proptest::prelude::*;

use super::*;
use crate::kv::plain_put::PlainPut;

fn encode_put(key: &[u8], value: &[u8]) -> Vec<u8> {
    encode_command(&Command::Change { session: None, operation: Operation::Put { key, value } })
}

/// Applies a put to `replica`, and through the general path to a clone.
fn assert_paths_agree(replica: &mut TestReplica, key: &[u8]) {
    let State(mut general) = replica.machine.view();
    let id = LogId::new(Term(3), general.applied().index.next());
    let bytes =
        encode_entry(EntryKind::COMMAND, id, LogTime(replica.time), &encode_put(key, b"new"));
    let entry = EntryRef::read(&bytes).unwrap();
    let (mut expected_response, mut response) = (BytesMut::new(), BytesMut::new());
    general.machine.start_entry(id.index, entry.payload());
    let expected_result = general.apply(entry, &mut expected_response).unwrap();
    let general = Machine::from_state(State(general));

    assert_eq!(replica.machine.apply(entry, &mut response), Ok(expected_result));
    assert_eq!(response, expected_response);
    assert_eq!(replica.machine.state_hash(), general.state_hash());
    assert_eq!(replica.machine.steps(), general.steps());
    assert!(replica.machine.changes(entry).eq(general.changes(entry)));
}

#[test]
fn shortcut_agrees_at_every_feature_level_while_keys_and_sessions_expire() {
    for level in 1..=FEATURE_LEVEL {
        // The larger number of keys forms a backlog.
        for expiring_count in [3_u32, 1500] {
            let mut replica = TestReplica::example();
            replica.raise_feature_level(level);
            assert_paths_agree(&mut replica, b"user:1");
            for number in 0..expiring_count {
                let lifetime = ExpiryPolicy::TimeToLive(Duration::from_secs(1));
                replica.apply_operation(Operation::PutFor {
                    key: &number.to_be_bytes(),
                    value: b"",
                    lifetime,
                });
            }
            assert_paths_agree(&mut replica, &0_u32.to_be_bytes());
            replica.time += 400 * 86_400 * SECOND;
            assert_paths_agree(&mut replica, &(expiring_count - 1).to_be_bytes());
            assert_paths_agree(&mut replica, b"absent");
        }
    }
}

proptest! {
    #[test]
    fn shortcut_decodes_exactly_the_plain_puts(
        has_session: bool,
        position: prop::sample::Index,
        byte in 0..6_u8,
        missing_bytes in 0..5_usize,
    ) {
        let session = has_session.then_some(SessionHeader { id: session("s", 1), number: 3, lowest: 2 });
        let operation = Operation::Put { key: b"ke", value: b"va" };
        let mut bytes = encode_command(&Command::Change { session, operation });
        bytes.extend([0; 2]);
        *position.get_mut(&mut bytes) = byte;
        bytes.truncate(bytes.len() - missing_bytes);
        let expected = match Command::decode_with_requirements(&bytes) {
            Ok((Command::Change { session, operation: Operation::Put { key, value } }, _)) => {
                prop_assert_eq!(check_command(&bytes, 99), Ok(()));
                Some((session, key, value))
            }
            _ => None,
        };
        prop_assert_eq!(PlainPut::decode(&bytes).map(|put| (put.session, put.key, put.value)), expected);
    }
}
