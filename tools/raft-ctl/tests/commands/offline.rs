//! Tests of the commands that read a data directory offline. The directories are written by the
//! real storage layer.
//!
//! Exit codes: 1 negative result, 2 usage error, 7 corrupt data, 8 local I/O error.

use std::fs;
use std::path::{Path, PathBuf};

use raft_model::{
    BatchBuilder, Bootstrap, BootstrapEntry, ClusterId, Configuration, EntryHeader, EntryKind,
    Epoch, HardState, Incarnation, Index, LogId, MemberInfo, MemberRole, NodeId, Term, WriteSeq,
};
use raft_state::kv::{Command, ExpectedState, Operation, Settings};
use raft_storage::{
    LogWork, OpenOptions, OpenOutcome, RealDisk, SnapshotSink, StorageDirectory, SyncMode,
};

use crate::support::{log_time_at, member, raft_ctl, run_with_path};

/// Creates a data directory for node 3, with a bootstrap entry and three commands of term 7 in two
/// blocks. Returns the temporary parent directory, and the path of the data directory.
pub(crate) fn create_data_dir() -> (tempfile::TempDir, PathBuf) {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("3");
    let OpenOutcome::Empty(empty_dir) = open_data_dir(&path) else {
        panic!("expected an empty directory")
    };
    let mut batch = BatchBuilder::default();
    let mut payload = Vec::new();
    let bootstrap =
        BootstrapEntry::make(sample_bootstrap(), entry_header(1, 0, EntryKind::BOOTSTRAP).time);
    let mut storage = empty_dir.bootstrap(&bootstrap).unwrap();
    let put = Operation::Put { key: b"user:1", value: b"ann" };
    let cas = Operation::CompareAndSwap {
        key: b"cfg",
        expected: ExpectedState::Value(b"v1"),
        value: b"v2",
    };
    let increment = Operation::Increment { key: b"n", by: -2 };
    let mut last_id = LogId::new(Term(0), Index(1));
    let mut index = 1;
    for (seq, operations) in [(1, vec![put, cas]), (2, vec![increment])] {
        for operation in operations {
            index += 1;
            payload.clear();
            Command::Change { session: None, operation }.encode(&mut payload);
            batch.push(entry_header(index, 7, EntryKind::COMMAND), &payload);
        }
        let work = LogWork::Write {
            seq: WriteSeq(seq),
            hard_state: Some(HardState {
                term: Term(7),
                vote: Some(member(2)),
                ..HardState::default()
            }),
            prev: last_id,
            batches: vec![batch.take().unwrap()],
        };
        storage.writer.perform(work).unwrap();
        last_id = LogId::new(Term(7), Index(index));
    }
    storage.writer.perform(LogWork::Stop).unwrap();
    (parent, path)
}

/// Opens a directory without snapshots.
pub(crate) fn open_data_dir(path: &Path) -> OpenOutcome<RealDisk> {
    let options = OpenOptions {
        node: NodeId::new(3).unwrap(),
        incarnation: Incarnation(0xabc),
        seed: 7,
        segment_bytes: 1 << 20,
        sync: SyncMode::Always,
        maps_all_appends: false,
        min_free_bytes: 0,
    };
    let mut make_sink =
        || -> Box<dyn SnapshotSink> { unreachable!("there is no snapshot to load") };
    StorageDirectory::open(RealDisk, path, options, &mut make_sink).unwrap()
}

fn entry_header(index: u64, term: u64, kind: EntryKind) -> EntryHeader {
    EntryHeader { kind, id: LogId::new(Term(term), Index(index)), time: log_time_at(index) }
}

pub(crate) fn sample_bootstrap() -> Bootstrap {
    let members = (1..=3)
        .map(|id| MemberInfo {
            id: NodeId::new(id).unwrap(),
            incarnation: Some(Incarnation(u128::from(id))),
            standing: MemberRole::Voter,
            address: format!("10.0.0.{id}:3111"),
        })
        .collect();
    Bootstrap {
        cluster: ClusterId(0x6f1d_2c00 << 96),
        epoch: Epoch(1),
        founder: NodeId::new(1).unwrap(),
        name: "raft".to_owned(),
        configuration: Configuration::new(members),
        settings: Settings::default().encode(),
        restored: None,
    }
}

