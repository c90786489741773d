//! Fuzzes the execution of Redis commands, and the encodings of their batches (commands that are
//! sent to a node together), replies and effects.

use bytes::{Bytes, BytesMut};
use raft_commands::redis::elements::{self, RestoreTarget};
use raft_commands::redis::link::{LinkNotification, LinkUpdate};
use raft_commands::redis::report::ReportRequest;
use raft_commands::redis::table::{self, CommandSpec};
use raft_commands::redis::typed_scan::{
    RecordContent, ResumePosition, ScanDetail, TypedPage, TypedRecord, TypedScan,
};
use raft_commands::redis::{Batch, Call, CallOutcome, Database, LocalExecutor, Reply};
use raft_model::EntryKind;
use raft_state::kv::{ExecutedCommand, Loader, Machine, Scan};

use super::edits::InputReader;

/// Creates a key of each type, named after its command group.
const SETUP_COMMANDS: &[&str] = &[
    "SET string 10",
    "PFADD hyperloglog a b c d",
    "HSET hash a 1 b x",
    "RPUSH list a b a 1",
    "SADD set a b 1",
    "ZADD sorted-set 1 a 1 b inf 1",
    "XADD stream 1-1 a 1",
    "XADD stream 2-0 b 2",
    "XADD stream 5-0 b 2",
    "XGROUP CREATE stream a 0",
    "XREADGROUP GROUP a b COUNT 2 STREAMS stream >",
];

// The space-separated pools from which arguments are drawn.
const KEYS: &str = "string hash list set sorted-set stream hyperloglog absent";
const ELEMENT_NAMES: &str = "a a a b 1";
const STREAM_IDS: &str = "1-1 2 5-0 0 6-* * $ > - + (1-1 18446744073709551615-18446744073709551615";
const SMALL_NUMBERS: &str = "0 1 1 1 2 2 3 -1 -2 100";
const EDGE_CASES: &str = "9223372036854775807 -9223372036854775808 -9223372036854775807 \
    9223372036854775 4611686018427387904 -4611686018427387904 18446744073709551615 4294967296 2147483648 \
    inf -inf nan 1e308 -1e308 5e-324 -0 0.5 1e4000 (1 (inf ( [ [a (a - + * [^ \\ ~ = i64 u63 i1 u0 #1 \
    #9223372036854775807 ";
const SUBCOMMANDS: &str = "CREATE SETID DESTROY CREATECONSUMER DELCONSUMER STREAM GROUPS \
                           CONSUMERS FULL COUNT MKSTREAM ENTRIESREAD USAGE ENCODING HELP RETRIED";

/// Runs generated commands, or decodes raw bytes.
///
/// If the first input byte is 0, the rest is fed to the decoders. Otherwise the rest drives the
/// command generator.
pub fn redis_commands(input: &[u8]) {
    let no_script_engine = Box::new(());
    let mut executor = LocalExecutor::new(no_script_engine);
    for line in SETUP_COMMANDS {
        let reply = executor.call(&line.split(' ').collect::<Vec<_>>());
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    }
    let mut reader = InputReader(input);
    if reader.read_u8() == 0 {
        return check_decoders(&mut executor, &Bytes::copy_from_slice(reader.0));
    }
    if input.len().is_multiple_of(2) {
        executor.call(&["RAFT.NOTIFICATIONS", "AKEn"]);
    }
    let specs: Vec<_> = table::all_commands().collect();
    // After this many commands, the initial keys rarely still exist.
    for _ in 0..40 {
        if reader.0.is_empty() {
            break;
        }
        // It decides whether the commands form a transaction, their seed, and how much time passes.
        let control_byte = reader.read_u8();
        let generate_command = |_| {
            let index = usize::from(u16::from_le_bytes([reader.read_u8(), reader.read_u8()]));
            let (group, spec) = specs[index % specs.len()];
            if group == "hyperloglog" {
                corrupt_hyperloglog(&mut executor, &mut reader);
            }
            generate_args(group, spec, &mut reader)
        };
        let is_transaction = control_byte % 4 == 0;
        let commands = (0..1 + u8::from(is_transaction)).map(generate_command).collect();
        let calls = vec![Call { is_transaction, is_tracked: true, commands, ..Call::default() }];
        let report = Some(ReportRequest::default());
        run_batch(
            &mut executor,
            &Batch {
                wall_clock_ms: 1_700_000_000_000,
                seed: control_byte.into(),
                calls,
                report,
                ..Batch::default()
            },
        );
        executor.advance_time(std::time::Duration::from_millis((control_byte / 64).into()));
    }
    assert_snapshot_round_trips(&executor.machine);
    assert_export_round_trips(&executor.machine);
}

