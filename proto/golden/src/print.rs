//! Prints a value with the names of its variants and fields, in the order in which they are encoded.

use std::fmt::{Display, Write};

use serde::de::value::Error;
use serde::ser::{self, Serialize, Serializer};

type Text = &'static str;

#[derive(Default)]
pub struct Printed {
    pub text: String,
    /// The enum and the name of each variant in the value.
    pub variants: Vec<(Text, Text)>,
}

pub fn print(value: &impl Serialize) -> Result<Printed, Error> {
    let mut printed = Printed::default();
    value.serialize(&mut printed)?;
    Ok(printed)
}

impl Printed {
    fn put(&mut self, text: impl Display) -> Result<&mut Printed, Error> {
        write!(self.text, "{text}").map_err(ser::Error::custom)?;
        Ok(self)
    }

    fn variant(&mut self, of: Text, name: Text) -> Result<&mut Printed, Error> {
        self.variants.push((of, name));
        self.put(name)
    }

    fn part(&mut self, key: Option<Text>, value: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        // `#[tagged]` writes the further tags of a variant as fields without a name.
        if key == Some("") {
            return Ok(());
        }
        if !self.text.ends_with('(') {
            self.put(' ')?;
        }
        if let Some(key) = key {
            self.put(format_args!("{key}="))?;
        }
        value.serialize(self)
    }
}

macro_rules! scalars {
    ($($method:ident($type:ty)),*) => {$(
        fn $method(self, value: $type) -> Result<(), Error> {
            self.put(format_args!("{value:?}")).map(drop)
        }
    )*};
}

macro_rules! lists {
    ($($method:ident($($argument:ty),*)),*) => {$(
        fn $method(self $(, _: $argument)*) -> Result<Self, Error> {
            self.put('(')
        }
    )*};
}

impl Serializer for &mut Printed {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    scalars! {
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128),
        serialize_bool(bool), serialize_f32(f32), serialize_f64(f64), serialize_char(char), serialize_str(&str),
        serialize_bytes(&[u8])
    }

    lists! {
        serialize_seq(Option<usize>), serialize_tuple(usize), serialize_tuple_struct(Text, usize),
        serialize_map(Option<usize>), serialize_struct(Text, usize)
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.put("None").map(drop)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        self.put("()").map(drop)
    }

    fn serialize_unit_struct(self, _: Text) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Text, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_unit_variant(self, of: Text, _: u32, name: Text) -> Result<(), Error> {
        self.variant(of, name).map(drop)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        of: Text,
        _: u32,
        name: Text,
        value: &T,
    ) -> Result<(), Error> {
        self.variant(of, name)?.put('(')?.part(None, value)?;
        self.put(')').map(drop)
    }

    fn serialize_tuple_variant(self, of: Text, _: u32, name: Text, _: usize) -> Result<Self, Error> {
        self.variant(of, name)?.put('(')
    }

    fn serialize_struct_variant(self, of: Text, _: u32, name: Text, _: usize) -> Result<Self, Error> {
        self.variant(of, name)?.put('(')
    }
}

macro_rules! compound {
    ($($trait:ident { $($method:ident($($key:ident)?)),* }),*) => {$(
        impl ser::$trait for &mut Printed {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($key: Text,)? value: &T) -> Result<(), Error> {
                self.part(None$(.or(Some($key)))?, value)
            })*

            fn end(self) -> Result<(), Error> {
                self.put(')').map(drop)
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
    SerializeStruct { serialize_field(key) },
    SerializeStructVariant { serialize_field(key) }
}
