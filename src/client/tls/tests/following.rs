//! Values that follow their files.

use std::fs;
use std::os::fd::AsRawFd;
use std::path::PathBuf;

use super::*;

fn follow(path: PathBuf) -> Followed<String> {
    let load = |path: &Path| match fs::read_to_string(path) {
        Ok(text) if !text.is_empty() => Ok(text),
        _ => Err(LoadError::new(path, "is empty")),
    };
    Followed::load(vec![path.clone()], move || load(&path)).unwrap()
}

#[test]
fn a_value_stays_until_its_file_has_a_usable_one() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("file");
    write(&path, "one");
    let followed = follow(path.clone());
    let state = || (followed.with(String::clone), followed.revision());
    write(&path, "");
    assert!(followed.reload().is_err());
    assert_eq!(state(), ("one".to_owned(), 0));
    write(&path, "two");
    assert_eq!(state(), ("two".to_owned(), 1));
}

/// As with `--token-file <(command)`.
#[test]
fn a_pipe_is_read_once() {
    let (reader, mut writer) = io::pipe().unwrap();
    writer.write_all(b"one").unwrap();
    drop(writer);
    let followed = follow(format!("/proc/self/fd/{}", reader.as_raw_fd()).into());
    followed.reload().unwrap();
    assert_eq!(followed.with(String::clone), "one");
}
