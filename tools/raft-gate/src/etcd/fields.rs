//! How etcd writes its messages in JSON: bytes in base64, numbers of 64 bits as strings, and no empty
//! fields.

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

/// The base64 of Go, which ignores unused bits.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&STANDARD, PAD.with_decode_allow_trailing_bits(true));

const WRITTEN: &str = "a vector takes everything";

/// A message, or the value of a field.
///
/// prost gives all enumerations the type `i32`. So `kind` names the field's enumeration; it is empty for
/// other fields. Each type overrides the one `of_` method for its form in JSON.
pub(super) trait Json: Default + PartialEq {
    /// What an error says that a client must send.
    const EXPECTED: &str;

    fn write(&self, kind: &str, out: &mut Vec<u8>);

    fn of_scalar(_scalar: Unexpected<'_>, _kind: &str) -> Option<Self> {
        None
    }

    fn of_array<'de, A: SeqAccess<'de>>(_array: A, _kind: &str) -> Result<Self, A::Error> {
        Err(Error::invalid_type(Unexpected::Seq, &Self::EXPECTED))
    }

    fn of_object<'de, A: MapAccess<'de>>(_object: A) -> Result<Self, A::Error> {
        Err(Error::invalid_type(Unexpected::Map, &Self::EXPECTED))
    }
}

