//! How many cores the serial parts of the data path may use. One task receives all datagrams of a socket, one drives a
//! connection, and one hashes a client's commits.

use std::sync::LazyLock;

use tokio::runtime::Handle;

/// Checksums, copies and disks need the other cores.
const CORES_PER_TASK: usize = 4;

/// Each socket costs some megabytes of buffers, and a connection to every peer.
const TASKS_MAX: usize = 8;

static CORES: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));

static TEST_TASKS: LazyLock<Option<usize>> = LazyLock::new(|| std::env::var("DFS_TEST_SOCKETS").ok()?.parse().ok());

/// The number of sockets for file data, and of threads that hash one commit. A runtime with fewer threads than the machine
/// has cores counts as a smaller machine. `DFS_TEST_SOCKETS` overrides the result.
pub fn parallelism() -> usize {
    let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
    tasks(threads.min(*CORES), *TEST_TASKS)
}

fn tasks(cores: usize, wanted: Option<usize>) -> usize {
    wanted.unwrap_or(cores / CORES_PER_TASK).clamp(1, TASKS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_one_socket_for_every_four_cores_up_to_eight() {
        assert_eq!([1, 2, 7, 8, 11, 12, 31, 32, 256].map(|cores| tasks(cores, None)), [1, 1, 1, 2, 2, 3, 7, 8, 8]);
        assert_eq!([0, 1, 4, 100].map(|wanted| tasks(12, Some(wanted))), [1, 1, 4, 8]);
    }
}
