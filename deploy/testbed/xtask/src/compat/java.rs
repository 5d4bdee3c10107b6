//! Downloads Java libraries with Maven, and compiles programs against them.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use super::{installed, sources};
use crate::run::{must, output};
use crate::{loopback, prerequisites, tools};

/// The optimising compiler costs more time than it saves in runs as short as these.
const QUICK_START: &str = "-XX:TieredStopAtLevel=1";
const CLASS_PATH_GOAL: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:build-classpath";

/// The libraries of `deploy/testbed/compat/PROJECT/pom.xml` with a profile, which may be empty. Downloads what is
/// missing.
pub fn libraries(project: &str, profile: &str) -> Result<String> {
    loopback::outside(|| download(project, profile))
}

fn download(project: &str, profile: &str) -> Result<String> {
    prerequisites::install_for_hadoop()?;
    let _turn = tools::exclusively("maven")?;
    let dir = sources().join(project);
    let list = installed(&format!("{project}{profile}"), &dir.join("pom.xml"))?;
    let is_complete = |jars: &str| jars.split(':').all(|jar| fs::exists(jar).unwrap_or(false));
    if !fs::read_to_string(&list).is_ok_and(|jars| is_complete(&jars)) {
        eprintln!("downloading {} with Maven", if profile.is_empty() { project } else { profile });
        let mut maven = Command::new("mvn");
        maven.args(["--batch-mode", "--quiet", CLASS_PATH_GOAL]).arg(format!("-Dmdep.outputFile={}", list.display()));
        maven.args((!profile.is_empty()).then(|| format!("-P{profile}")));
        must(maven.current_dir(&dir))?;
    }
    let jars = fs::read_to_string(&list)?;
    ensure!(is_complete(&jars), "{} names files that do not exist", list.display());
    Ok(jars)
}

/// Compiles the source files into the directory `classes`, unless it exists.
pub fn compile(files: &[impl AsRef<Path>], jars: &str, classes: &Path) -> Result<()> {
    if !classes.exists() {
        let mut javac = Command::new("javac");
        javac.arg(format!("-J{QUICK_START}")).args(["--release", "25", "-proc:none", "-cp", jars, "-d"]);
        output(javac.arg(classes).args(files.iter().map(AsRef::<Path>::as_ref)))?;
    }
    Ok(())
}

/// A JVM for a short test. The caller adds the main class.
pub fn command(classes: &Path, resources: &Path, jars: &str) -> Command {
    let mut java = Command::new("java");
    java.args([QUICK_START, "-XX:+UseSerialGC", "-Xmx1g", "--add-opens=java.base/java.lang=ALL-UNNAMED", "-cp"]);
    java.arg(format!("{}:{}:{jars}", classes.display(), resources.display()));
    java
}
