//! Detects that a dump is only the first part of an append-only file (AOF).
//!
//! Since Redis 7, an AOF is a directory with a base, `NAME.N.base.rdb`, and the writes since then,
//! in one or more files `NAME.N.incr.aof`.

use std::fs;
use std::path::Path;

const ADVICE: &str = "to import those too, start Redis on the whole directory, and use --from \
                      redis://HOST:PORT";

/// Describes the writes that the dump at `path` may lack. `is_marked` says whether its
/// content identifies it as a base, which also works for a pipe or a renamed file.
pub(super) fn describe_missing_writes(path: &Path, is_marked: bool) -> Option<String> {
    let name = aof_name(path);
    if name.is_none() && !is_marked {
        return None;
    }
    let files = name.map(|name| incremental_files(path, name)).unwrap_or_default();
    let location = match files.iter().find(|(_, bytes)| *bytes > 0) {
        Some((file, _)) => format!("{file} next to it"),
        None if files.is_empty() => "its .incr.aof files".to_owned(),
        None => return None,
    };
    Some(format!(
        "the dump is only the base of an append-only file, and lacks the later writes in \
         {location}; {ADVICE}"
    ))
}

/// Returns `NAME` if the file is called `NAME.N.base.rdb`.
fn aof_name(path: &Path) -> Option<&str> {
    let stem = path.file_name()?.to_str()?.strip_suffix(".base.rdb")?;
    let (name, sequence) = stem.rsplit_once('.')?;
    sequence.parse::<u64>().is_ok().then_some(name)
}

/// The names and sizes of the AOF's incremental files next to `base`, sorted by name.
fn incremental_files(base: &Path, aof_name: &str) -> Vec<(String, u64)> {
    let entries = fs::read_dir(base.with_file_name(".")).into_iter().flatten().flatten();
    let describe = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        name.strip_prefix(aof_name)?.strip_prefix('.')?.strip_suffix(".incr.aof")?;
        Some((name, fs::metadata(entry.path()).ok()?.len()))
    };
    let mut files: Vec<_> = entries.filter_map(describe).collect();
    files.sort();
    files
}
