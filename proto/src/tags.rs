//! Enums whose variants declare their tags, so that neither their order nor their names affect the encoding.
//!
//! ```
//! #[dfs_proto::tags::tagged(retired(1))]
//! enum Request {
//!     Read {
//!         offset: u64,
//!         #[tag(3)]
//!         #[since(10)]
//!         limit: Option<u32>,
//!     } = 0,
//!     #[since(10)]
//!     Flush = 2,
//!     Boot = [256, 1],
//! }
//! ```
//!
//! * A variant is encoded as its tag in four bytes, and then its fields. Some variants have a list of tags, because
//!   earlier releases nested them in other enums.
//! * `#[since(N)]` names the rules that a variant or an added field needs. While the previous release has older rules, the
//!   upgrade gate, [`new_variant`](crate::release::new_variant), holds it back.
//! * An added field is an `Option` with a `#[tag]` of its own, after the other fields. While it is `None`, the variant keeps
//!   its earlier encoding. Otherwise the variant has the field's tag, and the field's content follows the other fields.
//! * `retired` lists the tags of removed variants. They fail to decode, and the compiler refuses to reuse them.

use std::cell::Cell;
use std::fmt;
use std::marker::PhantomData;
use std::thread::LocalKey;

pub use dfs_tags::tagged;
use serde::de::{DeserializeSeed, EnumAccess, Error, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::release::PREVIOUS_RULES;

/// Implemented by [`tagged`].
pub trait Tagged: Sized {
    const NAME: &'static str;
    /// The name of each encoding, the oldest first. That of an added field is `Variant+field`.
    const LABELS: &'static [&'static str];
    /// The tags of each of `LABELS`.
    const TAGS: &'static [&'static [u32]];

    /// The rules that this variant declares with `#[since]`, or 0.
    fn since(&self) -> u32;

    /// Reads what follows `tags`.
    fn read<'de, A: VariantAccess<'de>>(tags: &[u32], access: A) -> Result<Self, A::Error>;
}

/// The name under which an enum serializes a variant. The upgrade gate recognises `new_name` by its leading `+`.
pub const fn name_for_gate(since: u32, name: &'static str, new_name: &'static str) -> &'static str {
    if since > PREVIOUS_RULES { new_name } else { name }
}

pub fn read<'de, T: Tagged, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    After(&[], PhantomData).deserialize(deserializer)
}

/// Continues after tags that are not yet those of a variant.
pub fn read_next<'de, T: Tagged, A: VariantAccess<'de>>(tags: &[u32], access: A) -> Result<T, A::Error> {
    match T::TAGS.iter().find(|longer| longer.starts_with(tags)) {
        Some(longer) => access.newtype_variant_seed(After(&longer[..tags.len()], PhantomData)),
        None => Err(Error::custom(format_args!("{} has no variant with the tag {tags:?}", T::NAME))),
    }
}

/// Reads the rest of a variant that begins with these tags.
struct After<T>(&'static [u32], PhantomData<T>);

impl<'de, T: Tagged> DeserializeSeed<'de> for After<T> {
    type Value = T;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<T, D::Error> {
        deserializer.deserialize_enum(T::NAME, T::LABELS, self)
    }
}

impl<'de, T: Tagged> Visitor<'de> for After<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(T::NAME)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<T, A::Error> {
        let (identifier, access) = access.variant()?;
        let mut buffer = [0; TAGS_MAX];
        let tags = match identifier {
            Identifier::Tag(tag) => {
                buffer[..self.0.len()].copy_from_slice(self.0);
                buffer[self.0.len()] = tag;
                &buffer[..=self.0.len()]
            }
            Identifier::Label(label) => match T::LABELS.iter().position(|known| *known == label) {
                Some(index) => T::TAGS[index],
                None => return Err(Error::unknown_variant(&label, T::LABELS)),
            },
        };
        T::read(tags, access)
    }
}

/// The longest list of tags.
const TAGS_MAX: usize = 3;

