//! A decoder for what ciborium writes but can't read: deep nesting, borrowed strings above 4 KiB,
//! flattened maps whose keys aren't strings, and units and [addresses](super::addresses) that serde
//! buffers.

use std::fmt::{self, Display};

use ciborium_ll::{Header, simple, tag};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Expected, Unexpected, Visitor};

use super::addresses::{AddressGuesses, Position, record_rejection};
use super::items::{ItemReader, SyntaxError};

pub(super) fn decode<T: DeserializeOwned>(
    bytes: &[u8],
    guesses: &AddressGuesses,
    max_depth: usize,
) -> Result<T, ValueError> {
    let reader = ItemReader::new(bytes);
    T::deserialize(&mut Decoder { reader, guesses, position: Position::default(), max_depth })
}

#[derive(Debug, thiserror::Error)]
pub(super) struct ValueError {
    message: String,
    /// The innermost struct field that is known to contain the value.
    field: Option<&'static str>,
    /// Whether a type has rejected a string, which may be the fault of a wrong guess.
    pub(super) rejects_text: bool,
}

impl ValueError {
    fn unexpected(found: Unexpected<'_>, message: impl Display) -> ValueError {
        let error = de::Error::custom(message);
        let Unexpected::Str(text) = found else { return error };
        record_rejection(text);
        ValueError { rejects_text: true, ..error }
    }
}

impl Display for ValueError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        self.field.map_or(Ok(()), |field| write!(f, ", in the field `{field}`"))
    }
}

/// The messages leave out the values, which may be long.
impl de::Error for ValueError {
    fn custom<T: Display>(message: T) -> ValueError {
        ValueError { message: message.to_string(), field: None, rejects_text: false }
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> ValueError {
        ValueError::unexpected(found, format_args!("invalid type, expected {expected}"))
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> ValueError {
        ValueError::unexpected(found, format_args!("invalid value, expected {expected}"))
    }

    fn unknown_variant(name: &str, names: &'static [&'static str]) -> ValueError {
        let message = format!("unknown variant, expected one of {names:?}");
        ValueError::unexpected(Unexpected::Str(name), message)
    }
}

impl From<SyntaxError> for ValueError {
    fn from(error: SyntaxError) -> ValueError {
        de::Error::custom(error)
    }
}

struct Decoder<'de> {
    reader: ItemReader<'de>,
    guesses: &'de AddressGuesses,
    position: Position<'de>,
    max_depth: usize,
}

impl<'de> Decoder<'de> {
    /// Visits the next item as what it is. `fields` are those of the expected struct, if any.
    fn visit_item<V: Visitor<'de>>(
        &mut self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ValueError> {
        let syntax_error = SyntaxError(self.reader.offset);
        match self.reader.read()? {
            (Header::Positive(number), _) => visitor.visit_u64(number),
            (Header::Negative(number), _) => match i64::try_from(number) {
                Ok(number) => visitor.visit_i64(!number),
                Err(_) => visitor.visit_i128(!i128::from(number)),
            },
            (Header::Tag(sign @ (tag::BIGPOS | tag::BIGNEG)), _) => {
                let (_, digits) = self.reader.read()?;
                let number =
                    digits.iter().fold(0_u128, |sum, digit| (sum << 8) | u128::from(*digit));
                match sign {
                    tag::BIGPOS => visitor.visit_u128(number),
                    _ => visitor.visit_i128(!number.cast_signed()),
                }
            }
            (Header::Float(number), _) => visitor.visit_f64(number),
            (Header::Simple(simple::FALSE), _) => visitor.visit_bool(false),
            (Header::Simple(simple::TRUE), _) => visitor.visit_bool(true),
            // serde's buffer can turn a unit into `None`, but not the reverse.
            (Header::Simple(simple::NULL), _) => visitor.visit_unit(),
            (Header::Bytes(_), bytes) => visitor.visit_borrowed_bytes(bytes),
            (Header::Text(_), text) => {
                visitor.visit_borrowed_str(str::from_utf8(text).map_err(|_| syntax_error)?)
            }
            (Header::Array(len), _) => self.nest(len, &[], |items| visitor.visit_seq(items)),
            (Header::Map(len), _) => self.nest(len, fields, |items| visitor.visit_map(items)),
            _ => Err(syntax_error.into()),
        }
    }

