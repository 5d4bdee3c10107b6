//! MPI-IO, parallel HDF5, netCDF-4 and an HDF5 SWMR reader, as an ordinary user whose ranks alternate between two mounts.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use super::Place;
use super::run::run;
use crate::loopback;
use crate::run::target_dir;

const PACKAGES: [&str; 5] = ["python=3.12", "mpich=4.3", "mpi4py", "h5py=*=mpi_mpich*", "netcdf4=*=mpi_mpich*"];
const JOBS: [&str; 5] = ["neighbours", "columns", "hdf5", "netcdf", "swmr"];
const DEADLINE: Duration = Duration::from_secs(300);

pub fn jobs(place: &Place) -> Result<String> {
    let programs = dfs_cluster::conda::install(&target_dir()?.join("tools/mpi"), &PACKAGES)?;
    let script = place.local.join("parallel.py");
    fs::write(&script, include_str!("parallel.py"))?;
    fs::set_permissions(&place.dir, Permissions::from_mode(0o777))?;
    let second = place.cluster.mount(0).join(place.dir.file_name().context("the directory has no name")?);
    for job in JOBS {
        let mut mpiexec = Command::new(programs.join("mpiexec"));
        mpiexec.args(["-hosts", "127.0.0.1", "-iface", "lo", "-n", "4"]).arg(programs.join("python"));
        mpiexec.arg(&script).arg(job).args([&place.dir, &second]);
        loopback::inside(|| run(job, &place.logs, &mut mpiexec, DEADLINE).map(drop))?;
    }
    Ok(JOBS.join(", "))
}
