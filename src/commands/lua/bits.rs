//! Lua's `bit` library: operations on the low 32 bits of numbers, with signed results.

use mlua::{Lua, Result, Table, Variadic};

type UnaryOp = fn(u32) -> u32;
type BinaryOp = fn(u32, u32) -> u32;

pub(super) fn create_library(lua: &Lua) -> Result<Table> {
    let library = lua.create_table()?;
    let unary_ops: [(&str, UnaryOp); 3] =
        [("tobit", |bits| bits), ("bnot", |bits| !bits), ("bswap", u32::swap_bytes)];
    for (name, operation) in unary_ops {
        let function =
            lua.create_function(move |_, number| Ok(to_signed(operation(to_bits(number)))))?;
        library.set(name, function)?;
    }
    let variadic_ops: [(&str, BinaryOp); 3] =
        [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, operation) in variadic_ops {
        let function = lua.create_function(move |_, (first, rest): (f64, Variadic<f64>)| {
            Ok(to_signed(
                rest.iter().fold(to_bits(first), |acc, next| operation(acc, to_bits(*next))),
            ))
        })?;
        library.set(name, function)?;
    }
    // Only the low five bits of the shift amount are used.
    let shifts: [(&str, BinaryOp); 5] = [
        ("lshift", u32::wrapping_shl),
        ("rshift", u32::wrapping_shr),
        ("arshift", |bits, shift| bits.cast_signed().wrapping_shr(shift).cast_unsigned()),
        ("rol", |bits, shift| bits.rotate_left(shift % 32)),
        ("ror", |bits, shift| bits.rotate_right(shift % 32)),
    ];
    for (name, operation) in shifts {
        let function = lua.create_function(move |_, (number, shift): (f64, f64)| {
            Ok(to_signed(operation(to_bits(number), to_bits(shift))))
        })?;
        library.set(name, function)?;
    }
    library.set("tohex", lua.create_function(to_hex)?)?;
    Ok(library)
}

/// `bit.tohex`: the lowest `count` hexadecimal digits of a number. A negative count selects upper
/// case.
fn to_hex(_: &Lua, (number, count): (f64, Option<f64>)) -> Result<String> {
    const MAX_DIGITS: usize = 8;
    let count = count.map_or(MAX_DIGITS as i32, |count| to_bits(count).cast_signed());
    let width = MAX_DIGITS.min(count.unsigned_abs() as usize);
    let digits = format!("{:0MAX_DIGITS$x}", to_bits(number));
    let digits = &digits[MAX_DIGITS - width..];
    Ok(if count < 0 { digits.to_ascii_uppercase() } else { digits.to_owned() })
}

/// The lowest 32 bits of a number, in two's complement. A cast alone would saturate.
fn to_bits(number: f64) -> u32 {
    const MODULUS: f64 = (1_u64 << u32::BITS) as f64;
    number.round_ties_even().rem_euclid(MODULUS) as u32
}

fn to_signed(bits: u32) -> f64 {
    f64::from(bits.cast_signed())
}
