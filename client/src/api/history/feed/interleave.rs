//! Puts the events of several groups into one order, with the paths that their junctions have at that point of it.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::{Change, ChangeAction};
use dfs_proto::msg::junctions::JunctionId;
use dfs_proto::{FileKind, InodeId, Name};

use super::records::{Meaning, rest_below, split};

/// The relative path of each junction in the tree.
pub(super) type Places = BTreeMap<JunctionId, Vec<u8>>;

/// An event, after the group to which its cursor belongs. That is `None` for the directory's own group.
pub(super) type Event = (Option<GroupId>, Change);

/// A junction's new path, or `None` if it leaves the tree.
type Move = (JunctionId, Option<Vec<u8>>);

/// The unread events of all groups.
#[derive(Default)]
pub(super) struct Backlog {
    pub own: Vec<Change>,
    /// With paths from each group's root.
    pub others: BTreeMap<GroupId, VecDeque<Change>>,
    /// The position in `own` of each snapshot, by the name of its parts.
    pub snapshots: HashMap<Name, usize>,
}

pub(super) fn stub(change: &Change) -> Option<JunctionId> {
    match Meaning::of(GroupId::default(), change.inode, &change.action) {
        Meaning::Stub(junction) => Some(junction),
        _ => None,
    }
}

/// Whether an event of group 0 is at or above a junction.
pub(super) fn concerns(places: &Places, change: &Change) -> bool {
    let is_above = |top: &Vec<u8>| places.values().any(|path| top.is_empty() || rest_below(top, path).is_some());
    let may_be_directory = change.kind == FileKind::Directory || change.from.is_some();
    stub(change).is_some() || (may_be_directory && change.from.iter().chain([&change.path]).any(is_above))
}

/// Takes `places` back to before an event of group 0, and returns the moves that repeat the event.
fn rewind(places: &mut Places, change: &Change) -> Vec<Move> {
    let mut moves = Vec::new();
    match (&change.action, &change.from, stub(change)) {
        (ChangeAction::Removed, _, Some(junction)) => {
            places.insert(junction, change.path.clone());
            moves.push((junction, None));
        }
        (ChangeAction::Created, _, Some(_)) | (ChangeAction::Rescan, ..) => places.retain(|junction, path| {
            let is_new = rest_below(&change.path, path).is_some();
            moves.extend(is_new.then(|| (*junction, Some(path.clone()))));
            !is_new
        }),
        (_, Some(from), _) => {
            for (junction, path) in places {
                let moved = |new: &[u8], old: &[u8]| rest_below(new, path).map(|rest| [old, rest].concat());
                if let Some(old) = moved(&change.path, from).or_else(|| moved(from, &change.path)) {
                    moves.push((*junction, Some(std::mem::replace(path, old))));
                }
            }
        }
        _ => {}
    }
    moves
}

/// Gives another group's event the reader's paths. `None` outside the tree of `top`.
fn translate(places: &Places, top: InodeId, change: Change) -> Option<Change> {
    use ChangeAction::{Created, Exchanged, Removed, Renamed, Rescan};
    if change.action == Rescan && change.path.is_empty() {
        return Some(Change { inode: top, ..change });
    }
    let place =
        |path: &[u8]| split(path).and_then(|(junction, rest)| Some([&places.get(&junction)?[..], rest].concat()));
    let (action, path, from) =
        match (change.action.clone(), place(&change.path), change.from.as_deref().and_then(place)) {
            (Exchanged, Some(path), None) | (Exchanged, None, Some(path)) => (Rescan, path, None),
            (Renamed, Some(path), None) => {
                (if change.kind == FileKind::Directory { Rescan } else { Created }, path, None)
            }
            (Renamed, None, Some(path)) => (Removed, path, None),
            (action, path, from) => (action, path?, from),
        };
    Some(Change { action, path, from, ..change })
}

