//! Tests with the archive fixtures in `tests/data/versions`, both intact and with each kind of bad
//! file. See mod.rs for the terms, and docs/specs/archive-format.md for the files.
//!
//! The last write in the fixture of format 1 is `value-5`. Exit code 7 means corrupt data.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, find_in_file, flip_file_bit, json_string_field,
    repo_path, run,
};

use super::{Archive, find_files, json_u64, log_file_containing};

/// An unpacked copy of the fixture. The cluster only provides a directory; no node runs.
struct ArchiveFixture {
    cluster: Cluster,
    full_backups: Vec<PathBuf>,
    log_files: Vec<PathBuf>,
}

/// Puts the recorded archive of version 1 into the cluster's directory.
pub(crate) fn unpack_fixture_archive(cluster: &Cluster) {
    unpack_version(cluster, 1);
}

fn unpack_version(cluster: &Cluster, version: u16) {
    let tarball = repo_path(&format!("tests/data/versions/archive-{version}.tar.gz"));
    run(Command::new("tar").arg("-xf").arg(tarball).current_dir(cluster.directory()))
        .expect_code(0);
}

impl ArchiveFixture {
    fn unpack() -> ArchiveFixture {
        let cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
        unpack_fixture_archive(&cluster);
        let directory = cluster.directory().join("archive");
        ArchiveFixture {
            full_backups: find_files(&directory, ".snap"),
            log_files: find_files(&directory, ".log"),
            cluster,
        }
    }

    /// Returns the log file that contains the put of `value`. The second full backup follows
    /// `value-2`.
    fn log_file_containing(&self, value: &str) -> &Path {
        let path = log_file_containing(&self.cluster, value);
        self.log_files
            .iter()
            .find(|log| **log == path)
            .expect("the file should be part of the fixture")
    }

