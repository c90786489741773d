//! The library `bit`: operations on the lowest 32 bits of numbers, whose results are signed.

use mlua::{Lua, Result, Table, Variadic};

type Unary = fn(u32) -> u32;
type Binary = fn(u32, u32) -> u32;

pub(super) fn library(lua: &Lua) -> Result<Table> {
    let library = lua.create_table()?;
    let single: [(&str, Unary); 3] =
        [("tobit", |bits| bits), ("bnot", |bits| !bits), ("bswap", u32::swap_bytes)];
    for (name, operation) in single {
        let function = lua.create_function(move |_, number| Ok(signed(operation(bits(number)))))?;
        library.set(name, function)?;
    }
    let folded: [(&str, Binary); 3] =
        [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, operation) in folded {
        let function = lua.create_function(move |_, (first, more): (f64, Variadic<f64>)| {
            Ok(signed(more.iter().fold(bits(first), |all, next| operation(all, bits(*next)))))
        })?;
        library.set(name, function)?;
    }
    // Only the lowest five bits of the distance count.
    let shifts: [(&str, Binary); 5] = [
        ("lshift", u32::wrapping_shl),
        ("rshift", u32::wrapping_shr),
        ("arshift", |bits, by| bits.cast_signed().wrapping_shr(by).cast_unsigned()),
        ("rol", |bits, by| bits.rotate_left(by % 32)),
        ("ror", |bits, by| bits.rotate_right(by % 32)),
    ];
    for (name, operation) in shifts {
        let function = lua.create_function(move |_, (number, by): (f64, f64)| {
            Ok(signed(operation(bits(number), bits(by))))
        })?;
        library.set(name, function)?;
    }
    library.set("tohex", lua.create_function(hexadecimal)?)?;
    Ok(library)
}

/// `bit.tohex`: the lowest `count` hexadecimal digits of a number. A negative count asks for upper case.
fn hexadecimal(_: &Lua, (number, count): (f64, Option<f64>)) -> Result<String> {
    const ALL_DIGITS: usize = 8;
    let count = count.map_or(ALL_DIGITS as i32, |count| bits(count).cast_signed());
    let shown = ALL_DIGITS.min(count.unsigned_abs() as usize);
    let digits = format!("{:0ALL_DIGITS$x}", bits(number));
    let digits = &digits[ALL_DIGITS - shown..];
    Ok(if count < 0 { digits.to_ascii_uppercase() } else { digits.to_owned() })
}

/// The lowest 32 bits of a number, in two's complement. A cast alone would saturate.
fn bits(number: f64) -> u32 {
    const MODULUS: f64 = (1_u64 << u32::BITS) as f64;
    number.round_ties_even().rem_euclid(MODULUS) as u32
}

fn signed(bits: u32) -> f64 {
    f64::from(bits.cast_signed())
}
