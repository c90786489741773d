//! Lists the types in a value as serde sees them, which distinguishes values with equal encodings.

use std::fmt;

use serde::{Serialize, ser};

/// Deeper values are skipped, so that tracing can't overflow a stack that suffices for encoding.
const MAX_DEPTH: usize = 512;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Token {
    Some,
    /// `None`, `()` or a unit struct, all of which are encoded as null.
    Null(&'static str),
    /// A newtype struct, which is encoded as its content.
    Newtype(&'static str),
    /// The name of any other type or variant.
    Other(&'static str),
}

/// The innermost struct field that contains a token, if any.
pub(super) type Field = Option<&'static str>;

/// Calls `visit` for each token of the value, in order.
pub(super) fn trace(value: &impl Serialize, visit: &mut dyn FnMut(Token, Field)) {
    // Encoding the value reports the same error.
    let _ = value.serialize(&mut Tracer { visit, field: None, depth: 0 });
}

struct Tracer<'a> {
    visit: &'a mut dyn FnMut(Token, Field),
    field: Field,
    depth: usize,
}

impl Tracer<'_> {
    fn emit(&mut self, token: Token) -> &mut Self {
        (self.visit)(token, self.field);
        self
    }

    fn nest<T: Serialize + ?Sized>(&mut self, field: Field, value: &T) -> fmt::Result {
        if self.depth == MAX_DEPTH {
            return Ok(());
        }
        let (field, depth) = (field.or(self.field), self.depth + 1);
        value.serialize(&mut Tracer { visit: self.visit, field, depth })
    }
}

/// Defines the methods for values without nested values.
macro_rules! scalars {
    ($($method:ident($($type:ty),*) => $token:expr;)*) => {$(
        fn $method(self, $(_: $type),*) -> fmt::Result {
            self.emit($token);
            Ok(())
        }
    )*};
}

/// Defines the methods that start a compound value, and the traits that receive its elements.
macro_rules! compounds {
    (start: $($method:ident($($argument:tt: $type:ty),*) => $name:expr;)*) => {$(
        fn $method(self, $($argument: $type),*) -> Result<Self, fmt::Error> {
            Ok(self.emit(Token::Other($name)))
        }
    )*};
    (elements: $($trait:ident { $($method:ident($($field:ident)?)),* })*) => {$(
        impl ser::$trait for &mut Tracer<'_> {
            type Ok = ();
            type Error = fmt::Error;

            $(fn $method<T: Serialize + ?Sized>(
                &mut self,
                $($field: &'static str,)?
                value: &T,
            ) -> fmt::Result {
                self.nest(None$(.or(Some($field)))?, value)
            })*

            fn end(self) -> fmt::Result {
                Ok(())
            }
        }
    )*};
}

type Name = &'static str;

impl ser::Serializer for &mut Tracer<'_> {
    type Ok = ();
    type Error = fmt::Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    scalars! {
        serialize_bool(bool) => Token::Other("bool");
        serialize_i8(i8) => Token::Other("i8");
        serialize_i16(i16) => Token::Other("i16");
        serialize_i32(i32) => Token::Other("i32");
        serialize_i64(i64) => Token::Other("i64");
        serialize_i128(i128) => Token::Other("i128");
        serialize_u8(u8) => Token::Other("u8");
        serialize_u16(u16) => Token::Other("u16");
        serialize_u32(u32) => Token::Other("u32");
        serialize_u64(u64) => Token::Other("u64");
        serialize_u128(u128) => Token::Other("u128");
        serialize_f32(f32) => Token::Other("f32");
        serialize_f64(f64) => Token::Other("f64");
        serialize_char(char) => Token::Other("char");
        serialize_str(&str) => Token::Other("str");
        serialize_bytes(&[u8]) => Token::Other("bytes");
        serialize_none() => Token::Null("None");
        serialize_unit() => Token::Null("()");
    }

    compounds! { start:
        serialize_seq(_: Option<usize>) => "seq";
        serialize_tuple(_: usize) => "tuple";
        serialize_tuple_struct(name: Name, _: usize) => name;
        serialize_tuple_variant(name: Name, _: u32, _: Name, _: usize) => name;
        serialize_map(_: Option<usize>) => "map";
        serialize_struct(name: Name, _: usize) => name;
        serialize_struct_variant(name: Name, _: u32, _: Name, _: usize) => name;
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> fmt::Result {
        self.emit(Token::Some).nest(None, value)
    }

    fn serialize_unit_struct(self, name: Name) -> fmt::Result {
        self.emit(Token::Null(name));
        Ok(())
    }

    fn serialize_unit_variant(self, name: Name, _: u32, _: Name) -> fmt::Result {
        self.emit(Token::Other(name));
        Ok(())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: Name, value: &T) -> fmt::Result {
        self.emit(Token::Newtype(name)).nest(None, value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        _: u32,
        _: Name,
        value: &T,
    ) -> fmt::Result {
        self.emit(Token::Other(name)).nest(None, value)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

compounds! { elements:
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key(), serialize_value() }
    SerializeStruct { serialize_field(field) }
    SerializeStructVariant { serialize_field(field) }
}
