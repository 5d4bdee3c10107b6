//! How far apart the copies of a chunk are: what has one cause should not take two of them.

use std::net::IpAddr;
use std::sync::Arc;

/// Where a datanode stands.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Place {
    /// What fails together, as an administrator calls it: mostly the machines at one switch or power strip. Nodes
    /// without a name for it are in one rack.
    pub rack: Arc<str>,
    /// Where it is reached. `None`: on a machine of its own.
    pub machine: Option<IpAddr>,
}

/// How many others share a node's rack, and how many of these its machine. Less is better, the rack first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Crowd {
    in_rack: usize,
    on_machine: usize,
}

impl Crowd {
    pub fn shares_machine(self) -> bool {
        self.on_machine > 0
    }
}

impl Place {
    /// How crowded this place is beside the `others`.
    pub fn crowd<'a>(&self, others: impl IntoIterator<Item = &'a Place>) -> Crowd {
        let mut crowd = Crowd::default();
        for other in others {
            let same_machine = self.machine.is_some() && self.machine == other.machine;
            crowd.on_machine += usize::from(same_machine);
            crowd.in_rack += usize::from(same_machine || self.rack == other.rack);
        }
        crowd
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::place;

    #[test]
    fn one_machine_is_worse_than_one_rack_and_two_in_a_rack_are_worse_than_one_on_the_machine() {
        let here = place(1, 1);
        let crowds = [
            here.crowd(&[place(2, 1), place(3, 1)]),
            here.crowd(&[place(1, 2), place(3, 1)]),
            here.crowd(&[place(1, 1), place(3, 1)]),
            here.crowd(&[place(1, 2), place(1, 3)]),
        ];
        assert!(crowds.is_sorted_by(|a, b| a < b), "{crowds:?}");
        assert_eq!(Place::default().crowd(&[Place::default()]), Crowd { in_rack: 1, on_machine: 0 });
    }
}