/// Sometimes edits the raw bytes of the HyperLogLog, which generated commands would hardly ever do.
fn corrupt_hyperloglog(executor: &mut LocalExecutor, reader: &mut InputReader<'_>) {
    const HEADER_BYTES: usize = 16;
    const DENSE_BYTES: usize = 12_304;
    let Reply::Bulk(value) = executor.call(&["GET", "hyperloglog"]) else { return };
    let mut value = value.to_vec();
    let offset = usize::from(reader.read_u8()) % (value.len() + 1);
    let byte = reader.read_u8();
    match reader.read_u8() % 8 {
        0 => value.truncate(offset),
        1 => value.insert(offset, byte),
        2 | 3 if offset < value.len() => value[offset] = byte,
        // A sparse value of this length becomes dense when it grows.
        4 => value.resize(DENSE_BYTES, byte),
        // A dense value without a cached count, and with ranks that no element may have.
        5 => {
            value = b"HYLL\0".to_vec();
            value.resize(HEADER_BYTES, 0xff);
            value.resize(DENSE_BYTES, byte);
        }
        _ => return,
    }
    executor.call(&[&b"SET"[..], b"hyperloglog", &value]);
}

/// Generates arguments that mostly follow a command's usage string, so that they pass its initial
/// validation.
fn generate_args(group: &str, spec: &CommandSpec, reader: &mut InputReader<'_>) -> Vec<Bytes> {
    let mut args = vec![Bytes::from(spec.name)];
    let mut skipped_depth = 0;
    for token in spec.usage.split_whitespace() {
        let (choice, index) = (reader.read_u8(), usize::from(reader.read_u8()));
        let pick = |options: &'static str, separator| {
            options.split(separator).cycle().nth(index).expect("the iterator is infinite")
        };
        // Skip half of the optional groups, along with the groups nested in them.
        if skipped_depth > 0 || token.starts_with('[') && choice >= 128 {
            skipped_depth += token.matches('[').count();
            skipped_depth = skipped_depth.saturating_sub(token.matches(']').count());
            continue;
        }
        let name = pick(token, '|').trim_matches(['[', ']', '<', '>']);
        let name_contains_any = |parts: &str| parts.split(' ').any(|part| name.contains(part));
        // The ranges are odds out of 32. They overlap, so a name may get several kinds of value.
        let arg = match choice % 32 {
            _ if name == "..." || name.is_empty() => continue,
            0 => pick(EDGE_CASES, ' '),
            1 => pick(SUBCOMMANDS, ' '),
            // A keyword stands for itself.
            _ if !name.contains(char::is_lowercase) => name,
            _ if name_contains_any("subcommand") => pick(SUBCOMMANDS, ' '),
            // Usually pick the key whose type matches the command.
            8.. if name_contains_any("key source destination")
                && !name_contains_any("num")
                && KEYS.contains(group) =>
            {
                group
            }
            _ if name_contains_any("key source destination") && !name_contains_any("num") => {
                pick(KEYS, ' ')
            }
            _ if name_contains_any("member field element value group consumer pivot") => {
                pick(ELEMENT_NAMES, ' ')
            }
            2..12 => pick(EDGE_CASES, ' '),
            12..24 if group == "stream" && name_contains_any("id start end") => {
                pick(STREAM_IDS, ' ')
            }
            _ => pick(SMALL_NUMBERS, ' '),
        };
        args.push(Bytes::copy_from_slice(arg.as_bytes()));
    }
    args
}