/// Implements [`Json`] for messages, from their declarations. Unknown fields are ignored, and null
/// stands for a missing one.
macro_rules! json_fields {
    // `@kind` finds the name of the enumeration in a field's encoding for prost.
    (@kind enumeration = $name:literal $($how:tt)*) => { $name };
    (@kind $($how:tt)*) => { "" };
    ($($(#[$doc:meta])* $name:ident {
        $($(#[$field_doc:meta])* $tag:literal $field:ident: $kind:ty [$($how:tt)*],)*
    })*) => {$(
        #[allow(unused_mut, unused_variables, reason = "a message may have no fields")]
        impl $crate::etcd::fields::Json for $name {
            const EXPECTED: &str = "an object";

            fn write(&self, _: &str, out: &mut Vec<u8>) {
                out.push(b'{');
                $(
                    let name = $crate::etcd::fields::name(stringify!($name), stringify!($field));
                    let kind = json_fields!(@kind $($how)*);
                    $crate::etcd::fields::write_field(name, &self.$field, kind, out);
                )*
                out.push(b'}');
            }

            fn of_object<'de, A: serde::de::MapAccess<'de>>(mut object: A) -> Result<Self, A::Error> {
                // Each field of the message has a variable, which its member of the object fills.
                $(let mut $field = None;)*
                while let Some(given) = object.next_key::<String>()? {
                    $(
                        let name = $crate::etcd::fields::name(stringify!($name), stringify!($field));
                        if $crate::etcd::fields::is_name(&given, name) {
                            let kind = json_fields!(@kind $($how)*);
                            $crate::etcd::fields::read_field(name, &mut $field, kind, &mut object)?;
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

/// The name that etcd gives a field of a message.
pub(super) fn name(message: &str, field: &'static str) -> &'static str {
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

/// Whether a client has given this name, as it is or in camel case.
pub(super) fn is_name(given: &str, name: &str) -> bool {
    let mut letters = name.chars();
    let camel_case = std::iter::from_fn(|| match letters.next()? {
        '_' => letters.next().map(|letter| letter.to_ascii_uppercase()),
        letter => Some(letter),
    });
    given == name || given.chars().eq(camel_case)
}

/// Adds a field to the object that `out` ends in, unless it is empty.
pub(super) fn write_field<T: Json>(name: &str, value: &T, kind: &str, out: &mut Vec<u8>) {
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
    value.write(kind, out);
}

/// Reads the value of a field, which may be given only once.
pub(super) fn read_field<'de, T: Json, A: MapAccess<'de>>(
    name: &'static str,
    field: &mut Option<T>,
    kind: &str,
    object: &mut A,
) -> Result<(), A::Error> {
    if field.is_some() {
        return Err(Error::duplicate_field(name));
    }
    let value = object.next_value_seed(Reader::of(kind))?;
    *field = Some(value.unwrap_or_default());
    Ok(())
}

/// A message, or null.
pub(super) struct Nullable<T>(pub(super) Option<T>);

impl<'de, T: Json> Deserialize<'de> for Nullable<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Nullable<T>, D::Error> {
        Reader::of("").deserialize(deserializer).map(Nullable)
    }
}

/// Reads a value of this kind. Null gives `None`.
struct Reader<'a, T> {
    kind: &'a str,
    value: PhantomData<T>,
}

impl<'a, T: Json> Reader<'a, T> {
    fn of(kind: &'a str) -> Reader<'a, T> {
        Reader { kind, value: PhantomData }
    }

    /// serde's `Unexpected` serves as the type for any number, string or boolean.
    fn scalar<E: Error>(self, scalar: Unexpected<'_>) -> Result<Option<T>, E> {
        // An error doesn't quote a string, which may be long, or a password.
        let shown = match scalar {
            Unexpected::Str(_) => Unexpected::Other("string"),
            other => other,
        };
        T::of_scalar(scalar, self.kind).map(Some).ok_or_else(|| E::invalid_value(shown, &self))
    }
}

impl<'de, T: Json> DeserializeSeed<'de> for Reader<'_, T> {
    type Value = Option<T>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Option<T>, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de, T: Json> Visitor<'de> for Reader<'_, T> {
    type Value = Option<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(T::EXPECTED)
    }

    fn visit_unit<E: Error>(self) -> Result<Option<T>, E> {
        Ok(None)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Option<T>, E> {
        self.scalar(Unexpected::Bool(value))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Option<T>, E> {
        self.scalar(Unexpected::Signed(number))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Option<T>, E> {
        self.scalar(Unexpected::Unsigned(number))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Option<T>, E> {
        self.scalar(Unexpected::Str(text))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, array: A) -> Result<Option<T>, A::Error> {
        T::of_array(array, self.kind).map(Some)
    }

    fn visit_map<A: MapAccess<'de>>(self, object: A) -> Result<Option<T>, A::Error> {
        T::of_object(object).map(Some)
    }
}

impl Json for bool {
    const EXPECTED: &str = "true or false";

    fn write(&self, _: &str, out: &mut Vec<u8>) {
        write!(out, "{self}").expect(WRITTEN);
    }

    fn of_scalar(scalar: Unexpected<'_>, _: &str) -> Option<bool> {
        if let Unexpected::Bool(value) = scalar { Some(value) } else { None }
    }
}

/// Reads a number, which may be in a string.
fn integer<T: TryFrom<i128>>(scalar: Unexpected<'_>) -> Option<T> {
    let number = match scalar {
        Unexpected::Signed(number) => number.into(),
        Unexpected::Unsigned(number) => number.into(),
        Unexpected::Str(text) => text.parse().ok()?,
        _ => return None,
    };
    T::try_from(number).ok()
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl Json for $integer {
            const EXPECTED: &str = "an integer of 64 bits, as a number or a string";

            fn write(&self, _: &str, out: &mut Vec<u8>) {
                write!(out, "\"{self}\"").expect(WRITTEN);
            }

            fn of_scalar(scalar: Unexpected<'_>, _: &str) -> Option<Self> {
                integer(scalar)
            }
        }
    )*};
}

integers!(i64, u64);

/// The name of a value of an enumeration, such as `NOT_EQUAL`. Their numbers begin at 0, without gaps.
fn value_name(kind: &str, number: i32) -> Option<String> {
    fn of<T: TryFrom<i32> + Debug>(number: i32) -> Option<String> {
        let name = format!("{:?}", T::try_from(number).ok()?);
        // It is the only name of two words.
        Some(name.replace("NotEqual", "Not_Equal").to_uppercase())
    }
    match kind {
        "AlarmAction" => of::<AlarmAction>(number),
        "AlarmType" => of::<AlarmType>(number),
        "CompareResult" => of::<CompareResult>(number),
        "CompareTarget" => of::<CompareTarget>(number),
        "EventType" => of::<EventType>(number),
        "Filter" => of::<Filter>(number),
        "SortOrder" => of::<SortOrder>(number),
        "SortTarget" => of::<SortTarget>(number),
        _ => None,
    }
}

impl Json for i32 {
    const EXPECTED: &str = "the name or number of a value";

    fn write(&self, kind: &str, out: &mut Vec<u8>) {
        let name = value_name(kind, *self).unwrap_or_else(|| self.to_string());
        name.write("", out);
    }

    fn of_scalar(scalar: Unexpected<'_>, kind: &str) -> Option<i32> {
        let mut values = (0..).map_while(|number| Some((number, value_name(kind, number)?)));
        let given_number = integer(scalar);
        let (number, _) = values.find(|(number, name)| {
            given_number == Some(*number) || scalar == Unexpected::Str(name)
        })?;
        Some(number)
    }
}

impl Json for String {
    const EXPECTED: &str = "a string";

    fn write(&self, _: &str, out: &mut Vec<u8>) {
        serde_json::to_writer(out, self).expect(WRITTEN);
    }

    fn of_scalar(scalar: Unexpected<'_>, _: &str) -> Option<String> {
        if let Unexpected::Str(text) = scalar { Some(text.to_owned()) } else { None }
    }
}

impl Json for Bytes {
    const EXPECTED: &str = "bytes in base64";

    fn write(&self, _: &str, out: &mut Vec<u8>) {
        out.push(b'"');
        let mut encoder = EncoderWriter::new(out, &BASE64);
        encoder.write_all(self).expect(WRITTEN);
        let out = encoder.finish().expect(WRITTEN);
        out.push(b'"');
    }

    fn of_scalar(scalar: Unexpected<'_>, _: &str) -> Option<Bytes> {
        let Unexpected::Str(text) = scalar else { return None };
        // Some programs break it into lines.
        let is_broken = text.contains(['\r', '\n']);
        let text = if is_broken { text.replace(['\r', '\n'], "").into() } else { Cow::from(text) };
        BASE64.decode(&*text).ok().map(Bytes::from)
    }
}

impl<T: Json> Json for Option<T> {
    const EXPECTED: &str = T::EXPECTED;

    fn write(&self, kind: &str, out: &mut Vec<u8>) {
        if let Some(message) = self {
            message.write(kind, out);
        }
    }

    fn of_object<'de, A: MapAccess<'de>>(object: A) -> Result<Option<T>, A::Error> {
        T::of_object(object).map(Some)
    }
}

impl<T: Json> Json for Vec<T> {
    const EXPECTED: &str = "an array";

    fn write(&self, kind: &str, out: &mut Vec<u8>) {
        out.push(b'[');
        for (number, element) in self.iter().enumerate() {
            if number > 0 {
                out.push(b',');
            }
            element.write(kind, out);
        }
        out.push(b']');
    }

    fn of_array<'de, A: SeqAccess<'de>>(mut array: A, kind: &str) -> Result<Vec<T>, A::Error> {
        let mut elements = Vec::new();
        while let Some(element) = array.next_element_seed(Reader::of(kind))? {
            let null = || Error::invalid_type(Unexpected::Unit, &T::EXPECTED);
            elements.push(element.ok_or_else(null)?);
        }
        Ok(elements)
    }
}
