//! Makes changed inputs from a seed. The changes are those of libFuzzer, but nothing measures
//! whether an input reaches new code.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// The longest input.
const MAX_BYTES: usize = 16 << 10;

/// Numbers at which checks of lengths and counts often fail.
const NUMBERS: &[u64] =
    &[0, 1, 2, 7, 8, 63, 64, 127, 128, 255, 256, 4095, 4096, 65_535, 65_536, 1 << 31, 1 << 62];

/// An endless sequence of inputs.
pub(super) struct Changes<'a> {
    random: SmallRng,
    inputs: &'a [Vec<u8>],
}

impl<'a> Changes<'a> {
    pub(super) fn new(seed: u64, inputs: &'a [Vec<u8>]) -> Changes<'a> {
        Changes { random: SmallRng::seed_from_u64(seed), inputs }
    }

    pub(super) fn next(&mut self) -> Vec<u8> {
        let mut input = self.any().to_vec();
        for _ in 0..self.random.random_range(1..=4) {
            self.change(&mut input);
        }
        input.truncate(MAX_BYTES);
        input
    }

    fn any(&mut self) -> &'a [u8] {
        &self.inputs[self.random.random_range(0..self.inputs.len())]
    }

    fn change(&mut self, input: &mut Vec<u8>) {
        let at = self.random.random_range(0..=input.len());
        let left = input.len() - at;
        match self.random.random_range(0..8) {
            0 if left > 0 => input[at] ^= 1 << self.random.random_range(0..8),
            1 if left > 0 => input[at] = self.random.random(),
            2 => self.store_number(&mut input[at..]),
            3 => {
                let length = self.random.random_range(0..=left.min(64));
                input.drain(at..at + length);
            }
            4 => {
                let length = self.random.random_range(1..=8);
                let bytes: Vec<u8> = (0..length).map(|_| self.random.random()).collect();
                input.splice(at..at, bytes);
            }
            5 => {
                let length = self.random.random_range(0..=left.min(256));
                let copy = input[at..at + length].to_vec();
                let to = self.random.random_range(0..=input.len());
                input.splice(to..to, copy);
            }
            6 => input.truncate(at),
            _ => {
                let other = self.any();
                let from = self.random.random_range(0..=other.len());
                let length = self.random.random_range(0..=other.len() - from);
                let removed = if self.random.random() { left } else { 0 };
                input.splice(at..at + removed, other[from..from + length].iter().copied());
            }
        }
    }

    fn store_number(&mut self, bytes: &mut [u8]) {
        let number = NUMBERS[self.random.random_range(0..NUMBERS.len())].to_le_bytes();
        let width = [1, 2, 4, 8][self.random.random_range(0..4)].min(bytes.len());
        bytes[..width].copy_from_slice(&number[..width]);
    }
}
