//! Failure domains. The replicas of a chunk are spread so that one failure does not take two of them.

use std::net::IpAddr;
use std::sync::Arc;

/// The rack and the machine of a datanode.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Place {
    /// The administrator's name for a failure domain, usually the machines on one switch or power strip. Datanodes
    /// without a rack name count as one rack.
    pub rack: Arc<str>,
    /// The machine's address. With `None`, the datanode counts as being on a machine of its own.
    pub machine: Option<IpAddr>,
}

/// How many other datanodes share a datanode's rack, and how many of those share its machine. Lower is better, and the
/// rack is compared first.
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
    /// Counts the `others` that share this place's rack and machine.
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
