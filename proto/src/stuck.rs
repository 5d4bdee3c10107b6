//! The wait reasons of repair that need an operator.
//!
//! They travel as text in `RepairStatus::waits`, and the command line recognises them by it. A program that does not
//! know a text still shows it, but not as a health warning.

/// The wait reason of a chunk that has a replica on every live datanode that takes writes.
pub const NO_NODE_WITHOUT_REPLICA: &str = "every available node already has a replica";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stuck {
    NoSpace,
    NoMachineOutsideStripe,
    NoSpaceOutsideStripe,
    TooFewMembers,
    RebuildFailed,
}

impl Stuck {
    pub const ALL: [Stuck; 5] = [
        Stuck::TooFewMembers,
        Stuck::NoMachineOutsideStripe,
        Stuck::NoSpaceOutsideStripe,
        Stuck::NoSpace,
        Stuck::RebuildFailed,
    ];

    /// The cause and the remedy.
    pub fn text(self) -> &'static str {
        match self {
            Stuck::NoSpace => "no node has enough free space; add disks or delete data",
            Stuck::NoMachineOutsideStripe => {
                "every machine in service already has a chunk of the stripe; bring a datanode back or add one on \
                 another machine"
            }
            Stuck::NoSpaceOutsideStripe => {
                "no machine outside the stripe has enough free space; add disks or delete data"
            }
            Stuck::TooFewMembers => {
                "too few chunks of the stripe are readable to rebuild the others; start the datanodes that are down, \
                 or restore the files from a copy"
            }
            Stuck::RebuildFailed => {
                "rebuilding from the stripe failed and will be retried; the leader's log gives the cause, and a scrub \
                 finds damaged chunks"
            }
        }
    }
}

/// Begins the wait reason of any other background job that needs an operator. The cause and the remedy follow.
pub const JOB_IS_STUCK: &str = "background work is stuck: ";