/// Returns the path of the only segment that holds entries.
fn first_segment_path(path: &Path) -> PathBuf {
    let mut paths: Vec<PathBuf> = fs::read_dir(path.join("log"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "seg"))
        .collect();
    paths.sort();
    paths.remove(0)
}

#[test]
fn log_dump_prints_decoded_entries() {
    let (_parent, path) = create_data_dir();
    let output = run_with_path(&["log", "dump"], &path);
    assert_eq!(output.code, 0, "{output:?}");
    let lines: Vec<&str> = output.stdout.lines().collect();
    assert_eq!(
        lines[0],
        "# node 3  cluster 6f1d2c00  term 7  voted_for 2  first 1  last 4  commit unknown"
    );
    assert!(lines[1].starts_with("index    term  date "), "{}", output.stdout);
    assert!(
        lines[2].contains(" bootstrap ") && lines[2].contains("2 10.0.0.2:3111"),
        "{}",
        output.stdout
    );
    assert!(lines[3].starts_with("2        7     2026-11-23T13:05:19.000Z"), "{}", output.stdout);
    assert!(lines[3].ends_with("put   UNCOMMITTED? \"user:1\" = \"ann\""), "{}", output.stdout);
    assert!(lines[4].ends_with("cas?  UNCOMMITTED? \"cfg\" \"v1\" -> \"v2\""), "{}", output.stdout);
    assert!(lines[5].ends_with("incr? UNCOMMITTED? \"n\" -2"), "{}", output.stdout);
    assert_eq!(lines.len(), 6);
}

/// After a cluster has been down for a month, its log time is a month behind the wall clock.
#[test]
fn log_time_is_never_shown_as_a_date() {
    let (_parent, path) = create_data_dir();
    let path_arg = path.display().to_string();
    for (args, expected) in [
        (&["recover", "survey", &path_arg][..], "4@7 at log time 20"),
        (&["recover", "plan", "--no-probe", &path_arg], "  LOG TIME "),
    ] {
        let output = raft_ctl(args, b"");
        assert_eq!(output.code, 0, "{output:?}");
        assert!(output.stdout.contains(expected), "{output:?}");
        let note = "note: log time isn't wall time: the time of entry 4 is ";
        let note = output.stderr.lines().find_map(|line| line.strip_prefix(note));
        assert!(note.is_some_and(|note| note.ends_with(" this clock")), "{output:?}");
    }
    for command in ["dump", "tail", "stat"] {
        let output = run_with_path(&["log", command], &path);
        assert!(
            output.stdout.contains("21.000Z~") && output.stderr.contains("~ marks log time"),
            "{output:?}"
        );
    }
    let output = raft_ctl(&["log", "show", &path_arg, "4"], b"");
    assert!(output.stdout.contains("\n  date      not in the log\n  log time  20"), "{output:?}");
    let output = run_with_path(&["log", "dump", "--json"], &path);
    assert_eq!((output.code, output.stderr.as_str()), (0, ""));
}

#[test]
fn log_dump_json_has_documented_keys() {
    let (_parent, path) = create_data_dir();
    let output = run_with_path(&["log", "dump", "--from", "2", "--to", "3", "--json"], &path);
    assert_eq!(output.code, 0, "{output:?}");
    let lines: Vec<&str> = output.stdout.lines().collect();
    assert_eq!(lines.len(), 2);
    assert!(
        lines[0].starts_with(
            "{\"index\":2,\"term\":7,\"time\":\"2026-11-23T13:05:19.000Z\",\
             \"time_nanoseconds\":1795439119000000000,\"type\":\"put\",\"bytes\":"
        ),
        "{}",
        lines[0]
    );
    for key in ["\"crc\":\"", "\"segment\":\"", "\"offset\":", "\"ends_block\":false,"] {
        assert!(lines[0].contains(key), "{key}: {}", lines[0]);
    }
    assert!(lines[0].ends_with("\"key\":\"user:1\",\"value\":\"ann\"}"), "{}", lines[0]);
    assert!(
        lines[1].ends_with("\"expected_value\":\"v1\",\"key\":\"cfg\",\"value\":\"v2\"}"),
        "{}",
        lines[1]
    );
}

