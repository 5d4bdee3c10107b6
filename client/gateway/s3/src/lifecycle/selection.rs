//! Selects what has expired from a listing of versions.

use std::collections::HashMap;

use super::rules::Rule;
use crate::record::Object;
use crate::store::removal::Rank;
use crate::versions::id::VersionId;
use crate::versions::listing::Version;

/// A removal that applies only if the version has not changed since it was listed.
pub struct Expired {
    pub key: String,
    /// `None` for a current object, which gets a delete marker in a versioned bucket.
    pub version: Option<VersionId>,
    listed: Version,
}

/// Sees the pages of one listing in order.
pub struct Selection<'a> {
    rules: &'a [Rule],
    now_s: i64,
    /// The previous version's key and time, and the number of that key's noncurrent versions up to it.
    previous: (String, i64, usize),
}

impl<'a> Selection<'a> {
    pub fn new(rules: &'a [Rule], now_s: i64) -> Selection<'a> {
        Selection { rules, now_s, previous: Default::default() }
    }

    /// `arrivals` has the current objects that may expire, each with the time at which it got its key.
    pub fn of_page(&mut self, items: Vec<(String, Option<Version>)>, arrivals: &HashMap<String, i64>) -> Vec<Expired> {
        let (mut items, mut expired) = (items.into_iter().peekable(), Vec::new());
        while let Some((key, Some(listed))) = items.next() {
            let (object, now_s) = (&listed.object, self.now_s);
            let (replaced_s, newer) = if self.previous.0 == key { (self.previous.1, self.previous.2) } else { (0, 0) };
            self.previous = (key.clone(), object.modified_s(), newer + usize::from(!listed.is_latest));
            let (size, tags, created_s) = (object.size(), object.record.tags_for_rules(), listed.ranked_s);
            let has_older = items.peek().is_some_and(|(next, _)| *next == key);
            let is_due = |rule: &Rule| match (listed.is_latest, listed.is_marker) {
                // A file that was just copied in with its old modification time is still new.
                (true, false) => arrivals.get(&key).is_some_and(|arrived_s| {
                    rule.expires_object(&key, size, tags, created_s.max(object.attr.mtime.secs).max(*arrived_s), now_s)
                }),
                (true, true) => !has_older && rule.expires_marker(&key, created_s, now_s),
                // Delete markers and the versions of a directory enter the history before they are replaced.
                (false, _) => {
                    let since_s =
                        if listed.is_marker || key.ends_with('/') { created_s.max(replaced_s) } else { created_s };
                    rule.selects(&key, size, tags) && rule.expires_noncurrent(newer, since_s, now_s)
                }
            };
            if self.rules.iter().any(is_due) {
                let version = (listed.is_marker || !listed.is_latest).then(|| object.version_id());
                expired.push(Expired { key, version, listed });
            }
        }
        expired
    }
}

impl Expired {
    pub fn still_holds(&self, object: &Object, rank: Rank) -> bool {
        // Setting tags or times updates the change time. A directory's change time also advances when the objects in it
        // expire.
        let state = |object: &Object| {
            (object.attr.inode, (!object.is_directory()).then_some((object.attr.version, object.attr.ctime)))
        };
        state(object) == state(&self.listed.object)
            && match (self.listed.is_latest, self.listed.is_marker) {
                (true, false) => true,
                (true, true) => rank == Rank::Only,
                (false, _) => rank == Rank::Noncurrent,
            }
    }
}