/// Runs a batch as a read, which must reject its writes, and then as a log entry.
fn run_batch(executor: &mut LocalExecutor, batch: &Batch) {
    for response in [executor.read(batch), executor.execute(None, batch).1] {
        let outcomes = CallOutcome::decode_all(&response).expect("invalid response");
        assert!((batch.calls.len().min(1)..=batch.calls.len()).contains(&outcomes.len()));
    }
}

fn check_decoders(executor: &mut LocalExecutor, bytes: &Bytes) {
    let _ = (CallOutcome::decode_all(bytes), TypedPage::decode(bytes));
    let _ = (LinkNotification::decode_all(bytes), LinkUpdate::decode(bytes));
    if let Ok(batch) = Batch::decode(bytes) {
        assert_eq!(batch.encode(), *bytes);
        run_batch(executor, &batch);
    }
    if let Ok(scan) = TypedScan::decode(bytes) {
        assert_eq!(scan.encode(), *bytes);
        scan_records(&executor.machine, bytes.to_vec());
    }
    // Effects can be applied to any state. No command runs afterwards, since they may have broken a
    // collection's layout.
    if let Ok(executed) = ExecutedCommand::decode(bytes) {
        assert_eq!(executed.effects().count(), executed.effect_count());
        executor.apply(EntryKind::COMMAND, bytes);
        assert_snapshot_round_trips(&executor.machine);
    }
}

fn assert_snapshot_round_trips(machine: &Machine) {
    let (mut image, mut content, mut loader) = (machine.image(), BytesMut::new(), Loader::new());
    while image.next_chunk(&mut content, 4096) {}
    loader.feed(&content).expect("a fresh snapshot must load");
    assert_eq!(
        loader.finish().expect("the snapshot is complete").state_hash(),
        machine.state_hash()
    );
}

/// The records of all pages of a typed scan.
fn scan_records(machine: &Machine, query: Vec<u8>) -> Vec<TypedRecord> {
    let (mut records, mut next_query) = (Vec::new(), Some(query));
    while let Some(query) = next_query {
        let mut page = BytesMut::new();
        next_query = TypedScan::decode(&query)
            .expect("invalid scan query")
            .put_page(machine, 200, &mut page);
        records
            .extend(TypedPage::decode(&page.freeze()).expect("a fresh page must decode").records);
    }
    records
}

/// Checks that collections survive the equivalent of `raft-ctl export` and `import`.
fn assert_export_round_trips(machine: &Machine) {
    let collections = |machine| {
        let full_scan = TypedScan {
            scan: Scan::ALL,
            detail: ScanDetail::WithExpiry,
            resume: ResumePosition::default(),
        };
        scan_records(machine, full_scan.encode()).into_iter().filter_map(|record| {
            match record.content {
                RecordContent::CollectionChunk(collection) => {
                    Some((record.key, collection.kind, collection.offset, collection.elements))
                }
                _ => None,
            }
        })
    };
    let mut importer = LocalExecutor::new(Box::new(()));
    for (key, kind, offset, contents) in collections(machine) {
        contents.iter().for_each(|element| assert_eq!(elements::validate(kind, element), Ok(())));
        let database = Database::from_key(&key).expect("a key created by a command has a database");
        let target =
            RestoreTarget { database, name: key.slice_ref(database.strip_prefix(&key)), kind };
        for batch in target.build_batches(&contents, offset == 0) {
            let outcomes = CallOutcome::decode_all(&importer.execute(None, &batch).1);
            let is_error = |reply: &Reply| matches!(reply, Reply::Error(_));
            let succeeded = matches!(outcomes.as_deref(), Ok([CallOutcome::Reply(Reply::Array(replies))])
                if !replies.iter().any(is_error));
            assert!(succeeded, "{batch:?}: {outcomes:?}");
        }
    }
    assert_eq!(
        collections(&importer.machine).collect::<Vec<_>>(),
        collections(machine).collect::<Vec<_>>()
    );
}
