//! Tests of values that are reloaded when their files change.

use std::fs;
use std::os::fd::AsRawFd;
use std::path::PathBuf;

use super::*;

fn load_reloadable(path: PathBuf) -> Reloadable<String> {
    let load = |path: &Path| match fs::read_to_string(path) {
        Ok(text) if !text.is_empty() => Ok(text),
        _ => Err(LoadError::new(path, "is empty")),
    };
    Reloadable::load(vec![path.clone()], move || load(&path)).unwrap()
}

#[test]
fn previous_value_is_kept_until_the_file_is_usable() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("file");
    write_private_file(&path, "one");
    let reloadable = load_reloadable(path.clone());
    let value_and_revision = || (reloadable.with(String::clone), reloadable.revision());
    write_private_file(&path, "");
    assert!(reloadable.reload().is_err());
    assert_eq!(value_and_revision(), ("one".to_owned(), 0));
    write_private_file(&path, "two");
    assert_eq!(value_and_revision(), ("two".to_owned(), 1));
}

/// As with `--token-file <(command)`.
#[test]
fn pipe_is_read_only_once() {
    let (reader, mut writer) = io::pipe().unwrap();
    writer.write_all(b"one").unwrap();
    drop(writer);
    let reloadable = load_reloadable(format!("/proc/self/fd/{}", reader.as_raw_fd()).into());
    reloadable.reload().unwrap();
    assert_eq!(reloadable.with(String::clone), "one");
}
