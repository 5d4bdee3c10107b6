use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::*;

/// The tree that a set of keys makes. A node is its key and its kind.
struct Keys {
    keys: BTreeSet<String>,
    queries: AtomicUsize,
}

impl Keys {
    fn directory(&self, path: &str) -> (String, Kind) {
        (path.to_owned(), if self.keys.contains(path) { Kind::Folder } else { Kind::Directory })
    }

    fn page(&self, request: Request<'_>) -> (Vec<String>, bool) {
        if !self.keys.iter().any(|key| key.starts_with(request.directory())) {
            return (Vec::new(), false);
        }
        let page = futures::executor::block_on(page(self, &self.directory(request.directory()), request)).unwrap();
        (page.items.into_iter().map(|(key, _)| key).collect(), page.is_truncated)
    }
}

impl Tree for Keys {
    type Node = (String, Kind);

    fn kind(node: &Self::Node) -> Kind {
        node.1
    }

    async fn list(
        &self,
        dir: &Self::Node,
        after: &[u8],
        prefix: &[u8],
        limit: usize,
    ) -> Result<(Entries<Self::Node>, bool)> {
        self.queries.fetch_add(1, Ordering::Relaxed);
        let rests = self.keys.iter().filter_map(|key| key.strip_prefix(&dir.0)).filter(|rest| !rest.is_empty());
        let entries = rests.map(|rest| match rest.split_once('/') {
            Some((name, _)) => (name.as_bytes().to_vec(), self.directory(&format!("{}{name}/", dir.0))),
            None => (rest.as_bytes().to_vec(), (String::new(), Kind::File)),
        });
        let wanted = entries.filter(|(name, _)| name.as_slice() > after && name.starts_with(prefix));
        let wanted: BTreeMap<_, _> = wanted.collect();
        let end = wanted.len() <= limit;
        Ok((wanted.into_iter().take(limit).collect(), end))
    }
}

#[test]
fn a_listing_equals_the_sorted_keys_for_any_prefix_delimiter_and_marker() {
    for seed in 0..150 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut text = |len_max: usize| -> String {
            (0..random.random_range(0..=len_max))
                .map(|_| *['a', 'a', '+', '-', '0', '/', 'é'].choose(&mut random).unwrap())
                .collect()
        };
        let mut keys = BTreeSet::<String>::new();
        for _ in 0..60 {
            let key = text(6);
            let conflicts =
                |other: &String| other.starts_with(&format!("{key}/")) || key.starts_with(&format!("{other}/"));
            if !key.is_empty() && !key.starts_with('/') && !key.contains("//") && !keys.iter().any(conflicts) {
                keys.insert(key);
            }
        }
        let tree = Keys { keys, queries: AtomicUsize::new(0) };
        for (delimiter, max) in [("", 1000), ("", 3), ("/", 1000), ("/", 1), ("+", 2), ("a/", 1000)] {
            let (prefix, mut marker) = (text(2), text(4));
            let request = Request { prefix: &prefix, delimiter, marker: "", max };
            let matching = tree.keys.iter().filter(|key| key.starts_with(&prefix));
            let rolled_up = matching.map(|key| request.common_prefix(key).unwrap_or(key).to_owned());
            let expected: BTreeSet<_> = rolled_up.filter(|key| *key > marker).collect();
            let mut listed = Vec::<String>::new();
            loop {
                let (keys, is_truncated) = tree.page(Request { marker: &marker, ..request });
                listed.extend(keys);
                if !is_truncated {
                    break;
                }
                marker.clone_from(listed.last().unwrap());
            }
            assert_eq!(listed, Vec::from_iter(expected), "seed {seed}, prefix {prefix:?}, delimiter {delimiter:?}");
        }
    }
}

#[test]
fn a_page_does_not_read_the_names_before_its_marker() {
    let keys = (0..500).flat_map(|n| [format!("a-{n:03}"), format!("a/{n:03}")]).collect();
    let tree = Keys { keys, queries: AtomicUsize::new(0) };
    let (keys, _) = tree.page(Request { prefix: "", delimiter: "", marker: "a/400", max: 2 });
    assert_eq!((keys, tree.queries.into_inner()), (vec!["a/401".to_owned(), "a/402".to_owned()], 4));
}
