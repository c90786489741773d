//! Estimates a HyperLogLog's cardinality from its registers, using Otmar Ertl's estimator.
//!
//! The floating-point operations are in the same order as in Redis, so that rounding is identical.

use std::f64::consts::LOG2_E;

use super::hash::{MAX_RANK, REGISTER_COUNT};

/// The number of registers with each rank. Only a corrupt sketch has ranks above [`MAX_RANK`]; the
/// estimate ignores them.
pub(super) type RankHistogram = [u32; 64];

pub(super) const EMPTY_HISTOGRAM: RankHistogram = [0; 64];

/// The bias correction, 1 / (2 ln 2).
const ALPHA: f64 = LOG2_E / 2.0;

/// The estimate is `ALPHA * REGISTER_COUNT^2 / sum(2^-rank)`, with corrected terms for the lowest
/// and the highest rank. It saturates at `i64::MAX`.
pub(super) fn estimate_cardinality(histogram: &RankHistogram) -> i64 {
    let register_count = REGISTER_COUNT as f64;
    let count_with_rank = |rank: u8| f64::from(histogram[usize::from(rank)]);

    let mut sum = register_count * tau(1.0 - count_with_rank(MAX_RANK) / register_count);
    for rank in (1..MAX_RANK).rev() {
        sum = (sum + count_with_rank(rank)) / 2.0;
    }
    sum += register_count * sigma(count_with_rank(0) / register_count);
    (ALPHA * register_count * register_count / sum).round() as i64
}

/// The correction term for empty registers, where x is the fraction of registers that are empty:
/// `x + sum(x^(2^k) * 2^(k-1))` for k >= 1.
fn sigma(fraction: f64) -> f64 {
    if fraction == 1.0 {
        return f64::INFINITY;
    }
    let mut sum = fraction;
    let mut power = fraction;
    let mut weight = 1.0;
    loop {
        power *= power;
        let next_sum = sum + power * weight;
        if next_sum == sum {
            return sum;
        }
        sum = next_sum;
        weight *= 2.0;
    }
}

/// The correction term for saturated registers, where x is the fraction of registers that are not
/// saturated: `(1 - x - sum((1 - x^(2^-k))^2 * 2^-k)) / 3` for k >= 1.
fn tau(fraction: f64) -> f64 {
    if fraction == 0.0 {
        return 0.0;
    }
    let mut sum = 1.0 - fraction;
    let mut root = fraction;
    let mut weight = 0.5;
    loop {
        root = root.sqrt();
        let next_sum = sum - (1.0 - root) * (1.0 - root) * weight;
        if next_sum == sum {
            return sum / 3.0;
        }
        sum = next_sum;
        weight /= 2.0;
    }
}
