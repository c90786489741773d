//! The archives that are recorded in `tests/data/versions`: intact, and with each kind of bad file.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use raft_test_cluster::harness::{
    Cluster, Shape, assert_contains, field, flip, in_project, offset_of, run,
};

use super::{Archive, files_in, log_with, number};

/// A copy of the archive. The cluster only lends its directory: no node runs.
struct Stored {
    cluster: Cluster,
    bases: Vec<PathBuf>,
    logs: Vec<PathBuf>,
}

/// Puts the recorded archive of version 1 into the cluster's directory.
pub(crate) fn unpack_archive(cluster: &Cluster) {
    unpack_version(cluster, 1);
}

fn unpack_version(cluster: &Cluster, version: u16) {
    let packed = in_project(&format!("tests/data/versions/archive-{version}.tar.gz"));
    run(Command::new("tar").arg("-xf").arg(packed).current_dir(cluster.directory())).expect(0);
}

impl Stored {
    fn unpack() -> Stored {
        let cluster = Cluster::new(&Shape::LONE);
        unpack_archive(&cluster);
        let directory = cluster.directory().join("archive");
        Stored { bases: files_in(&directory, ".snap"), logs: files_in(&directory, ".log"), cluster }
    }

    /// The file that has the put of this value. The second base follows `value-2`.
    fn log_with(&self, value: &str) -> &Path {
        let path = log_with(&self.cluster, value);
        self.logs.iter().find(|log| **log == path).expect("it was unpacked")
    }

