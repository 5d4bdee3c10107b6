//! Signals to programs that wait for the cluster. `SEMANTICS.md`, "Signals".

use std::fs;
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use dfs_cluster::fault;
use rustix::process::{Pid, Signal, kill_process};

use crate::bed::Bed;
use crate::mounting::wait_until;
use crate::promises::promised;

const PYTHON_PRELUDE: &str = "
import os, signal, sys
path = sys.argv[1]
def await_outage():
    os.write(1, b'.'); os.read(0, 1); os.write(1, b'.')
def start_timer():
    signal.signal(signal.SIGALRM, lambda *_: None); signal.setitimer(signal.ITIMER_REAL, 0.002, 0.002)
";

/// The timer uses up the kernel's only interrupt, and each descriptor is closed separately at the exit.
const WRITER: &str = "
file = os.open(path, os.O_WRONLY)
copies = [os.dup(file) for _ in range(250)]
os.write(file, b'first')
await_outage()
start_timer()
os.write(file, b'second')
os.fsync(file)
";

/// Python does not repeat these calls after `EINTR`.
const WITH_TIMER: &str = "
start_timer()
for _ in range(20):
    os.mkdir(path + '/new'); os.stat(path + '/new'); os.listdir(path); os.rmdir(path + '/new')
await_outage()
os.listdir(path + '/unseen')
signal.setitimer(signal.ITIMER_REAL, 0)
";

/// A program that prints a byte when it is ready, and another one before the call that waits.
struct Program(Child);

impl Program {
    fn start(interpreter: &str, script: &str, path: &Path) -> Program {
        // A background job inherits an ignored SIGINT.
        let mut command = Command::new("env");
        command.args(["--default-signal=INT", interpreter, "-c", script]).arg(path);
        let mut program = Program(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        program.await_byte();
        program
    }

    fn tool(name: &str, path: &Path) -> Program {
        Program::start("sh", &format!("echo; read line; echo; exec {name} \"$0\""), path)
    }

    fn python(script: &str, path: &Path) -> Program {
        Program::start("python3", &format!("{PYTHON_PRELUDE}{script}"), path)
    }

    fn await_byte(&mut self) {
        self.0.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    }

    fn begin_call(&mut self) {
        self.0.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
        self.await_byte();
        wait_until("the program waits", || {
            assert_eq!(self.0.try_wait().unwrap(), None, "the call did not wait");
            let status = fs::read_to_string(format!("/proc/{}/status", self.0.id())).unwrap();
            // After a timer's signal the wait is uninterruptible, as is a wait for the local disk.
            let has_signal = !status.contains("ShdPnd:\t0000000000000000");
            status.contains("State:\tS") || has_signal && status.contains("State:\tD")
        });
    }

    fn await_exit(&mut self) -> ExitStatus {
        wait_until("the program exits", || self.0.try_wait().unwrap().is_some());
        self.0.wait().unwrap()
    }
}

#[test]
fn signals_end_programs_during_an_outage_and_a_timer_causes_no_error() {
    promised("A signal ends a waiting call, if the call has had no effect or its caller was killed.");
    promised("No other signal ends a call, so timers and child processes cause no `EINTR`.");
    let bed = Bed::start(1, 3, &[]);
    // The mount has not seen these names. Each program has its own, because the kernel serializes look-ups of one name.
    for directory in ["/listed", "/examined", "/timed", "/timed/unseen"] {
        bed.cluster.run(["mkdir", directory]).unwrap();
    }
    for file in ["/read", "/written"] {
        bed.cluster.run(["touch", file]).unwrap();
    }
    let path = |name: &str| bed.mount().join(name);
    let mut with_timer = Program::python(WITH_TIMER, &path("timed"));
    let mut programs = [
        (Program::tool("ls", &path("listed")), Signal::INT),
        (Program::tool("cat", &path("read")), Signal::KILL),
        (Program::python("await_outage(); os.listdir(path)", &path("examined")), Signal::INT),
        (Program::python(WRITER, &path("written")), Signal::KILL),
    ];

    let outage = fault::process::pause(&bed.cluster, "nn1").unwrap();
    with_timer.begin_call();
    for (program, _) in &mut programs {
        program.begin_call();
    }
    for (program, signal) in &programs {
        kill_process(Pid::from_child(&program.0), *signal).unwrap();
    }
    for (program, signal) in &mut programs {
        assert_eq!(program.await_exit().signal(), Some(signal.as_raw()));
    }
    assert_eq!(with_timer.0.try_wait().unwrap(), None);

    outage.undo().unwrap();
    assert!(with_timer.await_exit().success());
    wait_until("the killed writer's data is stored", || {
        bed.cluster.run(["cat", "/written"]).is_ok_and(|data| data.starts_with("first"))
    });
}
