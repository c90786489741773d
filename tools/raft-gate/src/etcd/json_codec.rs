//! etcd's JSON encoding of protobuf messages: bytes are base64, 64-bit integers are strings, and
//! empty fields are omitted.

use std::borrow::Cow;
use std::fmt::{self, Debug};
use std::io::Write;
use std::marker::PhantomData;

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::general_purpose::{GeneralPurpose, PAD};
use base64::write::EncoderWriter;
use bytes::Bytes;
use serde::de::{DeserializeSeed, Error, MapAccess, SeqAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};

use super::messages::{
    AlarmAction, AlarmType, CompareResult, CompareTarget, EventType, Filter, SortOrder, SortTarget,
};

/// Base64 as in Go, which ignores unused trailing bits.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&STANDARD, PAD.with_decode_allow_trailing_bits(true));

const VEC_WRITE_CANNOT_FAIL: &str = "writing to a Vec can't fail";

/// A message or field value that can be converted to and from JSON.
///
/// prost represents all enumerations as `i32`, so `enum_name` identifies the field's enumeration;
/// it is empty for other fields. Each type overrides the one `from_*` method that matches its JSON
/// form.
pub(super) trait JsonCodec: Default + PartialEq {
    /// A description of the expected JSON value, for error messages.
    const EXPECTED: &str;

    fn write(&self, enum_name: &str, out: &mut Vec<u8>);

    fn from_scalar(_scalar: Unexpected<'_>, _enum_name: &str) -> Option<Self> {
        None
    }

    fn from_array<'de, A: SeqAccess<'de>>(_array: A, _enum_name: &str) -> Result<Self, A::Error> {
        Err(Error::invalid_type(Unexpected::Seq, &Self::EXPECTED))
    }

    fn from_object<'de, A: MapAccess<'de>>(_object: A) -> Result<Self, A::Error> {
        Err(Error::invalid_type(Unexpected::Map, &Self::EXPECTED))
    }
}