#[test]
fn plain_dates_select_whole_days() {
    let (_parent, path) = create_data_dir();
    for (day, count) in [("2026-11-22", 0), ("2026-11-23", 4), ("2026-11-24", 0)] {
        let output = run_with_path(&["log", "dump", "--json", "--from", day, "--to", day], &path);
        assert_eq!((output.code, output.stdout.lines().count()), (0, count), "{output:?}");
    }
}

#[test]
fn log_show_prints_entry_with_payload() {
    let (_parent, path) = create_data_dir();
    let path = path.display().to_string();
    let output = raft_ctl(&["log", "show", &path, "2"], b"");
    assert_eq!(output.code, 0, "{output:?}");
    assert!(output.stdout.starts_with("entry 2  put\n  term      7\n"), "{}", output.stdout);
    assert!(output.stdout.contains("\npayload, "), "{}", output.stdout);
    let output = raft_ctl(&["log", "show", &path, "99", "--json"], b"");
    assert_eq!(output.code, 1, "{output:?}");
    assert!(output.stdout.contains("\"code\":\"not_found\""), "{}", output.stdout);
    assert!(output.stderr.contains("the log holds 1..4"), "{}", output.stderr);
}

#[test]
fn log_tail_and_stat_report_last_entries_and_kinds() {
    let (_parent, path) = create_data_dir();
    let output = run_with_path(&["log", "tail", "--lines", "2", "--json"], &path);
    let indexes: Vec<&str> =
        output.stdout.lines().map(|line| line.split(',').next().unwrap()).collect();
    assert_eq!(indexes, ["{\"index\":3", "{\"index\":4"]);
    let output = run_with_path(&["log", "stat", "--json"], &path);
    assert!(
        output
            .stdout
            .starts_with("{\"v\":1,\"live\":false,\"first\":1,\"last\":4,\"entries\":4,\"bytes\":"),
        "{}",
        output.stdout
    );
    for kind in ["\"founding\":{", "\"put\":{", "\"cas\":{", "\"incr\":{"] {
        assert!(output.stdout.contains(kind), "{kind}: {}", output.stdout);
    }
    let output = run_with_path(&["log", "stat"], &path);
    assert!(output.stdout.contains("TYPE"), "{}", output.stdout);
    assert!(output.stdout.lines().all(|line| line.len() <= 80), "{}", output.stdout);
}

/// Appends entry 5, as written by the leader of `term`.
fn append_entry(path: &Path, term: u64) {
    let OpenOutcome::Recovered(mut storage) = open_data_dir(path) else {
        panic!("expected a directory with a log")
    };
    let mut payload = Vec::new();
    let operation = Operation::Increment { key: b"n", by: 1 };
    Command::Change { session: None, operation }.encode(&mut payload);
    let mut batch = BatchBuilder::default();
    batch.push(entry_header(5, term, EntryKind::COMMAND), &payload);
    let work = LogWork::Write {
        seq: WriteSeq(1),
        hard_state: Some(HardState { term: Term(term), vote: None, ..HardState::default() }),
        prev: LogId::new(Term(7), Index(4)),
        batches: vec![batch.take().unwrap()],
    };
    storage.writer.perform(work).unwrap();
    storage.writer.perform(LogWork::Stop).unwrap();
}