    /// Lets `visit` read the elements of the array or map whose header was just read.
    fn nest<T>(
        &mut self,
        remaining: Option<usize>,
        fields: &'static [&'static str],
        visit: impl FnOnce(&mut Elements<'_, 'de>) -> Result<T, ValueError>,
    ) -> Result<T, ValueError> {
        let outer = self.position;
        if outer.depth == self.max_depth {
            return Err(de::Error::custom(format_args!("it has over {} levels", outer.depth)));
        }
        self.position.depth += 1;
        let mut elements = Elements { decoder: self, remaining, count: 0, fields, field: None };
        let value = visit(&mut elements)?;
        if elements.has_next()? {
            return Err(de::Error::custom("an array or map has too many elements"));
        }
        self.position = outer;
        Ok(value)
    }
}

impl<'de> de::Deserializer<'de> for &mut Decoder<'de> {
    type Error = ValueError;

    /// serde's buffer calls only this method, so no other presents addresses as text.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        match self.guesses.read(&mut self.reader, self.position) {
            Some(address) => visitor.visit_borrowed_str(address),
            None => self.visit_item(&[], visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        if self.reader.peek()?.0 != Header::Simple(simple::NULL) {
            return visitor.visit_some(self);
        }
        self.reader.read()?;
        visitor.visit_none()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, ValueError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        self.visit_item(&[], visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, ValueError> {
        self.visit_item(&[], visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, ValueError> {
        self.visit_item(&[], visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        self.visit_item(&[], visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ValueError> {
        self.visit_item(fields, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ValueError> {
        let syntax_error = SyntaxError(self.reader.offset);
        match self.reader.read()? {
            (Header::Text(_), name) => {
                let name = str::from_utf8(name).map_err(|_| syntax_error)?;
                visitor.visit_enum(de::value::StrDeserializer::new(name))
            }
            (Header::Map(Some(1)), _) => self.nest(Some(0), &[], |items| visitor.visit_enum(items)),
            _ => Err(de::Error::invalid_type(Unexpected::Other("item"), &visitor)),
        }
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct identifier ignored_any
    }
}

/// The content of an array, of a map, or of an enum variant.
struct Elements<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    remaining: Option<usize>,
    count: usize,
    /// The fields of the struct that the map represents, and the index of the current one.
    fields: &'static [&'static str],
    field: Option<usize>,
}

impl Elements<'_, '_> {
    fn has_next(&mut self) -> Result<bool, SyntaxError> {
        self.decoder.reader.has_element(&mut self.remaining)
    }
}

impl<'de> de::SeqAccess<'de> for Elements<'_, 'de> {
    type Error = ValueError;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, ValueError> {
        self.decoder.position.index = self.count;
        self.count += 1;
        self.has_next()?.then(|| seed.deserialize(&mut *self.decoder)).transpose()
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_, 'de> {
    type Error = ValueError;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, ValueError> {
        if !self.has_next()? {
            return Ok(None);
        }
        let (_, name) = self.decoder.reader.peek()?;
        let field = self.fields.iter().position(|field| field.as_bytes() == name);
        // Only collections may change their order. A program that has reordered its fields would
        // compute other hashes than its peers.
        if field.is_some() && field < self.field {
            return Err(de::Error::custom("this program has its fields in another order"));
        }
        self.field = field;
        let position = &mut self.decoder.position;
        if self.count == 0 {
            position.outer_key = position.key;
        }
        position.key = &[];
        self.count += 1;
        let key = seed.deserialize(&mut *self.decoder)?;
        self.decoder.position.key = name;
        Ok(Some(key))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<S::Value, ValueError> {
        seed.deserialize(&mut *self.decoder).map_err(|mut error| {
            error.field = error.field.or(self.field.map(|index| self.fields[index]));
            error
        })
    }
}

impl<'de> de::EnumAccess<'de> for &mut Elements<'_, 'de> {
    type Error = ValueError;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self), ValueError> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for &mut Elements<'_, 'de> {
    type Error = ValueError;

    fn unit_variant(self) -> Result<(), ValueError> {
        de::Deserialize::deserialize(&mut *self.decoder)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<S::Value, ValueError> {
        seed.deserialize(&mut *self.decoder)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, ValueError> {
        self.decoder.visit_item(&[], visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ValueError> {
        self.decoder.visit_item(fields, visitor)
    }
}
