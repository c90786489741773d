//! A bounded run of every fuzz target: first its corpus, then seeded mutations of the corpus.
//! `FUZZ_SEED` sets the seed, `FUZZ_RUNS` the number of mutated inputs, and `FUZZ_TARGET` selects a
//! single target. See docs/internals/tests.md for longer runs.

mod mutator;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, fs, panic};

use mutator::Mutator;
use raft_fuzz_targets::{FuzzTarget, TARGETS};

const DEFAULT_SEED: u64 = 1;

/// The number of mutated inputs per target.
const DEFAULT_RUNS: u64 = 2_000;

/// Whether any thread has panicked. Lua runs on a separate thread, where a panic may turn into a
/// script error.
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

/// Reads a number from the environment.
fn env_number(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().expect("the variable must be a number"))
}

fn selected_targets() -> Vec<FuzzTarget> {
    let Ok(selected_name) = env::var("FUZZ_TARGET") else { return TARGETS.to_vec() };
    let target = TARGETS.iter().find(|(name, _)| *name == selected_name);
    vec![*target.expect("FUZZ_TARGET is the name of a target")]
}

/// The directory of the libFuzzer package.
fn fuzz_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz")
}

/// The stored inputs of a target, in the order of their names.
fn load_corpus(name: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let directory = fuzz_dir().join("corpus").join(name);
    let entries = fs::read_dir(&directory).expect("each target has a corpus");
    let mut paths: Vec<PathBuf> =
        entries.map(|entry| entry.expect("failed to list the corpus").path()).collect();
    paths.sort();
    let read = |path: PathBuf| {
        let bytes = fs::read(&path).expect("an input is readable");
        (path, bytes)
    };
    paths.into_iter().map(read).collect()
}

/// Records every panic, as libFuzzer does, even one that the code under test catches.
fn install_panic_hook() {
    let previous_hook = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        HAS_PANICKED.store(true, Ordering::SeqCst);
        previous_hook(panic);
    }));
}

/// Runs one input. On failure, saves the input and reports its path.
fn run_input((name, target): FuzzTarget, input: &[u8], description: &str) {
    let result = panic::catch_unwind(|| target(input));
    if result.is_err() || HAS_PANICKED.load(Ordering::SeqCst) {
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-input"));
        fs::write(&path, input).expect("failed to save the input");
        panic!("{name}: {description} failed; the input is saved as {}", path.display());
    }
}

fn assert_each_target_has_a_binary() {
    let entries =
        fs::read_dir(fuzz_dir().join("fuzz_targets")).expect("failed to list the fuzz targets");
    let mut binaries: Vec<String> = entries
        .map(|entry| entry.expect("failed to list the fuzz targets").path().with_extension(""))
        .map(|path| {
            path.file_name().expect("a directory entry has a file name").display().to_string()
        })
        .collect();
    binaries.sort();
    assert_eq!(binaries, TARGETS.iter().map(|(name, _)| *name).collect::<Vec<_>>());
}

/// This is the only test, so that a panic on any thread belongs to the input that is running.
#[test]
fn every_target_passes_its_corpus_and_mutations() {
    assert_each_target_has_a_binary();
    install_panic_hook();
    let seed = env_number("FUZZ_SEED").unwrap_or(DEFAULT_SEED);
    for target in selected_targets() {
        let (name, _) = target;
        let corpus = load_corpus(name);
        assert!(!corpus.is_empty(), "{name} has no corpus");
        for (path, input) in &corpus {
            run_input(target, input, &path.display().to_string());
        }
        let inputs: Vec<Vec<u8>> = corpus.into_iter().map(|(_, bytes)| bytes).collect();
        let mut mutator = Mutator::new(seed, &inputs);
        for index in 0..env_number("FUZZ_RUNS").unwrap_or(DEFAULT_RUNS) {
            run_input(target, &mutator.next_input(), &format!("input {index} of seed {seed}"));
        }
    }
}
