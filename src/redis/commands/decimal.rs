//! The sums of `INCRBYFLOAT` and `HINCRBYFLOAT`.
//!
//! Redis adds in `long double` and writes 17 decimal places, so 0.1 and 0.2 make 0.3. Here the sum is exact
//! to those places, on every processor. Only beyond 10^21 is it that of two doubles.

use crate::redis::Mistake;

const PLACES: u32 = 17;

/// Redis reads no longer number.
const MAX_TEXT_BYTES: usize = 5119;

#[derive(Clone, Copy)]
pub(super) struct Decimal {
    rough: f64,
    /// In units of the last place, if that fits.
    exact: Option<i128>,
}

impl Decimal {
    pub(super) fn read(text: &[u8]) -> Result<Decimal, Mistake> {
        let rough = (text.len() <= MAX_TEXT_BYTES).then(|| super::shared::double(text)).flatten();
        let rough = rough.ok_or(Mistake::Other("value is not a valid float"))?;
        Ok(Decimal { rough, exact: str::from_utf8(text).ok().and_then(units) })
    }

    pub(super) const fn is_finite(self) -> bool {
        self.rough.is_finite()
    }

    /// The sum as text, without an exponent or needless zeros.
    pub(super) fn sum(self, other: Decimal) -> Result<String, Mistake> {
        let Some(sum) = self.exact.zip(other.exact).and_then(|(a, b)| a.checked_add(b)) else {
            let sum = Some(self.rough + other.rough).filter(|sum| sum.is_finite());
            let text = sum.map(|sum| sum.to_string());
            return text.ok_or(Mistake::Other("increment would produce NaN or Infinity"));
        };
        let (sign, size, one) =
            (if sum < 0 { "-" } else { "" }, sum.unsigned_abs(), 10_u128.pow(PLACES));
        let text = format!("{sign}{}.{:02$}", size / one, size % one, PLACES as usize);
        Ok(text.trim_end_matches('0').trim_end_matches('.').to_owned())
    }
}

/// A valid number, rounded to units of the last place.
fn units(text: &str) -> Option<i128> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits: i128 = [whole, fraction].concat().parse().ok()?;
    let shift = i32::from(exponent.parse::<i16>().ok()?) + PLACES as i32 - fraction.len() as i32;
    match 10_i128.checked_pow(shift.unsigned_abs()) {
        factor if shift >= 0 => digits.checked_mul(factor?),
        Some(divisor) => Some(digits.checked_add(digits.signum() * divisor / 2)? / divisor),
        None => Some(0),
    }
}