/// A text format such as JSON identifies a variant by its label.
enum Identifier {
    Tag(u32),
    Label(String),
}

impl<'de> Deserialize<'de> for Identifier {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Identifier, D::Error> {
        struct Either;

        impl Visitor<'_> for Either {
            type Value = Identifier;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("the tag or the name of a variant")
            }

            fn visit_u32<E>(self, tag: u32) -> Result<Identifier, E> {
                Ok(Identifier::Tag(tag))
            }

            fn visit_str<E>(self, label: &str) -> Result<Identifier, E> {
                Ok(Identifier::Label(label.to_owned()))
            }
        }

        deserializer.deserialize_identifier(Either)
    }
}

/// Reads a field through which a message contains its own type, and refuses that field within itself. A message could
/// otherwise nest so deeply that reading it overflows the stack. Each such field has its own flag `within`.
pub fn read_unnested<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    within: &'static LocalKey<Cell<bool>>,
    what: &str,
    deserializer: D,
) -> Result<T, D::Error> {
    if within.replace(true) {
        return Err(Error::custom(format_args!("{what} cannot be nested")));
    }
    let value = T::deserialize(deserializer);
    within.set(false);
    value
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::release::new_variant;

    #[tagged(retired(1))]
    #[derive(PartialEq, Debug)]
    enum Message {
        Deep(u8) = [256, 0, 2],
        Unit = 9,
        Newtype(u8) = 4,
        Pair(u8, u8) = 0,
        DeepUnit = [256, 1],
        Grown {
            first: u8,
            #[tag(6)]
            second: Option<u8>,
            #[tag(7)]
            #[since(1000)]
            third: Option<u8>,
        } = 5,
        #[since(1000)]
        New = 8,
    }

    fn bytes(tags: &[u32], fields: &[u8]) -> Vec<u8> {
        tags.iter().flat_map(|tag| tag.to_le_bytes()).chain(fields.iter().copied()).collect()
    }

    fn grown(second: Option<u8>, third: Option<u8>) -> Message {
        Message::Grown { first: 10, second, third }
    }

    #[test]
    fn a_variant_is_its_tags_and_then_its_fields() {
        for (message, expected) in [
            (Message::Deep(3), bytes(&[256, 0, 2], &[3])),
            (Message::Unit, bytes(&[9], &[])),
            (Message::Newtype(3), bytes(&[4], &[3])),
            (Message::Pair(3, 4), bytes(&[0], &[3, 4])),
            (Message::DeepUnit, bytes(&[256, 1], &[])),
            (grown(None, None), bytes(&[5], &[10])),
            (grown(Some(20), None), bytes(&[6], &[10, 20])),
            (grown(None, Some(30)), bytes(&[7], &[10, 0, 30])),
            (grown(Some(20), Some(30)), bytes(&[7], &[10, 1, 20, 30])),
        ] {
            assert_eq!(codec::encode(&message).unwrap(), expected, "{message:?}");
            assert_eq!(codec::decode::<Message>(&expected).unwrap(), message);
        }
    }

    #[test]
    fn retired_unknown_and_incomplete_tags_are_refused() {
        for tags in [&[1][..], &[10], &[256], &[256, 0], &[256, 2], &[256, 0, 0], &[256, 0, 256, 0]] {
            assert!(codec::decode::<Message>(&bytes(tags, &[])).is_err(), "{tags:?}");
        }
    }

    #[test]
    fn the_gate_finds_new_variants_and_fields_at_any_depth() {
        let found = |message| {
            let nested = Ok::<_, ()>(std::collections::BTreeMap::from([(1u8, (2u8, vec![Some(Box::new(message))]))]));
            new_variant(&nested).map(|variant| variant.name)
        };
        assert_eq!(found(Message::Deep(3)), None);
        assert_eq!(found(grown(Some(20), None)), None);
        assert_eq!(found(grown(None, Some(30))), Some("Grown+third"));
        assert_eq!(found(Message::New), Some("New"));
        assert_eq!((Message::Unit.since(), Message::New.since()), (0, 1000));
    }
}
