//! The rules by which the leader chooses the datanodes of a new chunk.
//!
//! The cluster setting `placement` stores a rule as its position in `Rule::ALL`, so that order must not change.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A value of the cluster setting `placement`. Every rule spreads replicas over racks and machines first.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub enum Rule {
    /// Random, weighted by free space and load, with one replica on the writer's machine.
    #[default]
    Weighted,
    Random,
    /// The datanode that has waited longest for a chunk.
    RoundRobin,
    /// Highest random weight hashing of the chunk ID, weighted by capacity.
    Rendezvous,
}

impl Rule {
    /// A rule's position is its value as a setting.
    pub const ALL: [Rule; 4] = [Rule::Weighted, Rule::Random, Rule::RoundRobin, Rule::Rendezvous];

    pub fn from_value(value: u64) -> Option<Rule> {
        Rule::ALL.into_iter().find(|rule| *rule as u64 == value)
    }

    pub fn name(self) -> &'static str {
        match self {
            Rule::Weighted => "weighted",
            Rule::Random => "random",
            Rule::RoundRobin => "round-robin",
            Rule::Rendezvous => "rendezvous",
        }
    }
}

impl FromStr for Rule {
    type Err = String;

    fn from_str(name: &str) -> Result<Rule, String> {
        let rule = Rule::ALL.into_iter().find(|rule| rule.name() == name);
        rule.ok_or_else(|| "placement must be `weighted`, `random`, `round-robin` or `rendezvous`".to_owned())
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