/// Implements [`JsonCodec`] for messages, given their declarations. Unknown fields are ignored, and
/// null is treated as a missing field.
macro_rules! json_fields {
    // `@enum_name` extracts the enumeration name from a field's prost attributes.
    (@enum_name enumeration = $name:literal $($prost_attr:tt)*) => { $name };
    (@enum_name $($prost_attr:tt)*) => { "" };
    ($($(#[$doc:meta])* $name:ident {
        $($(#[$field_doc:meta])* $tag:literal $field:ident: $ty:ty [$($prost_attr:tt)*],)*
    })*) => {$(
        #[allow(unused_mut, unused_variables, reason = "a message may have no fields")]
        impl $crate::etcd::json_codec::JsonCodec for $name {
            const EXPECTED: &str = "an object";

            fn write(&self, _: &str, out: &mut Vec<u8>) {
                out.push(b'{');
                $(
                    let name = $crate::etcd::json_codec::json_field_name(stringify!($name), stringify!($field));
                    let enum_name = json_fields!(@enum_name $($prost_attr)*);
                    $crate::etcd::json_codec::write_field(name, &self.$field, enum_name, out);
                )*
                out.push(b'}');
            }

            fn from_object<'de, A: serde::de::MapAccess<'de>>(mut object: A) -> Result<Self, A::Error> {
                // Each message field gets a variable, which is filled from the matching object
                // member.
                $(let mut $field = None;)*
                while let Some(key) = object.next_key::<String>()? {
                    $(
                        let name = $crate::etcd::json_codec::json_field_name(stringify!($name), stringify!($field));
                        if $crate::etcd::json_codec::matches_field_name(&key, name) {
                            let enum_name = json_fields!(@enum_name $($prost_attr)*);
                            $crate::etcd::json_codec::read_field(name, &mut $field, enum_name, &mut object)?;
                            continue;
                        }
                    )*
                    object.next_value::<serde::de::IgnoredAny>()?;
                }
                Ok($name { $($field: $field.unwrap_or_default(),)* })
            }
        }
    )*};
}

pub(super) use json_fields;

/// The JSON name that etcd uses for a message field.
pub(super) fn json_field_name(message: &str, field: &'static str) -> &'static str {
    match (message, field) {
        (_, "r#type") => "type",
        (_, "id") => "ID",
        (_, "ttl") => "TTL",
        (_, "granted_ttl") => "grantedTTL",
        (_, "peer_urls") => "peerURLs",
        (_, "client_urls") => "clientURLs",
        (_, "db_size") => "dbSize",
        (_, "db_size_in_use") => "dbSizeInUse",
        (_, "raft_index") => "raftIndex",
        (_, "raft_applied_index") => "raftAppliedIndex",
        ("StatusResponse", "raft_term") => "raftTerm",
        ("AlarmRequest" | "AlarmMember", "member_id") => "memberID",
        _ => field,
    }
}

/// Whether `key` equals `name`, either verbatim or in camel case.
pub(super) fn matches_field_name(key: &str, name: &str) -> bool {
    let mut chars = name.chars();
    let camel_case = std::iter::from_fn(|| match chars.next()? {
        '_' => chars.next().map(|ch| ch.to_ascii_uppercase()),
        ch => Some(ch),
    });
    key == name || key.chars().eq(camel_case)
}

/// Appends a field to the unfinished object at the end of `out`, unless the field has its default
/// value.
pub(super) fn write_field<T: JsonCodec>(name: &str, value: &T, enum_name: &str, out: &mut Vec<u8>) {
    if *value == T::default() {
        return;
    }
    let is_first = out.ends_with(b"{");
    if !is_first {
        out.push(b',');
    }
    out.push(b'"');
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
    value.write(enum_name, out);
}

/// Reads the value of a field, which may be given only once.
pub(super) fn read_field<'de, T: JsonCodec, A: MapAccess<'de>>(
    name: &'static str,
    field: &mut Option<T>,
    enum_name: &str,
    object: &mut A,
) -> Result<(), A::Error> {
    if field.is_some() {
        return Err(Error::duplicate_field(name));
    }
    let value = object.next_value_seed(ValueVisitor::new(enum_name))?;
    *field = Some(value.unwrap_or_default());
    Ok(())
}

/// A message, or null.
pub(super) struct Nullable<T>(pub(super) Option<T>);

impl<'de, T: JsonCodec> Deserialize<'de> for Nullable<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Nullable<T>, D::Error> {
        ValueVisitor::new("").deserialize(deserializer).map(Nullable)
    }
}

/// Deserializes a `T`. Null yields `None`.
struct ValueVisitor<'a, T> {
    enum_name: &'a str,
    marker: PhantomData<T>,
}

impl<'a, T: JsonCodec> ValueVisitor<'a, T> {
    fn new(enum_name: &'a str) -> ValueVisitor<'a, T> {
        ValueVisitor { enum_name, marker: PhantomData }
    }

    /// serde's `Unexpected` serves as the type for any number, string or boolean.
    fn visit_scalar<E: Error>(self, scalar: Unexpected<'_>) -> Result<Option<T>, E> {
        // Errors don't quote strings, which may be long or contain a password.
        let redacted = match scalar {
            Unexpected::Str(_) => Unexpected::Other("string"),
            other => other,
        };
        T::from_scalar(scalar, self.enum_name)
            .map(Some)
            .ok_or_else(|| E::invalid_value(redacted, &self))
    }
}

impl<'de, T: JsonCodec> DeserializeSeed<'de> for ValueVisitor<'_, T> {
    type Value = Option<T>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Option<T>, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de, T: JsonCodec> Visitor<'de> for ValueVisitor<'_, T> {
    type Value = Option<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(T::EXPECTED)
    }

    fn visit_unit<E: Error>(self) -> Result<Option<T>, E> {
        Ok(None)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Option<T>, E> {
        self.visit_scalar(Unexpected::Bool(value))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Option<T>, E> {
        self.visit_scalar(Unexpected::Signed(number))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Option<T>, E> {
        self.visit_scalar(Unexpected::Unsigned(number))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Option<T>, E> {
        self.visit_scalar(Unexpected::Str(text))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, array: A) -> Result<Option<T>, A::Error> {
        T::from_array(array, self.enum_name).map(Some)
    }

    fn visit_map<A: MapAccess<'de>>(self, object: A) -> Result<Option<T>, A::Error> {
        T::from_object(object).map(Some)
    }
}

impl JsonCodec for bool {
    const EXPECTED: &str = "true or false";

    fn write(&self, _: &str, out: &mut Vec<u8>) {
        write!(out, "{self}").expect(VEC_WRITE_CANNOT_FAIL);
    }

    fn from_scalar(scalar: Unexpected<'_>, _: &str) -> Option<bool> {
        if let Unexpected::Bool(value) = scalar { Some(value) } else { None }
    }
}

/// Parses an integer, given as a JSON number or string.
fn parse_integer<T: TryFrom<i128>>(scalar: Unexpected<'_>) -> Option<T> {
    let number = match scalar {
        Unexpected::Signed(number) => number.into(),
        Unexpected::Unsigned(number) => number.into(),
        Unexpected::Str(text) => text.parse().ok()?,
        _ => return None,
    };
    T::try_from(number).ok()
}

macro_rules! impl_for_integers {
    ($($integer:ty),*) => {$(
        impl JsonCodec for $integer {
            const EXPECTED: &str = "an integer of 64 bits, as a number or a string";

            fn write(&self, _: &str, out: &mut Vec<u8>) {
                write!(out, "\"{self}\"").expect(VEC_WRITE_CANNOT_FAIL);
            }

            fn from_scalar(scalar: Unexpected<'_>, _: &str) -> Option<Self> {
                parse_integer(scalar)
            }
        }
    )*};
}

impl_for_integers!(i64, u64);

/// The name of an enumeration value, such as `NOT_EQUAL`. Values are numbered from 0, without gaps.
fn enum_value_name(enum_name: &str, number: i32) -> Option<String> {
    fn variant_name<T: TryFrom<i32> + Debug>(number: i32) -> Option<String> {
        let name = format!("{:?}", T::try_from(number).ok()?);
        // This is the only name that consists of two words.
        Some(name.replace("NotEqual", "Not_Equal").to_uppercase())
    }
    match enum_name {
        "AlarmAction" => variant_name::<AlarmAction>(number),
        "AlarmType" => variant_name::<AlarmType>(number),
        "CompareResult" => variant_name::<CompareResult>(number),
        "CompareTarget" => variant_name::<CompareTarget>(number),
        "EventType" => variant_name::<EventType>(number),
        "Filter" => variant_name::<Filter>(number),
        "SortOrder" => variant_name::<SortOrder>(number),
        "SortTarget" => variant_name::<SortTarget>(number),
        _ => None,
    }
}

impl JsonCodec for i32 {
    const EXPECTED: &str = "the name or number of a value";

    fn write(&self, enum_name: &str, out: &mut Vec<u8>) {
        let name = enum_value_name(enum_name, *self).unwrap_or_else(|| self.to_string());
        name.write("", out);
    }

    fn from_scalar(scalar: Unexpected<'_>, enum_name: &str) -> Option<i32> {
        let mut values =
            (0..).map_while(|number| Some((number, enum_value_name(enum_name, number)?)));
        let given_number = parse_integer(scalar);
        let (number, _) = values.find(|(number, name)| {
            given_number == Some(*number) || scalar == Unexpected::Str(name)
        })?;
        Some(number)
    }
}

impl JsonCodec for String {
    const EXPECTED: &str = "a string";

    fn write(&self, _: &str, out: &mut Vec<u8>) {
        serde_json::to_writer(out, self).expect(VEC_WRITE_CANNOT_FAIL);
    }

    fn from_scalar(scalar: Unexpected<'_>, _: &str) -> Option<String> {
        if let Unexpected::Str(text) = scalar { Some(text.to_owned()) } else { None }
    }
}

impl JsonCodec for Bytes {
    const EXPECTED: &str = "bytes in base64";

    fn write(&self, _: &str, out: &mut Vec<u8>) {
        out.push(b'"');
        let mut encoder = EncoderWriter::new(out, &BASE64);
        encoder.write_all(self).expect(VEC_WRITE_CANNOT_FAIL);
        let out = encoder.finish().expect(VEC_WRITE_CANNOT_FAIL);
        out.push(b'"');
    }

    fn from_scalar(scalar: Unexpected<'_>, _: &str) -> Option<Bytes> {
        let Unexpected::Str(text) = scalar else { return None };
        // Some programs wrap base64 into lines.
        let has_line_breaks = text.contains(['\r', '\n']);
        let text =
            if has_line_breaks { text.replace(['\r', '\n'], "").into() } else { Cow::from(text) };
        BASE64.decode(&*text).ok().map(Bytes::from)
    }
}

impl<T: JsonCodec> JsonCodec for Option<T> {
    const EXPECTED: &str = T::EXPECTED;

    fn write(&self, enum_name: &str, out: &mut Vec<u8>) {
        if let Some(message) = self {
            message.write(enum_name, out);
        }
    }

    fn from_object<'de, A: MapAccess<'de>>(object: A) -> Result<Option<T>, A::Error> {
        T::from_object(object).map(Some)
    }
}

impl<T: JsonCodec> JsonCodec for Vec<T> {
    const EXPECTED: &str = "an array";

    fn write(&self, enum_name: &str, out: &mut Vec<u8>) {
        out.push(b'[');
        for (index, element) in self.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            element.write(enum_name, out);
        }
        out.push(b']');
    }

    fn from_array<'de, A: SeqAccess<'de>>(
        mut array: A,
        enum_name: &str,
    ) -> Result<Vec<T>, A::Error> {
        let mut elements = Vec::new();
        while let Some(element) = array.next_element_seed(ValueVisitor::new(enum_name))? {
            let null_error = || Error::invalid_type(Unexpected::Unit, &T::EXPECTED);
            elements.push(element.ok_or_else(null_error)?);
        }
        Ok(elements)
    }
}
