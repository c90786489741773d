//! The settings of the `cjson` library. Each has a Lua function that stores its arguments, if any,
//! and returns the current values.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::rc::Rc;

use mlua::{Error, IntoLua, Lua, MultiValue, Result, Table, Value};

use crate::lua::limits::MAX_JSON_DEPTH;
use crate::redis::truncate_for_error;

/// The maximum number of significant digits. Lua formats numbers with this precision.
pub(super) const MAX_PRECISION: usize = 14;

const MAX_INT: usize = i32::MAX as usize;

#[derive(Clone, Copy, Debug)]
pub(in crate::lua) struct JsonSettings {
    /// Whether an array with too many holes is encoded as an object instead of causing an error.
    pub(super) sparse_convert: Switch,
    /// An array is too sparse if its highest index exceeds this ratio times its number of values. 0 turns the
    /// check off, as in `cjson`.
    pub(super) sparse_ratio: usize,
    /// An array of at most this length is never too sparse.
    pub(super) sparse_safe: usize,
    pub(super) encode_max_depth: usize,
    pub(super) decode_max_depth: usize,
    pub(super) precision: usize,
    /// Scripts can set and read this for compatibility, but it has no effect.
    keep_buffer: Switch,
    /// Whether numbers that JSON can't represent, such as NaN, are encoded.
    pub(super) encode_invalid_numbers: Switch,
    pub(super) decode_invalid_numbers: Switch,
    /// Whether decoded arrays get a metatable, so that an empty one is encoded as `[]` again.
    pub(super) mark_arrays: Switch,
}

/// The value of an on/off setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Switch {
    Off,
    On,
    /// Only for `encode_invalid_numbers`: such numbers are encoded as `null`.
    Null,
}

impl Default for JsonSettings {
    fn default() -> JsonSettings {
        JsonSettings {
            sparse_convert: Switch::Off,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_max_depth: MAX_JSON_DEPTH,
            decode_max_depth: MAX_JSON_DEPTH,
            precision: MAX_PRECISION,
            keep_buffer: Switch::On,
            encode_invalid_numbers: Switch::Off,
            decode_invalid_numbers: Switch::On,
            mark_arrays: Switch::Off,
        }
    }
}

/// An accessor for the setting that one function argument controls.
enum SettingField {
    Switch(fn(&mut JsonSettings) -> &mut Switch),
    SwitchOrNull(fn(&mut JsonSettings) -> &mut Switch),
    Number(fn(&mut JsonSettings) -> &mut usize, RangeInclusive<usize>),
}

/// The name of each Lua function, and the settings that its arguments control.
const SETTING_FUNCTIONS: [(&str, &[SettingField]); 8] = [
    (
        "encode_sparse_array",
        &[
            SettingField::Switch(|settings| &mut settings.sparse_convert),
            SettingField::Number(|settings| &mut settings.sparse_ratio, 0..=MAX_INT),
            SettingField::Number(|settings| &mut settings.sparse_safe, 0..=MAX_INT),
        ],
    ),
    (
        "encode_max_depth",
        &[SettingField::Number(|settings| &mut settings.encode_max_depth, 1..=MAX_INT)],
    ),
    (
        "decode_max_depth",
        &[SettingField::Number(|settings| &mut settings.decode_max_depth, 1..=MAX_INT)],
    ),
    (
        "encode_number_precision",
        &[SettingField::Number(|settings| &mut settings.precision, 1..=MAX_PRECISION)],
    ),
    ("encode_keep_buffer", &[SettingField::Switch(|settings| &mut settings.keep_buffer)]),
    (
        "encode_invalid_numbers",
        &[SettingField::SwitchOrNull(|settings| &mut settings.encode_invalid_numbers)],
    ),
    (
        "decode_invalid_numbers",
        &[SettingField::Switch(|settings| &mut settings.decode_invalid_numbers)],
    ),
    ("decode_array_with_array_mt", &[SettingField::Switch(|settings| &mut settings.mark_arrays)]),
];

pub(super) fn register_functions(
    library: &Table,
    lua: &Lua,
    settings: &Rc<Cell<JsonSettings>>,
) -> Result<()> {
    for (name, fields) in SETTING_FUNCTIONS {
        let shared_settings = Rc::clone(settings);
        let function = move |lua: &Lua, args: MultiValue| {
            let bad_argument = |index: usize, reason: &str| {
                Error::runtime(format_args!("bad argument #{} to '{name}' ({reason})", index + 1))
            };
            if args.len() > fields.len() {
                return Err(bad_argument(fields.len(), "found too many arguments"));
            }
            // A bad argument leaves all settings as they were.
            let mut settings = shared_settings.get();
            let mut results = MultiValue::new();
            for (index, field) in fields.iter().enumerate() {
                if let Some(value) = args.get(index).filter(|value| !value.is_nil()) {
                    field.set(lua, &mut settings, value, |reason| bad_argument(index, reason))?;
                }
                results.push_back(field.get(lua, &mut settings)?);
            }
            shared_settings.set(settings);
            Ok(results)
        };
        library.set(name, lua.create_function(function)?)?;
    }
    Ok(())
}

impl SettingField {
    fn get(&self, lua: &Lua, settings: &mut JsonSettings) -> Result<Value> {
        match self {
            SettingField::Number(field, _) => field(settings).into_lua(lua),
            SettingField::Switch(field) | SettingField::SwitchOrNull(field) => {
                match *field(settings) {
                    Switch::Null => "null".into_lua(lua),
                    switch => Ok(Value::Boolean(switch == Switch::On)),
                }
            }
        }
    }

    fn set(
        &self,
        lua: &Lua,
        settings: &mut JsonSettings,
        value: &Value,
        bad_argument: impl Fn(&str) -> Error,
    ) -> Result<()> {
        let type_error = |expected_type| {
            bad_argument(&format!("{expected_type} expected, got {}", value.type_name()))
        };
        match (self, value) {
            (SettingField::Number(field, range), _) => {
                let number =
                    lua.coerce_number(value.clone())?.ok_or_else(|| type_error("number"))?;
                match usize::try_from(number as i64) {
                    Ok(number) if range.contains(&number) => *field(settings) = number,
                    _ => {
                        let bounds = format!("between {} and {}", range.start(), range.end());
                        return Err(bad_argument(&format!("expected integer {bounds}")));
                    }
                }
            }
            (
                SettingField::Switch(field) | SettingField::SwitchOrNull(field),
                Value::Boolean(is_on),
            ) => {
                *field(settings) = if *is_on { Switch::On } else { Switch::Off };
            }
            (SettingField::Switch(field) | SettingField::SwitchOrNull(field), _) => {
                let option =
                    lua.coerce_string(value.clone())?.ok_or_else(|| type_error("string"))?;
                *field(settings) = match &option.as_bytes()[..] {
                    b"off" => Switch::Off,
                    b"on" => Switch::On,
                    b"null" if matches!(self, SettingField::SwitchOrNull(_)) => Switch::Null,
                    option => {
                        return Err(bad_argument(&format!(
                            "invalid option '{}'",
                            truncate_for_error(option)
                        )));
                    }
                };
            }
        }
        Ok(())
    }
}