    /// Checks that `verify` names exactly these files, and that the last moment which it offers has this value.
    #[track_caller]
    fn assert_found(&self, kind: &str, files: &[&Path], last_value: &str) {
        let archive = Archive::local();
        let verified = archive.run(&self.cluster, "verify --json").expect(7);
        assert_eq!(verified.matches("\"kind\"").count(), files.len(), "{verified}");
        for file in files {
            let path =
                file.strip_prefix(self.cluster.directory().join("archive")).expect("it is within");
            assert_contains(
                &verified,
                &[&format!(r#""kind":"{kind}","file":"{}""#, path.display())],
            );
        }
        let (_, newest) = verified.rsplit_once('{').expect("there is a period");
        let index = number(newest, "last_index").to_string();
        for until in [&index, field(newest, "until").expect("it has a time")] {
            let keys = archive.run(&self.cluster, &format!("export --until {until}")).expect(0);
            assert_eq!(field(&keys, "value"), Some(last_value));
        }
        // A restore never takes an older state for the newest.
        let code = if last_value == "value-5" { 0 } else { 7 };
        archive.run(&self.cluster, "restore newest.snap").expect(code);
    }
}

#[test]
fn the_first_format_restores_with_the_hash_of_its_cluster() {
    let Stored { cluster, .. } = Stored::unpack();
    let expected = fs::read_to_string(cluster.directory().join("state.json")).unwrap();
    for target in ["archive", "encrypted"] {
        let environment = vec![("RAFT_ARCHIVE_IDENTITY", "identity.txt".to_owned())];
        let archive = Archive { target: target.to_owned(), environment };
        archive.assert_all_offers_restore(&cluster);
        let restored = archive.run(&cluster, "restore newest.snap --force --json").expect(0);
        assert_eq!(
            field(&restored, "state_hash").unwrap(),
            field(&expected, "state_hash").unwrap()
        );
    }
}

#[test]
fn the_second_format_restores_both_of_its_timelines() {
    let cluster = Cluster::new(&Shape::LONE);
    unpack_version(&cluster, 2);
    let expected = fs::read_to_string(cluster.directory().join("state.json")).unwrap();
    for target in ["archive", "encrypted"] {
        let archive = Archive { target: target.to_owned(), ..Archive::local() }
            .with_variable("RAFT_ARCHIVE_IDENTITY", "identity.txt");
        archive.run(&cluster, "verify").expect(0);
        let restored = archive.run(&cluster, "restore newest.snap --force --json").expect(0);
        assert_contains(&restored, &[field(&expected, "state_hash").unwrap()]);
        let lost = archive.run(&cluster, "export --timeline 1").expect(0);
        assert_eq!(field(&lost, "value"), Some("lost-5"));
    }
}

#[test]
fn a_missing_file_is_named() {
    let stored = Stored::unpack();
    let file = stored.log_with("value-4");
    fs::remove_file(file).unwrap();
    stored.assert_found("missing", &[file], "value-3");
    for number in [0, 1] {
        let stored = Stored::unpack();
        fs::remove_file(&stored.bases[number]).unwrap();
        stored.assert_found("missing", &[&stored.bases[number]], "value-5");
    }
}

#[test]
fn a_damaged_file_is_named_and_another_base_makes_up_for_it_where_it_can() {
    for (damaged, last_value) in [("value-4", "value-3"), ("value-1", "value-5")] {
        let stored = Stored::unpack();
        let file = stored.log_with(damaged);
        flip(file, offset_of(file, damaged));
        stored.assert_found("damaged", &[file], last_value);
    }
    let stored = Stored::unpack();
    flip(&stored.bases[1], offset_of(&stored.bases[1], "value-2"));
    stored.assert_found("damaged", &[&stored.bases[1]], "value-5");
}

#[test]
fn swapped_files_are_named() {
    let stored = Stored::unpack();
    let files = ["value-4", "value-5"].map(|value| stored.log_with(value));
    let [first, second] = files.map(|file| fs::read(file).unwrap());
    fs::write(files[0], second).unwrap();
    fs::write(files[1], first).unwrap();
    stored.assert_found("swapped", &files, "value-3");

    let stored = Stored::unpack();
    fs::copy(&stored.bases[0], &stored.bases[1]).unwrap();
    stored.assert_found("swapped", &[&stored.bases[1]], "value-5");
}

#[test]
fn foreign_files_are_named() {
    let stored = Stored::unpack();
    fs::copy(in_project("tests/data/versions/0.9/backup.snap"), &stored.bases[1]).unwrap();
    let mut name = Vec::from_iter(stored.logs[0].file_name().unwrap().to_str().unwrap().split('-'));
    name[5] = "00000000000000ff";
    let stray = stored.logs[0].with_file_name(name.join("-"));
    fs::write(&stray, "").unwrap();
    stored.assert_found("foreign", &[&stored.bases[1], &stray], "value-5");
}

#[test]
fn files_of_other_programs_do_no_harm() {
    let stored = Stored::unpack();
    fs::write(stored.bases[0].with_file_name(".DS_Store"), "").unwrap();
    fs::write(stored.logs[0].with_file_name("notes.txt"), "").unwrap();
    let verified = Archive::local().run(&stored.cluster, "verify");
    assert_contains(&verified.errors, &["ignored 1 file", "notes.txt"]);
    verified.expect(0);
}

#[test]
fn a_replay_that_differs_from_the_cluster_is_noticed_although_all_checksums_are_right() {
    let stored = Stored::unpack();
    let state = fs::read_to_string(stored.cluster.directory().join("state.json")).unwrap();
    let hash =
        u128::from_str_radix(field(&state, "state_hash").unwrap(), 16).unwrap().to_le_bytes();
    let file = stored.logs.last().unwrap();
    let mut bytes = fs::read(file).unwrap();
    let offset = bytes.windows(hash.len()).position(|bytes| bytes == hash).unwrap();
    bytes[offset] ^= 1;
    let (content, checksum) = bytes.split_last_chunk_mut().unwrap();
    *checksum = crc32fast::hash(content).to_le_bytes();
    fs::write(file, bytes).unwrap();
    for command in ["verify --json", "restore newest.snap --json"] {
        let said = Archive::local().run(&stored.cluster, command).expect(7);
        assert_contains(
            &said,
            &["and the cluster had", file.file_name().unwrap().to_str().unwrap()],
        );
    }
}

#[test]
#[ignore = "needs age"]
fn only_the_private_key_reads_an_encrypted_archive() {
    let cluster = Cluster::elected(&Shape::LONE);
    let shell = |line: &str| {
        run(Command::new("sh").args(["-ec", line]).current_dir(cluster.directory())).expect(0)
    };
    let public = shell("age-keygen -o right; age-keygen -o wrong; age-keygen -y right");
    let archive = Archive::local();
    // The second archiver continues what it can't read.
    for key in ["in-base", "in-log"] {
        cluster.client().put_until_done(key, "classified");
        let _archiver = archive.follow(&cluster, &format!("--recipient {}", public.trim()));
        archive.wait_until_complete(&cluster);
    }
    shell("! grep -r classified archive");
    assert_contains(&archive.run(&cluster, "export --json").expect(2), &["--identity"]);
    for command in ["export", "verify"] {
        let said = archive.run(&cluster, &format!("{command} --identity wrong --json")).expect(7);
        assert_contains(&said, &["put all private keys"]);
    }
    assert_eq!(
        archive.run(&cluster, "export --identity right").expect(0).matches("classified").count(),
        2
    );
    shell("age -d -i right -o base.snap archive/bases/*.snap.age");
    cluster.ctl("snapshot verify base.snap");

    let log = files_in(&cluster.directory().join("archive"), ".log.age").pop().unwrap();
    flip(&log, fs::metadata(&log).unwrap().len() - 1);
    assert_contains(
        &archive.run(&cluster, "verify --identity right --json").expect(7),
        &["damaged"],
    );

    // The first key may be lost, so another one gets a base at once.
    let options = format!("--recipient {}", shell("age-keygen -y wrong").trim());
    archive.follow(&cluster, &options).wait_for_output("stored a base");
    assert_contains(&archive.run(&cluster, "export --identity wrong").expect(0), &["in-log"]);
}
