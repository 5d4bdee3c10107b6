//! What S3 specifies for the versions of one key.

use dfs_s3::direct::Listed;

const NULL: &str = "null";

/// The size of an upload identifies its content.
#[derive(Clone, Debug)]
pub enum Request {
    Put(u64),
    Delete,
    DeleteVersion(String),
}

/// A request, and the version ID in its answer if it got one.
pub type Outcome = (Request, Option<String>);

/// Whether some order of all answered and any unanswered requests leads from `before` to `after`, both newest first.
pub fn explains(before: &[Listed], outcomes: &[Outcome], is_enabled: bool, after: &[Listed]) -> bool {
    let is_same = |(expected, seen): (&Listed, &Listed)| {
        (expected.is_marker, expected.size) == (seen.is_marker, seen.size)
            && expected.id.as_ref().map_or(seen.id.as_deref() != Some(NULL), |id| Some(id) == seen.id.as_ref())
    };
    let may_end = outcomes.iter().all(|(_, id)| id.is_none());
    (may_end && before.len() == after.len() && before.iter().zip(after).all(is_same))
        || (0..outcomes.len()).any(|first| {
            let mut rest = outcomes.to_vec();
            apply(before.to_vec(), rest.remove(first), is_enabled)
                .is_some_and(|next| explains(&next, &rest, is_enabled, after))
        })
}

/// `None` if the answer has an ID that S3 would not give.
fn apply(mut versions: Vec<Listed>, (request, mut id): Outcome, is_enabled: bool) -> Option<Vec<Listed>> {
    let (is_marker, size) = match request {
        Request::Put(size) => (false, size),
        Request::Delete => (true, 0),
        Request::DeleteVersion(id) => {
            versions.retain(|version| version.id.as_ref() != Some(&id));
            return Some(versions);
        }
    };
    if !is_enabled {
        id.get_or_insert_with(|| NULL.to_owned());
        versions.retain(|version| version.id != id);
    }
    let is_new = id.is_none() || versions.iter().all(|version| version.id != id);
    let is_valid = is_new && is_enabled != (id.as_deref() == Some(NULL));
    versions.insert(0, Listed { id, is_marker, size, ..Listed::default() });
    is_valid.then_some(versions)
}
