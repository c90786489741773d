//! How etcd writes the fields of its messages in JSON: bytes in base64, numbers of 64 bits as strings.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::display::Base64Display;
use base64::engine::general_purpose::{GeneralPurpose, PAD};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, IntoDeserializer, MapAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The base64 of Go, which doesn't mind bits that mean nothing.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// Bytes, in base64.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(super) struct Bytes(pub(super) Vec<u8>);

/// A number of 64 bits. It is written as a string, and read from a string or a number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(super) struct Long(pub(super) i64);

impl Long {
    /// Indexes and terms never come near the largest number.
    pub(super) fn of(number: u64) -> Long {
        Long(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&Base64Display::new(&self.0, &BASE64))
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        deserializer.deserialize_str(Base64)
    }
}

struct Base64;

impl Visitor<'_> for Base64 {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes in base64")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Bytes, E> {
        // Some programs break it into lines.
        let is_broken = text.contains(['\r', '\n']);
        let text = if is_broken { text.replace(['\r', '\n'], "").into() } else { Cow::from(text) };
        BASE64.decode(&*text).map(Bytes).map_err(|error| E::custom(format!("{error} in base64")))
    }
}

impl Serialize for Long {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Long {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Long, D::Error> {
        deserializer.deserialize_any(Number)
    }
}

struct Number;

impl Visitor<'_> for Number {
    type Value = Long;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an integer of 64 bits, as a number or a string")
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Long, E> {
        Ok(Long(number))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Long, E> {
        let error = |_| E::invalid_value(Unexpected::Unsigned(number), &self);
        i64::try_from(number).map(Long).map_err(error)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Long, E> {
        text.parse().map(Long).map_err(|_| E::invalid_value(Unexpected::Str(text), &self))
    }
}

/// One of a few values. Clients send its name or its number.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Choice<T>(pub(super) T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Choice<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Choice<T>, D::Error> {
        deserializer.deserialize_any(Named(PhantomData)).map(Choice)
    }
}

/// Reads a value by its name. Its number is an alias of the name.
struct Named<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Named<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name or number of a value")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<T, E> {
        T::deserialize(name.into_deserializer())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }
}

/// A message that is read from its fields.
pub(super) trait Fields: Sized {
    fn from_fields<'de, D: Deserializer<'de>>(fields: D) -> Result<Self, D::Error>;
}

/// Reads a message from an object. What serde derives would also take an array of its fields.
pub(super) fn object<'de, T: Fields, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    deserializer.deserialize_map(Object(PhantomData))
}

struct Object<T>(PhantomData<T>);

impl<'de, T: Fields> Visitor<'de> for Object<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<T, A::Error> {
        T::from_fields(MapAccessDeserializer::new(fields))
    }
}

/// Reads a field. etcd's clients may also send null for what they leave out.
pub(super) fn nullable<'de, T, D>(deserializer: D) -> Result<T, D::Error>
where
    T: Deserialize<'de> + Default,
    D: Deserializer<'de>,
{
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Whether a field is left out, as etcd does with empty ones.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