    /// Checks that `verify` reports exactly `files`, and that the latest restorable state has
    /// `last_value`.
    #[track_caller]
    fn assert_verify_reports(&self, kind: &str, files: &[&Path], last_value: &str) {
        let archive = Archive::local();
        let report = archive.run(&self.cluster, "verify --json").expect_code(7);
        assert_eq!(report.matches("\"kind\"").count(), files.len(), "{report}");
        for file in files {
            let path = file
                .strip_prefix(self.cluster.directory().join("archive"))
                .expect("the file should be in the archive");
            assert_contains(&report, &[&format!(r#""kind":"{kind}","file":"{}""#, path.display())]);
        }
        let (_, newest_period) = report.rsplit_once('{').expect("the report should list a period");
        let index = json_u64(newest_period, "last_index").to_string();
        for until in [
            &index,
            json_string_field(newest_period, "until").expect("the period should have an end time"),
        ] {
            let exported =
                archive.run(&self.cluster, &format!("export --until {until}")).expect_code(0);
            assert_eq!(json_string_field(&exported, "value"), Some(last_value));
        }
        // A restore must fail rather than pass off an older state as the newest.
        let expected_code = if last_value == "value-5" { 0 } else { 7 };
        archive.run(&self.cluster, "restore newest.snap").expect_code(expected_code);
    }
}

#[test]
fn format_1_restores_with_recorded_state_hash() {
    let ArchiveFixture { cluster, .. } = ArchiveFixture::unpack();
    let expected = fs::read_to_string(cluster.directory().join("state.json")).unwrap();
    for target in ["archive", "encrypted"] {
        let environment = vec![("RAFT_ARCHIVE_IDENTITY", "identity.txt".to_owned())];
        let archive = Archive { target: target.to_owned(), environment };
        archive.assert_all_periods_restore(&cluster);
        let restore_report =
            archive.run(&cluster, "restore newest.snap --force --json").expect_code(0);
        assert_eq!(
            json_string_field(&restore_report, "state_hash").unwrap(),
            json_string_field(&expected, "state_hash").unwrap()
        );
    }
}

#[test]
fn format_2_restores_both_timelines() {
    let cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
    unpack_version(&cluster, 2);
    let expected = fs::read_to_string(cluster.directory().join("state.json")).unwrap();
    for target in ["archive", "encrypted"] {
        let archive = Archive { target: target.to_owned(), ..Archive::local() }
            .with_env("RAFT_ARCHIVE_IDENTITY", "identity.txt");
        archive.run(&cluster, "verify").expect_code(0);
        let restore_report =
            archive.run(&cluster, "restore newest.snap --force --json").expect_code(0);
        assert_contains(&restore_report, &[json_string_field(&expected, "state_hash").unwrap()]);
        let lost_timeline = archive.run(&cluster, "export --timeline 1").expect_code(0);
        assert_eq!(json_string_field(&lost_timeline, "value"), Some("lost-5"));
    }
}

#[test]
fn format_of_packed_file_is_named() {
    let gzip = |path: &Path| run(Command::new("gzip").arg("-r").arg(path)).expect_code(0);
    let fixture = ArchiveFixture::unpack();
    let files = [&*fixture.full_backups[0], fixture.log_file_containing("value-4")];
    for file in files {
        gzip(file);
        assert_contains(&Archive::local().run(&fixture.cluster, "ls").stderr, &["with gzip"]);
        fs::rename(format!("{}.gz", file.display()), file).unwrap();
    }
    fixture.assert_verify_reports("packed", &files, "value-3");
    let output = Archive::local().run(&fixture.cluster, "export");
    assert_contains(&output.stderr, &["compressed with gzip", "unpack"]);

    gzip(&fixture.cluster.directory().join("archive"));
    let output = Archive::local().run(&fixture.cluster, "verify");
    assert_contains(&output.stderr, &["compressed with gzip", "unpack"]);
    output.expect_code(2);
}

#[test]
fn missing_file_is_reported() {
    let fixture = ArchiveFixture::unpack();
    let file = fixture.log_file_containing("value-4");
    fs::remove_file(file).unwrap();
    fixture.assert_verify_reports("missing", &[file], "value-3");
    for index in [0, 1] {
        let fixture = ArchiveFixture::unpack();
        fs::remove_file(&fixture.full_backups[index]).unwrap();
        fixture.assert_verify_reports("missing", &[&fixture.full_backups[index]], "value-5");
    }
}

#[test]
fn corrupt_file_is_reported_and_bypassed_with_other_full_backup() {
    for (corrupt_value, last_value) in [("value-4", "value-3"), ("value-1", "value-5")] {
        let fixture = ArchiveFixture::unpack();
        let file = fixture.log_file_containing(corrupt_value);
        flip_file_bit(file, find_in_file(file, corrupt_value));
        fixture.assert_verify_reports("damaged", &[file], last_value);
    }
    let fixture = ArchiveFixture::unpack();
    flip_file_bit(&fixture.full_backups[1], find_in_file(&fixture.full_backups[1], "value-2"));
    fixture.assert_verify_reports("damaged", &[&fixture.full_backups[1]], "value-5");
}

#[test]
fn swapped_files_are_reported() {
    let fixture = ArchiveFixture::unpack();
    let files = ["value-4", "value-5"].map(|value| fixture.log_file_containing(value));
    let [first, second] = files.map(|file| fs::read(file).unwrap());
    fs::write(files[0], second).unwrap();
    fs::write(files[1], first).unwrap();
    fixture.assert_verify_reports("swapped", &files, "value-3");

    let fixture = ArchiveFixture::unpack();
    fs::copy(&fixture.full_backups[0], &fixture.full_backups[1]).unwrap();
    fixture.assert_verify_reports("swapped", &[&fixture.full_backups[1]], "value-5");
}

#[test]
fn foreign_files_are_reported() {
    let fixture = ArchiveFixture::unpack();
    fs::copy(repo_path("tests/data/versions/0.9/backup.snap"), &fixture.full_backups[1]).unwrap();
    let mut name_fields =
        Vec::from_iter(fixture.log_files[0].file_name().unwrap().to_str().unwrap().split('-'));
    // Change the `LINEAGE` field of the file name.
    name_fields[5] = "00000000000000ff";
    let foreign_file = fixture.log_files[0].with_file_name(name_fields.join("-"));
    fs::write(&foreign_file, "").unwrap();
    fixture.assert_verify_reports("foreign", &[&fixture.full_backups[1], &foreign_file], "value-5");
}

#[test]
fn files_of_other_programs_are_ignored() {
    let fixture = ArchiveFixture::unpack();
    fs::write(fixture.full_backups[0].with_file_name(".DS_Store"), "").unwrap();
    fs::write(fixture.log_files[0].with_file_name("notes.txt"), "").unwrap();
    let report = Archive::local().run(&fixture.cluster, "verify");
    assert_contains(&report.stderr, &["ignored 1 file", "notes.txt"]);
    report.expect_code(0);
}

#[test]
fn state_hash_mismatch_is_detected_despite_valid_checksums() {
    let fixture = ArchiveFixture::unpack();
    let state = fs::read_to_string(fixture.cluster.directory().join("state.json")).unwrap();
    let hash = u128::from_str_radix(json_string_field(&state, "state_hash").unwrap(), 16)
        .unwrap()
        .to_le_bytes();
    let file = fixture.log_files.last().unwrap();
    let mut bytes = fs::read(file).unwrap();
    let offset = bytes.windows(hash.len()).position(|bytes| bytes == hash).unwrap();
    bytes[offset] ^= 1;
    let (content, checksum) = bytes.split_last_chunk_mut().unwrap();
    *checksum = crc32fast::hash(content).to_le_bytes();
    fs::write(file, bytes).unwrap();
    for command in ["verify --json", "restore newest.snap --json"] {
        let output = Archive::local().run(&fixture.cluster, command).expect_code(7);
        assert_contains(
            &output,
            &["and the cluster had", file.file_name().unwrap().to_str().unwrap()],
        );
    }
}

#[test]
#[ignore = "needs age"]
fn only_the_private_key_reads_an_encrypted_archive() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let shell = |line: &str| {
        run(Command::new("sh").args(["-ec", line]).current_dir(cluster.directory())).expect_code(0)
    };
    let public_key = shell("age-keygen -o right; age-keygen -o wrong; age-keygen -y right");
    let archive = Archive::local();
    // The second archiver continues an archive that it can't decrypt.
    for key in ["in-base", "in-log"] {
        cluster.client().put_until_acked(key, "classified");
        let _archiver =
            archive.start_archiver(&cluster, &format!("--recipient {}", public_key.trim()));
        archive.wait_until_caught_up(&cluster);
    }
    shell("! grep -r classified archive");
    assert_contains(&archive.run(&cluster, "export --json").expect_code(2), &["--identity"]);
    for command in ["export", "verify"] {
        let output =
            archive.run(&cluster, &format!("{command} --identity wrong --json")).expect_code(7);
        assert_contains(&output, &["put all private keys"]);
    }
    assert_eq!(
        archive
            .run(&cluster, "export --identity right")
            .expect_code(0)
            .matches("classified")
            .count(),
        2
    );
    shell("age -d -i right -o base.snap archive/bases/*.snap.age");
    cluster.ctl("snapshot verify base.snap");

    let log = find_files(&cluster.directory().join("archive"), ".log.age").pop().unwrap();
    flip_file_bit(&log, fs::metadata(&log).unwrap().len() - 1);
    assert_contains(
        &archive.run(&cluster, "verify --identity right --json").expect_code(7),
        &["damaged"],
    );

    // The first key may have been lost, so a new recipient gets a full backup immediately.
    let options = format!("--recipient {}", shell("age-keygen -y wrong").trim());
    archive.start_archiver(&cluster, &options).wait_for_output("stored a full backup");
    assert_contains(&archive.run(&cluster, "export --identity wrong").expect_code(0), &["in-log"]);
}
