//! The settings of `cjson`. Each has a Lua function, which sets the values that it is given, and returns
//! the current ones.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::rc::Rc;

use mlua::{Error, IntoLua, Lua, MultiValue, Result, Table, Value};

use crate::lua::limits::MAX_JSON_NESTING;
use crate::redis::quoted;

/// The most digits of a number. Lua writes as many.
pub(super) const MAX_PRECISION: usize = 14;

const MAX_INT: usize = i32::MAX as usize;

#[derive(Clone, Copy, Debug)]
pub(in crate::lua) struct Settings {
    /// Whether an array with too many holes becomes an object, and not an error.
    pub(super) converts_sparse: Switch,
    /// An array is too sparse if its highest index exceeds this ratio times its number of values. 0 turns the
    /// check off, as in `cjson`.
    pub(super) sparse_ratio: usize,
    /// An array of at most this length is never too sparse.
    pub(super) sparse_safe: usize,
    pub(super) encode_depth: usize,
    pub(super) decode_depth: usize,
    pub(super) precision: usize,
    /// Scripts can set and read this for compatibility, but it has no effect.
    keeps_buffer: Switch,
    /// Whether numbers that JSON doesn't have, such as NaN, are written.
    pub(super) encodes_invalid: Switch,
    pub(super) decodes_invalid: Switch,
    /// Whether arrays get a metatable by which an empty one is encoded as `[]` again.
    pub(super) marks_arrays: Switch,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Switch {
    Off,
    On,
    /// Only for `encode_invalid_numbers`: they are written as `null`.
    Null,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            converts_sparse: Switch::Off,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth: MAX_JSON_NESTING,
            decode_depth: MAX_JSON_NESTING,
            precision: MAX_PRECISION,
            keeps_buffer: Switch::On,
            encodes_invalid: Switch::Off,
            decodes_invalid: Switch::On,
            marks_arrays: Switch::Off,
        }
    }
}

/// What an argument of a function sets.
enum Field {
    Switch(fn(&mut Settings) -> &mut Switch),
    SwitchOrNull(fn(&mut Settings) -> &mut Switch),
    Number(fn(&mut Settings) -> &mut usize, RangeInclusive<usize>),
}

/// The name of each function, and what its arguments set.
const FUNCTIONS: [(&str, &[Field]); 8] = [
    (
        "encode_sparse_array",
        &[
            Field::Switch(|settings| &mut settings.converts_sparse),
            Field::Number(|settings| &mut settings.sparse_ratio, 0..=MAX_INT),
            Field::Number(|settings| &mut settings.sparse_safe, 0..=MAX_INT),
        ],
    ),
    ("encode_max_depth", &[Field::Number(|settings| &mut settings.encode_depth, 1..=MAX_INT)]),
    ("decode_max_depth", &[Field::Number(|settings| &mut settings.decode_depth, 1..=MAX_INT)]),
    (
        "encode_number_precision",
        &[Field::Number(|settings| &mut settings.precision, 1..=MAX_PRECISION)],
    ),
    ("encode_keep_buffer", &[Field::Switch(|settings| &mut settings.keeps_buffer)]),
    ("encode_invalid_numbers", &[Field::SwitchOrNull(|settings| &mut settings.encodes_invalid)]),
    ("decode_invalid_numbers", &[Field::Switch(|settings| &mut settings.decodes_invalid)]),
    ("decode_array_with_array_mt", &[Field::Switch(|settings| &mut settings.marks_arrays)]),
];

pub(super) fn add_to(library: &Table, lua: &Lua, settings: &Rc<Cell<Settings>>) -> Result<()> {
    for (name, fields) in FUNCTIONS {
        let shared = Rc::clone(settings);
        let function = move |lua: &Lua, arguments: MultiValue| {
            let bad = |at: usize, problem: &str| {
                Error::runtime(format_args!("bad argument #{} to '{name}' ({problem})", at + 1))
            };
            if arguments.len() > fields.len() {
                return Err(bad(fields.len(), "found too many arguments"));
            }
            // A bad argument leaves all settings as they were.
            let mut settings = shared.get();
            let mut results = MultiValue::new();
            for (at, field) in fields.iter().enumerate() {
                if let Some(value) = arguments.get(at).filter(|value| !value.is_nil()) {
                    field.set(lua, &mut settings, value, |problem| bad(at, problem))?;
                }
                results.push_back(field.get(lua, &mut settings)?);
            }
            shared.set(settings);
            Ok(results)
        };
        library.set(name, lua.create_function(function)?)?;
    }
    Ok(())
}

impl Field {
    fn get(&self, lua: &Lua, settings: &mut Settings) -> Result<Value> {
        match self {
            Field::Number(field, _) => field(settings).into_lua(lua),
            Field::Switch(field) | Field::SwitchOrNull(field) => match *field(settings) {
                Switch::Null => "null".into_lua(lua),
                switch => Ok(Value::Boolean(switch == Switch::On)),
            },
        }
    }

    fn set(
        &self,
        lua: &Lua,
        settings: &mut Settings,
        value: &Value,
        bad: impl Fn(&str) -> Error,
    ) -> Result<()> {
        let expected = |kind| bad(&format!("{kind} expected, got {}", value.type_name()));
        match (self, value) {
            (Field::Number(field, range), _) => {
                let number = lua.coerce_number(value.clone())?.ok_or_else(|| expected("number"))?;
                match usize::try_from(number as i64) {
                    Ok(number) if range.contains(&number) => *field(settings) = number,
                    _ => {
                        let between = format!("between {} and {}", range.start(), range.end());
                        return Err(bad(&format!("expected integer {between}")));
                    }
                }
            }
            (Field::Switch(field) | Field::SwitchOrNull(field), Value::Boolean(is_on)) => {
                *field(settings) = if *is_on { Switch::On } else { Switch::Off };
            }
            (Field::Switch(field) | Field::SwitchOrNull(field), _) => {
                let word = lua.coerce_string(value.clone())?.ok_or_else(|| expected("string"))?;
                *field(settings) = match &word.as_bytes()[..] {
                    b"off" => Switch::Off,
                    b"on" => Switch::On,
                    b"null" if matches!(self, Field::SwitchOrNull(_)) => Switch::Null,
                    word => return Err(bad(&format!("invalid option '{}'", quoted(word)))),
                };
            }
        }
        Ok(())
    }
}
