//! Checks the memory that verifying the snapshot of a `SerdeMachine` needs.

use allocation_counter::measure;
use raft_state::machine::custom::VerifiedSnapshots;
use raft_state::machine::{Context, SerdeMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Table(Vec<Vec<u128>>);

impl SerdeMachine for Table {
    const NAME: &'static str = "table";
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: &Context<'_>, (): ()) {}
    fn query(&self, _: &Context<'_>, (): ()) {}
}

#[test]
fn decoded_copy_replaces_the_clone() {
    let table = Table(vec![vec![1; 100]; 1000]);
    let state_bytes = measure(|| drop(std::hint::black_box(table.clone()))).bytes_max;
    let peak = measure(|| assert!(table.verified_snapshot().all(|chunk| chunk.is_ok()))).bytes_max;
    assert!(peak < state_bytes * 3 / 2, "{peak} bytes for a state of {state_bytes}");
}
