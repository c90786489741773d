//! A bounded run of every fuzz target: first the inputs that fuzzing has found worth keeping, then
//! changed ones that depend on a seed. `FUZZ_SEED` chooses another seed, `FUZZ_RUNS` the number of changed
//! inputs, and `FUZZ_TARGET` a single target. docs/fuzzing.md says how to fuzz for longer.

mod changes;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, fs, panic};

use changes::Changes;
use raft_fuzz_targets::{TARGETS, Target};

const DEFAULT_SEED: u64 = 1;

/// The number of changed inputs for each target.
const DEFAULT_RUNS: u64 = 2_000;

/// Whether any thread has panicked. Lua runs on one of its own, where a panic may become a script's error.
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

/// Reads a number from the environment.
fn given(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().expect("it is a number"))
}

fn chosen_targets() -> Vec<Target> {
    let Ok(wanted) = env::var("FUZZ_TARGET") else { return TARGETS.to_vec() };
    let target = TARGETS.iter().find(|(name, _)| *name == wanted);
    vec![*target.expect("FUZZ_TARGET is the name of a target")]
}

/// The folder of the package for libFuzzer.
fn fuzz_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz")
}

/// The stored inputs of a target, in the order of their names.
fn corpus(name: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let folder = fuzz_folder().join("corpus").join(name);
    let entries = fs::read_dir(&folder).expect("each target has a corpus");
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("readable").path()).collect();
    paths.sort();
    let read = |path: PathBuf| {
        let bytes = fs::read(&path).expect("an input is readable");
        (path, bytes)
    };
    paths.into_iter().map(read).collect()
}

/// Notices every panic, as libFuzzer does, also one that the product catches.
fn watch_for_panics() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        HAS_PANICKED.store(true, Ordering::SeqCst);
        print(panic);
    }));
}

/// Runs one input. If something doesn't hold, prints which input it was.
fn run((name, target): Target, input: &[u8], what: &str) {
    let ended = panic::catch_unwind(|| target(input));
    if ended.is_err() || HAS_PANICKED.load(Ordering::SeqCst) {
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-input"));
        fs::write(&path, input).expect("the folder for tests takes a file");
        panic!("{name}: {what} fails; it is kept as {}", path.display());
    }
}

fn assert_each_target_has_its_program() {
    let entries = fs::read_dir(fuzz_folder().join("fuzz_targets")).expect("there are programs");
    let mut programs: Vec<String> = entries
        .map(|entry| entry.expect("readable").path().with_extension(""))
        .map(|path| path.file_name().expect("it has a name").display().to_string())
        .collect();
    programs.sort();
    assert_eq!(programs, TARGETS.iter().map(|(name, _)| *name).collect::<Vec<_>>());
}

/// This is the only test, so that a panic on any thread belongs to the input that is running.
#[test]
fn every_target_takes_its_corpus_and_changes_of_it() {
    assert_each_target_has_its_program();
    watch_for_panics();
    let seed = given("FUZZ_SEED").unwrap_or(DEFAULT_SEED);
    for target in chosen_targets() {
        let (name, _) = target;
        let corpus = corpus(name);
        assert!(!corpus.is_empty(), "{name} has no corpus");
        for (path, input) in &corpus {
            run(target, input, &path.display().to_string());
        }
        let inputs: Vec<Vec<u8>> = corpus.into_iter().map(|(_, bytes)| bytes).collect();
        let mut changes = Changes::new(seed, &inputs);
        for number in 0..given("FUZZ_RUNS").unwrap_or(DEFAULT_RUNS) {
            run(target, &changes.next(), &format!("input {number} of seed {seed}"));
        }
    }
}
