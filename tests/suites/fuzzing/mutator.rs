//! Mutates corpus inputs, deterministically for a given seed. The mutations are those of libFuzzer,
//! but there is no coverage feedback.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const MAX_INPUT_BYTES: usize = 16 << 10;

/// Values at which length and count checks often fail.
const BOUNDARY_VALUES: &[u64] =
    &[0, 1, 2, 7, 8, 63, 64, 127, 128, 255, 256, 4095, 4096, 65_535, 65_536, 1 << 31, 1 << 62];

/// Generates an endless sequence of mutated inputs.
pub(super) struct Mutator<'a> {
    rng: SmallRng,
    corpus: &'a [Vec<u8>],
}

impl<'a> Mutator<'a> {
    pub(super) fn new(seed: u64, corpus: &'a [Vec<u8>]) -> Mutator<'a> {
        Mutator { rng: SmallRng::seed_from_u64(seed), corpus }
    }

    pub(super) fn next_input(&mut self) -> Vec<u8> {
        let mut input = self.pick_input().to_vec();
        for _ in 0..self.rng.random_range(1..=4) {
            self.mutate(&mut input);
        }
        input.truncate(MAX_INPUT_BYTES);
        input
    }

    fn pick_input(&mut self) -> &'a [u8] {
        &self.corpus[self.rng.random_range(0..self.corpus.len())]
    }

    fn mutate(&mut self, input: &mut Vec<u8>) {
        let offset = self.rng.random_range(0..=input.len());
        let remaining_len = input.len() - offset;
        match self.rng.random_range(0..8) {
            0 if remaining_len > 0 => input[offset] ^= 1 << self.rng.random_range(0..8),
            1 if remaining_len > 0 => input[offset] = self.rng.random(),
            2 => self.write_boundary_value(&mut input[offset..]),
            3 => {
                let length = self.rng.random_range(0..=remaining_len.min(64));
                input.drain(offset..offset + length);
            }
            4 => {
                let length = self.rng.random_range(1..=8);
                let bytes: Vec<u8> = (0..length).map(|_| self.rng.random()).collect();
                input.splice(offset..offset, bytes);
            }
            5 => {
                let length = self.rng.random_range(0..=remaining_len.min(256));
                let copy = input[offset..offset + length].to_vec();
                let to = self.rng.random_range(0..=input.len());
                input.splice(to..to, copy);
            }
            6 => input.truncate(offset),
            _ => {
                // Crossover: splice in a part of another input.
                let other_input = self.pick_input();
                let from = self.rng.random_range(0..=other_input.len());
                let length = self.rng.random_range(0..=other_input.len() - from);
                let removed_len = if self.rng.random() { remaining_len } else { 0 };
                input.splice(
                    offset..offset + removed_len,
                    other_input[from..from + length].iter().copied(),
                );
            }
        }
    }

    fn write_boundary_value(&mut self, bytes: &mut [u8]) {
        let value = BOUNDARY_VALUES[self.rng.random_range(0..BOUNDARY_VALUES.len())].to_le_bytes();
        let width = [1, 2, 4, 8][self.rng.random_range(0..4)].min(bytes.len());
        bytes[..width].copy_from_slice(&value[..width]);
    }
}
