//! Formats floating-point numbers as Redis does.

/// Returns the shortest decimal representation of `number`. Integers up to 2^62 are written in
/// full. Other numbers use an exponent if they would have many zeros, or digits far from the
/// decimal point.
pub fn format_double(number: f64) -> String {
    const MAX_PLAIN_INTEGER: f64 = (1_u64 << 62) as f64;
    if number.trunc() == number && number.abs() <= MAX_PLAIN_INTEGER {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        // Only NaN and the infinities have no exponent.
        return scientific.to_ascii_lowercase();
    };
    let digit_count = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    let exponent: i32 = exponent.parse().expect("the exponent was formatted as an integer");
    // The power of ten of the last digit.
    let last_digit_power = exponent - digit_count + 1;
    // The bounds are those of `fpconv_dtoa`, which Redis uses.
    match last_digit_power {
        // An integer with few trailing zeros.
        0.. if exponent < digit_count + 7 => number.to_string(),
        // A few fractional digits.
        -6..0 => number.to_string(),
        // Many fractional digits, in a number that is neither tiny nor large.
        ..0 if exponent.abs() < 4 => number.to_string(),
        _ if exponent < 0 => scientific,
        _ => scientific.replace('e', "e+"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected strings are those of Redis 8; see `fpconv_dtoa.c` and `double2ll` in its
    /// source.
    #[test]
    fn doubles_are_formatted_as_in_redis() {
        let cases = [
            (0.1, "0.1"),
            (3.0, "3"),
            (-0.0, "0"),
            (-1.5, "-1.5"),
            (1e-7, "1e-7"),
            (0.000_12, "0.00012"),
            (0.000_123_4, "1.234e-4"),
            (0.001_234_567_8, "0.0012345678"),
            (0.1 + 0.2, "0.30000000000000004"),
            (123.456_789_01, "123.45678901"),
            (123_456.789_012_3, "1.234567890123e+5"),
            (1e15, "1000000000000000"),
            (1e17, "100000000000000000"),
            (9_007_199_254_740_992.0, "9007199254740992"),
            (4_611_686_018_427_387_904.0, "4611686018427387904"),
            (9_223_372_036_854_775_808.0, "9223372036854776000"),
            (5e18, "5e+18"),
            (1e20, "1e+20"),
            (-1.5e300, "-1.5e+300"),
            (f64::NAN, "nan"),
            (f64::NEG_INFINITY, "-inf"),
        ];
        for (number, expected) in cases {
            assert_eq!(format_double(number), expected);
        }
    }
}
