//! The fault matrix, with one row and one function for each cell.

mod changes;
mod clients;
mod clocks;
mod crashes;
mod damage;
mod disks;
mod erasure;
mod fronts;
mod hostile;
mod identity;
mod kills;
mod moves;
mod network;
mod power;
mod space;
mod steps;
mod torn;
mod versions;

use anyhow::Result;

use super::run::Run;

pub struct Cell {
    pub name: &'static str,
    pub text: &'static str,
    /// The number of rounds that the matrix specifies.
    pub rounds: u64,
    /// The number of rounds in a random run, where many cells take turns, and in `cargo xtask test --long`.
    pub few_rounds: u64,
    pub run: fn(&mut Run) -> Result<()>,
}

pub const CELLS: [Cell; 33] = [
    Cell { name: "M1", text: "random kills", rounds: 330, few_rounds: 20, run: kills::of_anybody },
    Cell { name: "M2", text: "leader after leader is killed", rounds: 50, few_rounds: 10, run: kills::of_leaders },
    Cell {
        name: "M3",
        text: "datanodes are killed in mid-stream",
        rounds: 20,
        few_rounds: 5,
        run: kills::in_mid_stream,
    },
    Cell { name: "M4", text: "power cut of all nodes at once", rounds: 100, few_rounds: 5, run: power::of_all },
    Cell {
        name: "M4C",
        text: "power cut of all nodes and clients at once",
        rounds: 50,
        few_rounds: 5,
        run: power::of_everybody,
    },
    Cell { name: "M5", text: "power cut of some nodes", rounds: 200, few_rounds: 10, run: power::of_some },
    Cell { name: "M5T", text: "torn writes after a power cut or a kill", rounds: 40, few_rounds: 4, run: torn::writes },
    Cell { name: "M6", text: "crashes at system calls", rounds: 1200, few_rounds: 30, run: crashes::at_calls },
    Cell { name: "M7", text: "a sync fails", rounds: 12, few_rounds: 3, run: disks::sync_fails },
    Cell {
        name: "M8",
        text: "one, then two of three replicas are damaged",
        rounds: 10,
        few_rounds: 2,
        run: damage::of_replicas,
    },
    Cell {
        name: "M9",
        text: "a frame is damaged on every disk",
        rounds: 5,
        few_rounds: 1,
        run: damage::of_all_replicas,
    },
    Cell {
        name: "M10",
        text: "a bit flips in a namenode's database",
        rounds: 20,
        few_rounds: 3,
        run: damage::of_a_namenode,
    },
    Cell {
        name: "M11",
        text: "the leader stands still for 1 to 20 s",
        rounds: 20,
        few_rounds: 3,
        run: kills::leader_pauses,
    },
    Cell { name: "M12", text: "links are cut", rounds: 54, few_rounds: 4, run: network::partitions },
    Cell {
        name: "M12L",
        text: "links are cut for five minutes",
        rounds: 9,
        few_rounds: 1,
        run: network::long_partitions,
    },
    Cell { name: "M13", text: "packets are lost", rounds: 3, few_rounds: 1, run: network::losses },
    Cell { name: "M14", text: "clocks that jump", rounds: 20, few_rounds: 3, run: clocks::that_jump },
    Cell {
        name: "M14R",
        text: "clocks that run at another rate",
        rounds: 12,
        few_rounds: 3,
        run: clocks::at_another_rate,
    },
    Cell { name: "M15", text: "disks are full, and have room again", rounds: 8, few_rounds: 2, run: space::full_disks },
    Cell {
        name: "M16",
        text: "nodes come, go and change their duty while others are killed",
        rounds: 100,
        few_rounds: 5,
        run: changes::under_kills,
    },
    Cell {
        name: "M16N",
        text: "nodes come, go and change their duty while links are cut",
        rounds: 40,
        few_rounds: 5,
        run: changes::under_partitions,
    },
    Cell {
        name: "M16B",
        text: "chunks move to an empty datanode while nodes are killed",
        rounds: 12,
        few_rounds: 2,
        run: changes::balanced_under_kills,
    },
    Cell { name: "M17", text: "namenodes wiped or set back", rounds: 14, few_rounds: 2, run: identity::forgotten },
    Cell { name: "M18", text: "a client dies with files open", rounds: 5, few_rounds: 1, run: clients::die },
    Cell {
        name: "M19",
        text: "old data, and nodes that change their version one by one",
        rounds: 5,
        few_rounds: 1,
        run: versions::mixed,
    },
    Cell { name: "M20", text: "hostile peers", rounds: 10, few_rounds: 1, run: hostile::peers },
    Cell { name: "M21", text: "a slow disk", rounds: 4, few_rounds: 2, run: disks::slow_syncs },
    Cell { name: "E1", text: "kills at each step of erasure coding", rounds: 28, few_rounds: 7, run: erasure::kills },
    Cell {
        name: "E2",
        text: "power cuts at each step of erasure coding",
        rounds: 28,
        few_rounds: 7,
        run: erasure::power_cuts,
    },
    Cell {
        name: "E3",
        text: "as many datanodes are lost as a stripe has parity",
        rounds: 6,
        few_rounds: 1,
        run: erasure::lost_nodes,
    },
    Cell { name: "E4", text: "a parity chunk is damaged", rounds: 10, few_rounds: 2, run: erasure::damaged_parity },
    Cell {
        name: "E5",
        text: "kills at each step of a move between storage classes",
        rounds: 44,
        few_rounds: 11,
        run: moves::kills,
    },
    Cell {
        name: "E6",
        text: "power cuts at each step of a move between storage classes",
        rounds: 44,
        few_rounds: 11,
        run: moves::power_cuts,
    },
];
