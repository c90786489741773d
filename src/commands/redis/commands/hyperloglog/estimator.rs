//! Estimates the number of distinct elements from the registers, with Otmar Ertl's estimator.
//!
//! The floating-point operations have the same order as in Redis, so that both round alike.

use std::f64::consts::LOG2_E;

use super::hash::{MAX_RANK, REGISTERS};

/// How many registers have each rank. Only a damaged value has ranks above [`MAX_RANK`]; the
/// estimate ignores them.
pub(super) type Histogram = [u32; 64];

pub(super) const EMPTY_HISTOGRAM: Histogram = [0; 64];

/// The bias correction, 1 / (2 ln 2).
const ALPHA: f64 = LOG2_E / 2.0;

/// The estimate is `ALPHA * REGISTERS^2 / sum(2^-rank)`, with corrected terms for the lowest and the
/// highest rank. It saturates at `i64::MAX`.
pub(super) fn estimate(histogram: &Histogram) -> i64 {
    let registers = REGISTERS as f64;
    let with_rank = |rank: u8| f64::from(histogram[usize::from(rank)]);

    let mut sum = registers * tau(1.0 - with_rank(MAX_RANK) / registers);
    for rank in (1..MAX_RANK).rev() {
        sum = (sum + with_rank(rank)) / 2.0;
    }
    sum += registers * sigma(with_rank(0) / registers);
    (ALPHA * registers * registers / sum).round() as i64
}

/// The term for empty registers, whose share is x: `x + sum(x^(2^k) * 2^(k-1))` for k from 1.
fn sigma(share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let mut sum = share;
    let mut power = share;
    let mut weight = 1.0;
    loop {
        power *= power;
        let next = sum + power * weight;
        if next == sum {
            return sum;
        }
        sum = next;
        weight *= 2.0;
    }
}

/// The term for saturated registers, where x is the share of the others:
/// `(1 - x - sum((1 - x^(2^-k))^2 * 2^-k)) / 3` for k from 1.
fn tau(share: f64) -> f64 {
    if share == 0.0 {
        return 0.0;
    }
    let mut sum = 1.0 - share;
    let mut root = share;
    let mut weight = 0.5;
    loop {
        root = root.sqrt();
        let next = sum - (1.0 - root) * (1.0 - root) * weight;
        if next == sum {
            return sum / 3.0;
        }
        sum = next;
        weight /= 2.0;
    }
}
