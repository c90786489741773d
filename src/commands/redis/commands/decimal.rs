//! The arithmetic of `INCRBYFLOAT` and `HINCRBYFLOAT`.
//!
//! Redis adds in `long double` and prints 17 decimal places, so 0.1 + 0.2 gives 0.3. Rust has no
//! such type, so this module adds in fixed point with 17 places, which gives the same result on
//! every CPU. Numbers beyond about 10^21 don't fit that representation and are added as `f64`.

use super::arguments::parse_double;
use crate::redis::ArgError;

const DECIMAL_PLACES: u32 = 17;

/// The number 1 in fixed point.
const FIXED_ONE: u128 = 10_u128.pow(DECIMAL_PLACES);

/// Redis rejects longer numbers.
const MAX_TEXT_BYTES: usize = 5119;

/// A parsed number, both as a float and in fixed point.
#[derive(Clone, Copy)]
pub(super) struct Decimal {
    float: f64,
    /// The number times 10^17, if that fits.
    fixed: Option<i128>,
}

impl Decimal {
    pub(super) fn parse(text: &[u8]) -> Result<Decimal, ArgError> {
        const INVALID_FLOAT: ArgError = ArgError::Other("value is not a valid float");
        if text.len() > MAX_TEXT_BYTES {
            return Err(INVALID_FLOAT);
        }
        let float = parse_double(text).ok_or(INVALID_FLOAT)?;
        let fixed = str::from_utf8(text).ok().and_then(parse_fixed);
        Ok(Decimal { float, fixed })
    }

    pub(super) const fn is_finite(self) -> bool {
        self.float.is_finite()
    }

    /// Returns `self + other` as text, without an exponent or trailing zeros.
    pub(super) fn format_sum(self, other: Decimal) -> Result<String, ArgError> {
        if let (Some(left), Some(right)) = (self.fixed, other.fixed)
            && let Some(sum) = left.checked_add(right)
        {
            return Ok(format_fixed(sum));
        }
        let sum = self.float + other.float;
        if !sum.is_finite() {
            return Err(ArgError::Other("increment would produce NaN or Infinity"));
        }
        Ok(sum.to_string())
    }
}

/// Converts a valid float, such as `-1.25e3`, to fixed point. Returns `None` if it doesn't fit.
fn parse_fixed(text: &str) -> Option<i128> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (integer_part, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits: i128 = [integer_part, fraction].concat().parse().ok()?;
    let exponent: i16 = exponent.parse().ok()?;

    // The result is digits * 10^shift.
    let shift = i32::from(exponent) + DECIMAL_PLACES as i32 - fraction.len() as i32;
    let power_of_ten = 10_i128.checked_pow(shift.unsigned_abs());
    if shift >= 0 {
        return digits.checked_mul(power_of_ten?);
    }
    let Some(divisor) = power_of_ten else {
        // The number is far below the last decimal place.
        return Some(0);
    };
    // Round half away from zero.
    let half = digits.signum() * divisor / 2;
    Some(digits.checked_add(half)? / divisor)
}

fn format_fixed(number: i128) -> String {
    let sign = if number < 0 { "-" } else { "" };
    let integer_part = number.unsigned_abs() / FIXED_ONE;
    let fraction = number.unsigned_abs() % FIXED_ONE;
    let text = format!("{sign}{integer_part}.{fraction:0width$}", width = DECIMAL_PLACES as usize);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