#[test]
fn log_diff_compares_overlapping_entries() {
    let ((_left, left), (_right, right)) = (create_data_dir(), create_data_dir());
    let diff = |args: &[&str]| {
        let right_arg = right.display().to_string();
        run_with_path(&[&["log", "diff"], args, &[&right_arg]].concat(), &left)
    };
    append_entry(&left, 8);
    let output = diff(&[]);
    assert_eq!(output.code, 0, "{output:?}");
    assert!(output.stdout.ends_with("equal: both hold entries 1..4\n"), "{}", output.stdout);
    append_entry(&right, 9);
    let output = diff(&["--json"]);
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (
            1,
            "{\"v\":1,\"agree\":false,\"first\":1,\"last\":5,\"difference\":{\"index\":5,\
             \"terms\":[9,8]},\"logs\":[{\"first\":1,\"last\":5,\"commit\":null},\
             {\"first\":1,\"last\":5,\"commit\":null}]}\n"
        )
    );
    let output = diff(&[]);
    assert!(output.stdout.contains("different from entry 5 on\n"), "{}", output.stdout);
    assert!(output.stdout.contains("two leaders wrote an entry here"), "{}", output.stdout);
}

#[test]
fn log_ls_lists_segments() {
    let (_parent, path) = create_data_dir();
    let output = run_with_path(&["log", "ls", "--json"], &path);
    assert_eq!(output.code, 0, "{output:?}");
    let prefix = "{\"v\":1,\"live\":false,\"segments\":[{\"name\":\"";
    assert!(output.stdout.starts_with(prefix), "{}", output.stdout);
    assert!(output.stdout.contains("\"first\":1,\"last\":4,\"entries\":4,"), "{}", output.stdout);
    let output = run_with_path(&["log", "ls"], &path);
    assert!(output.stdout.lines().all(|line| line.len() <= 80), "{}", output.stdout);
}

#[test]
fn log_verify_accepts_intact_log() {
    let (_parent, path) = create_data_dir();
    let output = run_with_path(&["log", "verify", "--json"], &path);
    assert_eq!(output.code, 0, "{output:?}");
    assert!(
        output
            .stdout
            .starts_with("{\"v\":1,\"verdict\":\"ok\",\"live\":false,\"first\":1,\"last\":4,"),
        "{}",
        output.stdout
    );
    let output = run_with_path(&["log", "verify"], &path);
    assert!(
        output.stdout.starts_with("segment 0000000000000001  4 entries  1..4  "),
        "{}",
        output.stdout
    );
    assert!(output.stdout.ends_with("ok: entries 1..4 are intact\n"), "{}", output.stdout);
}

#[test]
fn corruption_of_durable_entries_is_not_mistaken_for_torn_tail() {
    let (_parent, path) = create_data_dir();
    let segment = first_segment_path(&path);
    let mut bytes = fs::read(&segment).unwrap();
    let offset = bytes.windows(6).position(|window| window == b"user:1").unwrap();
    bytes[offset] ^= 0x40;
    fs::write(&segment, &bytes).unwrap();
    let output = run_with_path(&["log", "verify", "--json"], &path);
    assert_eq!(output.code, 7, "{output:?}");
    assert!(output.stdout.contains("\"verdict\":\"corrupt\""), "{}", output.stdout);
    assert!(output.stdout.contains("\"kind\":\"corrupt\",\"file\":\""), "{}", output.stdout);
    let output = run_with_path(&["log", "verify"], &path);
    assert_eq!(output.code, 7);
    assert!(output.stdout.contains("\nBAD  "), "{}", output.stdout);
    assert!(output.stdout.contains("\ndamaged: "), "{}", output.stdout);
    let output = run_with_path(&["log", "dump", "--json"], &path);
    assert_eq!(output.code, 7, "{output:?}");
    assert!(output.stdout.contains("\"code\":\"corrupt\""), "{}", output.stdout);
}

