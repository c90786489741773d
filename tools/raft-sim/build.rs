//! Computes the source hash that is printed with each seed, as the TAG in `NUMBER@TAG`. It covers
//! all sources that affect a simulation, both the simulator's and the product's.

use std::env;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

fn main() -> io::Result<()> {
    let manifest_dir = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    let mut files = Vec::new();
    // A published package has only its own sources.
    let directories = [
        manifest_dir.join("src"),
        manifest_dir.join("../../src"),
        manifest_dir.join("../raft-gate/src"),
    ];
    for directory in directories.into_iter().filter(|directory| directory.exists()) {
        println!("cargo:rerun-if-changed={}", directory.display());
        collect_source_files(&directory, &mut files)?;
    }
    files.sort();
    // 64-bit FNV-1a, folded to 32 bits below.
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for file in files {
        for byte in fs::read(file)? {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    println!("cargo:rustc-env=RAFT_SIM_TAG={:08x}", hash >> 32 ^ hash & 0xffff_ffff);
    Ok(())
}

fn collect_source_files(directory: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            collect_source_files(&path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    Ok(())
}
