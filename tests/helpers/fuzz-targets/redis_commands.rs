//! The commands of Redis on a store, and the encodings around them.

use bytes::{Bytes, BytesMut};
use raft_commands::redis::elements::{self, Target};
use raft_commands::redis::link::{Notice, Update};
use raft_commands::redis::report::ReportRequest;
use raft_commands::redis::table::{self, Entry};
use raft_commands::redis::typed_scan::{
    Content, Detail, Resume, TypedPage, TypedRecord, TypedScan,
};
use raft_commands::redis::{Batch, Call, CallOutcome, Database, Local, Reply};
use raft_model::EntryKind;
use raft_state::kv::{Executed, Loader, Machine, Scan};

use super::edits::Script;

/// A key of each type, named by the group of its commands.
const BEGINNING: &[&str] = &[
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

const KEYS: &str = "string hash list set sorted-set stream hyperloglog absent";
const NAMES: &str = "a a a b 1";
const IDS: &str = "1-1 2 5-0 0 6-* * $ > - + (1-1 18446744073709551615-18446744073709551615";
const SMALL: &str = "0 1 1 1 2 2 3 -1 -2 100";
const EXTREME: &str = "9223372036854775807 -9223372036854775808 -9223372036854775807 \
    9223372036854775 4611686018427387904 -4611686018427387904 18446744073709551615 4294967296 2147483648 \
    inf -inf nan 1e308 -1e308 5e-324 -0 0.5 1e4000 (1 (inf ( [ [a (a - + * [^ \\ ~ = i64 u63 i1 u0 #1 \
    #9223372036854775807 ";
const SUBCOMMANDS: &str = "CREATE SETID DESTROY CREATECONSUMER DELCONSUMER STREAM GROUPS CONSUMERS FULL \
    COUNT MKSTREAM ENTRIESREAD USAGE ENCODING HELP RETRIED";

/// Runs commands, or reads an encoding.
///
/// The input: 0 and the bytes of an encoding, or any other byte and the choices that make commands.
pub fn redis_commands(input: &[u8]) {
    let mut local = Local::new(Box::new(()));
    for line in BEGINNING {
        let reply = local.call(&line.split(' ').collect::<Vec<_>>());
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    }
    let mut script = Script(input);
    if script.u8() == 0 {
        return encoding(&mut local, &Bytes::copy_from_slice(script.0));
    }
    if input.len().is_multiple_of(2) {
        local.call(&["RAFT.NOTIFICATIONS", "AKEn"]);
    }
    let entries: Vec<_> = table::all().collect();
    // Later commands would rarely find the first keys.
    for _ in 0..40 {
        if script.0.is_empty() {
            break;
        }
        let how = script.u8();
        let command = |_| {
            let number = usize::from(u16::from_le_bytes([script.u8(), script.u8()]));
            let (group, entry) = entries[number % entries.len()];
            if group == "hyperloglog" {
                damage_hyperloglog(&mut local, &mut script);
            }
            words(group, entry, &mut script)
        };
        let is_transaction = how % 4 == 0;
        let commands = (0..1 + u8::from(is_transaction)).map(command).collect();
        let calls = vec![Call { is_transaction, is_tracked: true, commands, ..Call::default() }];
        let report = Some(ReportRequest::default());
        run(
            &mut local,
            &Batch { wall: 1_700_000_000_000, seed: how.into(), calls, report, ..Batch::default() },
        );
        local.pass(std::time::Duration::from_millis((how / 64).into()));
    }
    assert_snapshot_is_loaded(&local.machine);
    assert_collections_are_restored(&local.machine);
}

/// May edit the bytes of the HyperLogLog, which the words of other commands would hardly do.
fn damage_hyperloglog(local: &mut Local, script: &mut Script<'_>) {
    const HEADER_BYTES: usize = 16;
    const DENSE_BYTES: usize = 12_304;
    let Reply::Bulk(value) = local.call(&["GET", "hyperloglog"]) else { return };
    let mut value = value.to_vec();
    let offset = usize::from(script.u8()) % (value.len() + 1);
    let byte = script.u8();
    match script.u8() % 8 {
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
    local.call(&[&b"SET"[..], b"hyperloglog", &value]);
}

/// Words that mostly follow the usage of a command, so that they get past its first checks.
fn words(group: &str, entry: &Entry, script: &mut Script<'_>) -> Vec<Bytes> {
    let mut words = vec![Bytes::from(entry.name)];
    let mut skipped_depth = 0;
    for token in entry.usage.split_whitespace() {
        let (choice, which) = (script.u8(), usize::from(script.u8()));
        let pick = |all: &'static str, separator| {
            all.split(separator).cycle().nth(which).expect("it has no end")
        };
        if skipped_depth > 0 || token.starts_with('[') && choice >= 128 {
            skipped_depth += token.matches('[').count();
            skipped_depth = skipped_depth.saturating_sub(token.matches(']').count());
            continue;
        }
        let name = pick(token, '|').trim_matches(['[', ']', '<', '>']);
        let has = |parts: &str| parts.split(' ').any(|part| name.contains(part));
        let word = match choice % 32 {
            _ if name == "..." || name.is_empty() => continue,
            0 => pick(EXTREME, ' '),
            1 => pick(SUBCOMMANDS, ' '),
            _ if !name.contains(char::is_lowercase) => name,
            _ if has("subcommand") => pick(SUBCOMMANDS, ' '),
            8.. if has("key source destination") && !has("num") && KEYS.contains(group) => group,
            _ if has("key source destination") && !has("num") => pick(KEYS, ' '),
            _ if has("member field element value group consumer pivot") => pick(NAMES, ' '),
            2..12 => pick(EXTREME, ' '),
            12..24 if group == "stream" && has("id start end") => pick(IDS, ' '),
            _ => pick(SMALL, ' '),
        };
        words.push(Bytes::copy_from_slice(word.as_bytes()));
    }
    words
}

/// Runs a batch as a read, which must refuse its writes, and as an entry.
fn run(local: &mut Local, batch: &Batch) {
    for answer in [local.read(batch), local.execute(None, batch).1] {
        let outcomes = CallOutcome::decode_all(&answer).expect("the answer can be read");
        assert!((batch.calls.len().min(1)..=batch.calls.len()).contains(&outcomes.len()));
    }
}

fn encoding(local: &mut Local, bytes: &Bytes) {
    let _ = (CallOutcome::decode_all(bytes), TypedPage::decode(bytes));
    let _ = (Notice::decode_all(bytes), Update::decode(bytes));
    if let Ok(batch) = Batch::decode(bytes) {
        assert_eq!(batch.encode(), *bytes);
        run(local, &batch);
    }
    if let Ok(scan) = TypedScan::decode(bytes) {
        assert_eq!(scan.encode(), *bytes);
        records(&local.machine, bytes.to_vec());
    }
    // Effects can be applied to any state. No command follows, since they may have broken a layout.
    if let Ok(executed) = Executed::decode(bytes) {
        assert_eq!(executed.effects().count(), executed.count());
        local.apply(EntryKind::COMMAND, bytes);
        assert_snapshot_is_loaded(&local.machine);
    }
}

fn assert_snapshot_is_loaded(machine: &Machine) {
    let (mut image, mut content, mut loader) = (machine.image(), BytesMut::new(), Loader::new());
    while image.next(&mut content, 4096) {}
    loader.take(&content).expect("it was just written");
    assert_eq!(loader.finish().expect("it is whole").state_hash(), machine.state_hash());
}

/// The records of all pages of a typed scan.
fn records(machine: &Machine, query: Vec<u8>) -> Vec<TypedRecord> {
    let (mut records, mut next) = (Vec::new(), Some(query));
    while let Some(query) = next {
        let mut page = BytesMut::new();
        next = TypedScan::decode(&query).expect("it is one").put_page(machine, 200, &mut page);
        records.extend(TypedPage::decode(&page.freeze()).expect("it was just written").records);
    }
    records
}

/// What `raft-ctl export` and `import` do.
fn assert_collections_are_restored(machine: &Machine) {
    let collections = |machine| {
        let all = TypedScan { scan: Scan::ALL, detail: Detail::All, resume: Resume::default() };
        records(machine, all.encode()).into_iter().filter_map(|record| match record.content {
            Content::Collection(it) => Some((record.key, it.kind, it.offset, it.elements)),
            _ => None,
        })
    };
    let mut other = Local::new(Box::new(()));
    for (key, kind, offset, all) in collections(machine) {
        all.iter().for_each(|element| assert_eq!(elements::check(kind, element), Ok(())));
        let database = Database::of(&key).expect("a command has named it");
        let target = Target { database, name: key.slice_ref(database.name(&key)), kind };
        for batch in target.restore(&all, offset == 0) {
            let outcomes = CallOutcome::decode_all(&other.execute(None, &batch).1);
            let is_error = |reply: &Reply| matches!(reply, Reply::Error(_));
            let is_done = matches!(outcomes.as_deref(), Ok([CallOutcome::Reply(Reply::Array(replies))])
                if !replies.iter().any(is_error));
            assert!(is_done, "{batch:?}: {outcomes:?}");
        }
    }
    assert_eq!(
        collections(&other.machine).collect::<Vec<_>>(),
        collections(machine).collect::<Vec<_>>()
    );
}
