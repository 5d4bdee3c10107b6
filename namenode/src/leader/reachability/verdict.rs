//! Decides whether a datanode is reachable. The reports of clients have no part in this.

/// One machine that fails to connect may itself be at fault.
const AGREEING_MACHINES: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    Unchecked,
    /// No other machine can check it.
    Assumed,
    Confirmed,
    Unreachable,
}

#[derive(Clone, Copy)]
pub struct Evidence {
    /// A datanode on another machine has connected to it.
    pub is_reached: bool,
    /// The other machines with datanodes, those of them that cannot connect to it, and those of the latter that can
    /// connect to some other datanode.
    pub other_machines: usize,
    pub failing_machines: usize,
    pub failing_connected_machines: usize,
    /// Whether the namenode could connect to it.
    pub own_check: Option<bool>,
    pub is_on_own_machine: bool,
}

impl Reach {
    pub fn is_in_service(self) -> bool {
        matches!(self, Reach::Assumed | Reach::Confirmed)
    }

    /// Without enough evidence, the verdict stays as it is.
    pub fn after(self, evidence: Evidence) -> Reach {
        let Evidence { other_machines, is_on_own_machine, .. } = evidence;
        let peers_fail = evidence.failing_machines >= other_machines.min(AGREEING_MACHINES);
        match evidence.own_check {
            _ if evidence.is_reached => Reach::Confirmed,
            _ if evidence.failing_connected_machines >= AGREEING_MACHINES => Reach::Unreachable,
            // The namenode does not overrule the datanodes while their results are being renewed.
            Some(true) if self == Reach::Unreachable && !peers_fail => self,
            Some(true) if !is_on_own_machine => Reach::Confirmed,
            Some(true) if other_machines == 0 && self != Reach::Confirmed => Reach::Assumed,
            Some(false) if peers_fail => Reach::Unreachable,
            _ if other_machines > 0 && is_on_own_machine && peers_fail => Reach::Unreachable,
            _ if other_machines > 0 && self == Reach::Assumed => Reach::Unchecked,
            _ => self,
        }
    }
}
