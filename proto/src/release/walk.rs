//! A serializer that writes nothing, and stops at the first variant that the previous release does not have.

use std::fmt;

use serde::ser::{self, Serialize, Serializer};

use super::NewVariant;

pub struct Walk;

#[derive(Debug, thiserror::Error)]
pub enum Stop {
    #[error("{0} is new")]
    Found(NewVariant),
    #[error("the value cannot be serialized")]
    Invalid,
}

impl ser::Error for Stop {
    fn custom<T: fmt::Display>(_: T) -> Stop {
        Stop::Invalid
    }
}

type Text = &'static str;

/// `of` comes from [`crate::tags::name_for_gate`].
fn enter(of: Text, name: Text) -> Result<Walk, Stop> {
    of.strip_prefix('+').map_or(Ok(Walk), |of| Err(Stop::Found(NewVariant { of, name })))
}

/// Methods that ignore their arguments.
macro_rules! skip {
    ($ok:ty = $value:expr; $($method:ident($($argument:ty),*)),*) => {$(
        fn $method(self $(, _: $argument)*) -> Result<$ok, Stop> {
            Ok($value)
        }
    )*};
}

impl Serializer for Walk {
    type Ok = ();
    type Error = Stop;
    type SerializeSeq = Walk;
    type SerializeTuple = Walk;
    type SerializeTupleStruct = Walk;
    type SerializeTupleVariant = Walk;
    type SerializeMap = Walk;
    type SerializeStruct = Walk;
    type SerializeStructVariant = Walk;

    skip!(() = ();
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128),
        serialize_bool(bool), serialize_f32(f32), serialize_f64(f64), serialize_char(char), serialize_str(&str),
        serialize_bytes(&[u8]), serialize_none(), serialize_unit(), serialize_unit_struct(Text)
    );

    skip!(Walk = Walk;
        serialize_seq(Option<usize>), serialize_tuple(usize), serialize_tuple_struct(Text, usize),
        serialize_map(Option<usize>), serialize_struct(Text, usize)
    );

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Stop> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Text, value: &T) -> Result<(), Stop> {
        value.serialize(self)
    }

    fn serialize_unit_variant(self, of: Text, _: u32, name: Text) -> Result<(), Stop> {
        enter(of, name).map(|_| ())
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        of: Text,
        _: u32,
        name: Text,
        value: &T,
    ) -> Result<(), Stop> {
        value.serialize(enter(of, name)?)
    }

    fn serialize_tuple_variant(self, of: Text, _: u32, name: Text, _: usize) -> Result<Walk, Stop> {
        enter(of, name)
    }

    fn serialize_struct_variant(self, of: Text, _: u32, name: Text, _: usize) -> Result<Walk, Stop> {
        enter(of, name)
    }
}

/// Compound values, whose parts are walked in order.
macro_rules! compound {
    ($($trait:ident { $($method:ident($($key:ty)?)),* }),*) => {$(
        impl ser::$trait for Walk {
            type Ok = ();
            type Error = Stop;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $key,)? value: &T) -> Result<(), Stop> {
                value.serialize(Walk)
            })*

            fn end(self) -> Result<(), Stop> {
                Ok(())
            }
        }
    )*};
}

compound! {
    SerializeSeq { serialize_element() },
    SerializeTuple { serialize_element() },
    SerializeTupleStruct { serialize_field() },
    SerializeTupleVariant { serialize_field() },
    SerializeMap { serialize_key(), serialize_value() },
    SerializeStruct { serialize_field(Text) },
    SerializeStructVariant { serialize_field(Text) }
}
