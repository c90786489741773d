//! Random keys and incompressible values, like those of `raft-ctl bench put`.

use std::hash::{BuildHasher, RandomState};

use raft_peers::{Key, put_digits, xorshift};

const KEY_DIGITS: usize = 10;
/// A prime, so that its multiples visit all keys.
const FILL_STRIDE: u64 = 2_654_435_761;
const DISTINCT_VALUES: usize = 1 << 18;

pub struct Workload {
    keys: u64,
    unfilled_keys: u64,
    random_state: u64,
    /// Each value is a slice of these bytes.
    noise: Vec<u8>,
    value_bytes: usize,
}

impl Workload {
    pub fn new(keys: u32, value_bytes: usize, fills: bool) -> Self {
        let mut random_state = RandomState::new().hash_one(0) | 1;
        let noise =
            (0..DISTINCT_VALUES + value_bytes).map(|_| xorshift(&mut random_state) as u8).collect();
        let keys = u64::from(keys);
        Self { keys, unfilled_keys: if fills { keys } else { 0 }, random_state, noise, value_bytes }
    }

    pub fn is_filling(&self) -> bool {
        self.unfilled_keys > 0
    }

    pub fn next_write(&mut self) -> (Key, &[u8]) {
        let random = xorshift(&mut self.random_state);
        let mut key = *b"bench:0000000000";
        let number =
            if self.is_filling() { self.unfilled_keys * FILL_STRIDE } else { random >> 32 }
                % self.keys;
        self.unfilled_keys = self.unfilled_keys.saturating_sub(1);
        put_digits(number, &mut key[size_of::<Key>() - KEY_DIGITS..]);
        (key, &self.noise[random as usize % DISTINCT_VALUES..][..self.value_bytes])
    }
}
