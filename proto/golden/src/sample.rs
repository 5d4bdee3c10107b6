//! Builds a sample of a type from its `Deserialize` implementation.
//!
//! A *path* lists the fields and variants that lead to a part of a value, as in `.body/History/Flush`. An enum takes the
//! variant that lies on the wanted path, or else its first. Options are `Some`, and sequences and maps have one element.
//! Numbers, strings and booleans are derived from their paths, so that the fields of a sample have different values.

use std::cell::RefCell;

use serde::de::value::{Error, StrDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, Visitor};

/// An enum inside a sample.
pub struct Choice {
    /// The path of the enum.
    path: String,
    pub name: &'static str,
    pub variants: &'static [&'static str],
}

impl Choice {
    pub fn path_of(&self, variant: &str) -> String {
        format!("{}/{variant}", self.path)
    }
}

/// The sample that has the variants on the path `wanted`, and all enums in it.
pub fn sample<T: DeserializeOwned>(wanted: &str) -> Result<(T, Vec<Choice>), Error> {
    let choices = RefCell::default();
    let value = T::deserialize(Sampler { path: String::new(), variant: "", wanted, choices: &choices })?;
    Ok((value, choices.into_inner()))
}

/// Stops the recursion of an enum whose first variant contains the enum itself.
const PATH_MAX: usize = 1000;

struct Sampler<'a> {
    path: String,
    /// The chosen variant, while the sampler stands for an enum.
    variant: &'static str,
    wanted: &'a str,
    choices: &'a RefCell<Vec<Choice>>,
}

impl<'a> Sampler<'a> {
    fn hash(&self) -> [u8; 8] {
        *blake3::hash(self.path.as_bytes()).as_bytes().first_chunk().expect("a hash has 32 bytes")
    }

    fn fields(self, names: impl Iterator<Item = impl ToString>) -> Fields<'a> {
        let names: Vec<String> = names.map(|name| name.to_string()).collect();
        Fields { parent: self, names: names.into_iter() }
    }
}

macro_rules! integers {
    ($($method:ident $visit:ident $type:ty),*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(<$type>::from_le_bytes(*self.hash().first_chunk().expect("at most 8 bytes")))
        }
    )*};
}

impl<'de> Deserializer<'de> for Sampler<'_> {
    type Error = Error;

    integers!(
        deserialize_u16 visit_u16 u16, deserialize_u32 visit_u32 u32, deserialize_u64 visit_u64 u64,
        deserialize_i32 visit_i32 i32, deserialize_i64 visit_i64 i64
    );

    serde::forward_to_deserialize_any! {
        i8 i16 f32 f64 char str identifier ignored_any
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(de::Error::custom(format!("the sampler does not support the type of {}", self.path)))
    }

    /// A letter, which is valid in a file name.
    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u8(b'a' + self.hash()[0] % 26)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.hash()[0] >= 128)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(format!("{:02x}", self.hash()[0]))
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bytes(&self.hash())
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.fields(0..1))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(self.fields(["key", "value"].iter()))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.fields(0..len))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(self.fields(0..len))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(self.fields(fields.iter()))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.path.len() > PATH_MAX {
            return Err(de::Error::custom(format!("the first variant of {name} contains itself")));
        }
        let below = self.wanted.strip_prefix(&self.path).and_then(|rest| rest.strip_prefix('/'));
        let wanted = below.and_then(|rest| rest.split(['.', '/']).next());
        let index = variants.iter().position(|variant| Some(*variant) == wanted).unwrap_or(0);
        let choice = Choice { path: self.path, name, variants };
        let path = choice.path_of(variants[index]);
        self.choices.borrow_mut().push(choice);
        visitor.visit_enum(Sampler { path, variant: variants[index], ..self })
    }
}

impl<'de> de::EnumAccess<'de> for Sampler<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let tag = seed.deserialize(StrDeserializer::<Error>::new(self.variant))?;
        Ok((tag, self))
    }
}

impl<'de> de::VariantAccess<'de> for Sampler<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.fields(0..len))
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.fields(fields.iter()))
    }
}

/// The remaining fields of a struct, or elements of a tuple or sequence.
struct Fields<'a> {
    parent: Sampler<'a>,
    names: std::vec::IntoIter<String>,
}

impl<'de> de::SeqAccess<'de> for Fields<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some(name) = self.names.next() else { return Ok(None) };
        let path = format!("{}.{name}", self.parent.path);
        seed.deserialize(Sampler { path, ..self.parent }).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Fields<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        Ok(de::SeqAccess::next_element_seed(self, seed)?.expect("a value follows each key"))
    }
}
