//! The tags of objects and buckets.

use std::collections::BTreeMap;

use http::HeaderMap;
use s3s::dto::{Tag, Tagging};

use crate::error::Result;
use crate::query::{Query, header};
use crate::xml;

/// S3's limits. Lengths are in characters.
pub const PER_OBJECT_MAX: usize = 10;
pub const PER_BUCKET_MAX: usize = 50;
const KEY_MAX: usize = 128;
const VALUE_MAX: usize = 256;

pub type Tags = BTreeMap<String, String>;

pub fn of_headers(headers: &HeaderMap) -> Result<Tags> {
    collect(Query::parse(header(headers, "x-amz-tagging").unwrap_or_default()).0, PER_OBJECT_MAX)
}

pub fn of_set(set: Vec<Tag>, max: usize) -> Result<Tags> {
    collect(set.into_iter().map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default())), max)
}

/// The tags in a `CreateBucketConfiguration`, which s3s does not read.
pub fn of_new_bucket(document: &[u8]) -> Result<Tags> {
    let mut tagging = b"<Tagging><TagSet>".to_vec();
    xml::for_each_child(document, |name, content| {
        if name == "Tags" {
            tagging.extend_from_slice(content);
        }
        Ok(())
    })?;
    tagging.extend_from_slice(b"</TagSet></Tagging>");
    of_set(xml::decode::<Tagging>(&tagging)?.tag_set, PER_BUCKET_MAX)
}

/// The stored form of a bucket's tags, or `None` if it has none.
pub fn to_setting(tags: Tags) -> Result<Option<Vec<u8>>> {
    (!tags.is_empty()).then(|| xml::encode(&Tagging { tag_set: to_set(tags) })).transpose()
}

pub fn to_set(tags: Tags) -> Vec<Tag> {
    tags.into_iter().map(|(key, value)| Tag { key: Some(key), value: Some(value) }).collect()
}

fn collect(pairs: impl IntoIterator<Item = (String, String)>, max: usize) -> Result<Tags> {
    let mut tags = Tags::new();
    for (key, value) in pairs {
        if !(1..=KEY_MAX).contains(&key.chars().count()) || value.chars().count() > VALUE_MAX {
            return Err(refuse!(
                InvalidTag,
                "A tag has a key of 1 to {KEY_MAX} characters and a value of at most {VALUE_MAX}."
            ));
        }
        if key.chars().chain(value.chars()).any(char::is_control) {
            return Err(refuse!(InvalidTag, "The tag {key:?} has a control character."));
        }
        if tags.contains_key(&key) {
            return Err(refuse!(InvalidTag, "The tag {key:?} is repeated."));
        }
        if tags.len() == max {
            return Err(refuse!(InvalidTag, "There can be at most {max} tags."));
        }
        tags.insert(key, value);
    }
    Ok(tags)
}