#[test]
fn meta_show_prints_identity_and_hard_state() {
    let (_parent, path) = create_data_dir();
    let output = run_with_path(&["meta", "show", "--json"], &path);
    assert_eq!(output.code, 0, "{output:?}");
    assert!(
        output.stdout.starts_with(
            "{\"v\":1,\"live\":false,\"node\":3,\
             \"incarnation\":\"00000000000000000000000000000abc\",\
             \"cluster\":\"6f1d2c00000000000000000000000000\",\"epoch\":1,\"term\":7,\
             \"voted_for\":2,\"voted_for_incarnation\":\"00000000000000000000000000000002\",\
             \"boot\":1,\"clean\":true,"
        ),
        "{}",
        output.stdout
    );
    let output = run_with_path(&["meta", "show"], &path);
    assert!(output.stdout.starts_with("node 3\n  incarnation  0000"), "{}", output.stdout);
}

#[test]
fn non_data_directory_is_rejected() {
    let parent = tempfile::tempdir().unwrap();
    for path in [parent.path().to_owned(), parent.path().join("nowhere")] {
        for command in [["log", "verify"], ["meta", "show"]] {
            let mut args = command.to_vec();
            args.push("--json");
            let output = run_with_path(&args, &path);
            assert_eq!(output.code, 2, "{output:?}");
            assert!(output.stdout.contains("\"code\":\"usage\""), "{}", output.stdout);
            assert!(
                output.stderr.contains("hint: give the directory of one node"),
                "{}",
                output.stderr
            );
        }
    }
}

#[test]
fn check_disk_measures_and_leaves_no_files() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().display().to_string();
    let output = raft_ctl(&["check", "disk", "--time", "300ms", "--json", &path], b"");
    assert!(output.code == 0 || output.code == 1, "{output:?}");
    for expected in ["\"fit\":", "\"blocks\":\"small\",\"bytes\":320", "\"election_timeout_ms\":"] {
        assert!(output.stdout.contains(expected), "{expected}: {}", output.stdout);
    }
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    let missing_dir_output = raft_ctl(&["check", "disk", &format!("{path}/nowhere")], b"");
    assert_eq!(missing_dir_output.code, 8, "{missing_dir_output:?}");
}

/// Returns the JSON line for an event of node 3, `offset_ms` after a fixed time.
fn event_line(offset_ms: u64, name: &str) -> String {
    format!(
        "{{\"v\":1,\"time\":\"2026-11-23T13:05:17.{offset_ms:03}Z\",\"level\":\"info\",\"node\":3,\
         \"label\":\"C\",\"term\":7,\"role\":\"follower\",\"event\":\"{name}\"}}\n"
    )
}

#[test]
fn events_of_stopped_node_are_read_without_config() {
    let (_parent, path) = create_data_dir();
    let run_events =
        |options: &[&str]| raft_ctl(&[&["events", path.to_str().unwrap()], options].concat(), b"");
    let output = run_events(&[]);
    assert_eq!((output.code, &output.stdout[..]), (0, ""));
    assert!(output.stderr.contains("a version that didn't record them"), "{output:?}");

    let older_events = [event_line(1, "voted"), event_line(2, "leader")].concat();
    let torn_line = &event_line(4, "leader_lost")[..70];
    fs::write(path.join("events.old.jsonl"), &older_events).unwrap();
    fs::write(path.join("events.jsonl"), format!("{}{torn_line}", event_line(3, "caught_up")))
        .unwrap();
    let output = run_events(&["--json"]);
    assert_eq!(
        (output.code, output.stdout, output.stderr),
        (0, older_events + &event_line(3, "caught_up"), String::new())
    );
    let text = "2026-11-23T13:05:17.001Z info  C 7 follower  voted\n";
    assert!(run_events(&[]).stdout.starts_with(text));
    assert_eq!(run_events(&["--level", "warn"]).stdout, "");

    fs::write(path.join("events.jsonl"), event_line(3, "stopped")).unwrap();
    let plot = path.join("plot.svg");
    assert_eq!(run_events(&["--level", "warn", "--plot", plot.to_str().unwrap()]).code, 0);
    assert!(fs::read_to_string(plot).unwrap().contains("Node 3 stops."));

    let output = raft_ctl(&["events", "/no/such/directory", "--json"], b"");
    assert!(output.code == 2 && output.stdout.contains("\"code\":\"usage\""), "{output:?}");
}