impl Backlog {
    /// Orders the events by time, except that both records of a snapshot or of a new junction coincide whatever the
    /// clocks say. `places` are those after the last event.
    pub fn interleave(self, top: InodeId, mut places: Places) -> VecDeque<Event> {
        let mut moves: Vec<_> = self.own.iter().rev().map(|change| rewind(&mut places, change)).collect();
        let (turns, empty) = self.turns();
        let groups: HashSet<_> = self.others.keys().copied().collect();
        let with_group = |(group, changes): (GroupId, VecDeque<Change>)| changes.into_iter().map(move |it| (group, it));
        let mut others: Vec<_> = turns.into_iter().zip(self.others.into_iter().flat_map(with_group)).collect();
        others.retain(|(_, (group, it))| Meaning::of(*group, it.inode, &it.action) == Meaning::Plain);
        others.sort_by_key(|(turn, _)| *turn);
        let (mut others, mut events) = (others.into_iter().peekable(), VecDeque::new());
        for (at, own) in self.own.into_iter().map(Some).chain([None]).enumerate() {
            while let Some((_, (group, change))) = others.next_if(|((before, _), _)| *before <= at) {
                events.extend(translate(&places, top, change).map(|change| (Some(group), change)));
            }
            let Some(mut change) = own else { break };
            if let Some(junction) = stub(&change) {
                change.inode = junction.target();
                // An attached junction can have entries. A group that is new to the tree gets a rescan of its own.
                if change.action == ChangeAction::Created && groups.contains(&junction.group()) && !empty.contains(&at)
                {
                    change.action = ChangeAction::Rescan;
                }
            }
            for (junction, path) in moves.pop().unwrap_or_default() {
                places.remove(&junction);
                places.extend(path.map(|path| (junction, path)));
            }
            events.push_back((None, change));
        }
        events
    }

    /// For each event in `others`: how many in `own` precede it, and its time. Neither decreases within a group. Also
    /// returns the positions in `own` that create an empty junction.
    fn turns(&self) -> (Vec<(usize, i64)>, HashSet<usize>) {
        let created = self.own.iter().enumerate().rev().filter(|(_, it)| it.action == ChangeAction::Created);
        let created: HashMap<_, _> = created.filter_map(|(at, it)| Some((stub(it)?, at))).collect();
        let (mut turns, mut empty) = (Vec::<(usize, i64)>::new(), HashSet::new());
        for (group, changes) in &self.others {
            let (first, mut before, mut time_ms) = (turns.len(), 0, i64::MIN);
            for change in changes {
                time_ms = time_ms.max(change.time.as_millis());
                let partner = match Meaning::of(*group, change.inode, &change.action) {
                    Meaning::Part(name) => self.snapshots.get(name),
                    Meaning::Target(junction) if change.action == ChangeAction::Created => {
                        created.get(&junction).inspect(|at| _ = empty.insert(**at))
                    }
                    _ => None,
                };
                if let Some(&at) = partner {
                    turns[first..].iter_mut().rev().take_while(|turn| turn.0 > at).for_each(|turn| turn.0 = at);
                    before = at + 1;
                } else {
                    before += self.own[before..].iter().take_while(|own| own.time < change.time).count();
                }
                turns.push((before, time_ms));
            }
        }
        (turns, empty)
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::Timestamp;
    use dfs_proto::msg::history::Cursor;

    use super::*;

    #[test]
    fn a_new_junction_and_a_snapshot_keep_their_places_whatever_the_clocks_say() {
        let (group, name) = (GroupId::new(1).unwrap(), Name::new("part").unwrap());
        let (junction, snapshot) = (JunctionId::new(group, 1), ChangeAction::Snapshot(name.clone()));
        let event = |secs: i64, action: &ChangeAction, inode: InodeId, path: &str| Change {
            cursor: Cursor { generation: 0, next: 0 },
            time: Timestamp { secs, nanos: 0 },
            action: action.clone(),
            inode,
            kind: FileKind::Directory,
            path: path.replace('J', &format!("junction-{junction}")).into_bytes(),
            from: None,
        };
        for secs in [0, 100] {
            let created = &ChangeAction::Created;
            let own = vec![event(50, created, junction.stub(), "j"), event(51, &snapshot, InodeId(5), "")];
            let other = [
                event(secs, created, junction.target(), "J"),
                event(secs, created, InodeId(6), "J/before"),
                event(secs, &snapshot, InodeId::ROOT, ""),
                event(secs, created, InodeId(7), "J/after"),
            ];
            let others = BTreeMap::from([(group, VecDeque::from(other))]);
            let backlog = Backlog { own, others, snapshots: HashMap::from([(name.clone(), 1)]) };
            let events = backlog.interleave(InodeId(5), Places::from([(junction, b"j".to_vec())]));
            let paths: Vec<_> = events.into_iter().map(|(_, it)| String::from_utf8(it.path).unwrap()).collect();
            assert_eq!(paths, ["j", "j/before", "", "j/after"]);
        }
    }
}
