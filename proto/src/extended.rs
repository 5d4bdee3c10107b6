//! Adds messages beside a released enum, which cannot grow because callers match it exhaustively. `PROTOCOL.md`, section 1.

use std::fmt;
use std::marker::PhantomData;

use serde::de::value::{EnumAccessDeserializer, U32Deserializer};
use serde::de::{DeserializeSeed, EnumAccess, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The variant index that introduces an added message. No released enum has that many variants.
const ADDED_TAG: u32 = 0x100;

/// A message of the enum `R`, encoded exactly as that enum, or an added message `A` behind [`ADDED_TAG`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Extended<R, A> {
    Released(R),
    Added(A),
}

impl<R: Serialize, A: Serialize> Serialize for Extended<R, A> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Extended::Released(message) => message.serialize(serializer),
            Extended::Added(message) => serializer.serialize_newtype_variant("Extended", ADDED_TAG, "Added", message),
        }
    }
}

impl<'de, R: Deserialize<'de>, A: Deserialize<'de>> Deserialize<'de> for Extended<R, A> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_enum("Extended", &[], ByTag(PhantomData))
    }
}

struct ByTag<R, A>(PhantomData<(R, A)>);

impl<'de, R: Deserialize<'de>, A: Deserialize<'de>> Visitor<'de> for ByTag<R, A> {
    type Value = Extended<R, A>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a message")
    }

    fn visit_enum<E: EnumAccess<'de>>(self, message: E) -> Result<Self::Value, E::Error> {
        match message.variant()? {
            (ADDED_TAG, fields) => fields.newtype_variant().map(Extended::Added),
            (tag, fields) => {
                R::deserialize(EnumAccessDeserializer::new(Tagged { tag, fields })).map(Extended::Released)
            }
        }
    }
}

/// A variant whose tag has already been read.
struct Tagged<V> {
    tag: u32,
    fields: V,
}

impl<'de, V: VariantAccess<'de>> EnumAccess<'de> for Tagged<V> {
    type Error = V::Error;
    type Variant = V;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, V), V::Error> {
        Ok((seed.deserialize(U32Deserializer::<V::Error>::new(self.tag))?, self.fields))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
    enum Old {
        Unit,
        Newtype(u8),
        Tuple(u8, String),
        Struct { field: u64 },
    }

    type Both = Extended<Old, u16>;

    #[test]
    fn a_released_message_keeps_its_encoding() {
        for old in [Old::Unit, Old::Newtype(1), Old::Tuple(2, "three".into()), Old::Struct { field: 4 }] {
            let bytes = codec::encode(&old).unwrap();
            assert_eq!(codec::encode(&Both::Released(old.clone())).unwrap(), bytes);
            assert_eq!(codec::decode::<Both>(&bytes).unwrap(), Both::Released(old));
        }
    }

    #[test]
    fn an_added_message_follows_a_tag_that_the_released_enum_refuses() {
        let bytes = codec::encode(&Both::Added(7)).unwrap();
        assert_eq!(bytes, [0, 1, 0, 0, 7, 0]);
        assert_eq!(codec::decode::<Both>(&bytes).unwrap(), Both::Added(7));
        assert!(codec::decode::<Old>(&bytes).is_err());
        assert!(codec::decode::<Both>(&[4, 0, 0, 0]).is_err());
    }
}
