//! Reads a process's state from an open `/proc/PID/stat`. That also works if `/proc` belongs to an outer PID namespace.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

pub struct Status(pub File);

impl Status {
    pub fn own() -> io::Result<Status> {
        File::open("/proc/self/stat").map(Status)
    }

    pub fn parent(&self) -> Option<Status> {
        File::open(format!("/proc/{}/stat", self.field(1)?)).ok().map(Status)
    }

    pub fn is_stopped(&self) -> bool {
        self.field(0).as_deref() == Some("T")
    }

    /// Known as soon as the main thread has ended.
    pub fn exit_status(&self) -> Option<ExitStatus> {
        self.field(0).filter(|state| state == "Z")?;
        self.field(49)?.parse().ok().map(ExitStatus::from_raw)
    }

    /// Counts from the field after the name.
    fn field(&self, index: usize) -> Option<String> {
        let mut bytes = [0; 2048];
        let len = self.0.read_at(&mut bytes, 0).ok()?;
        let text = String::from_utf8_lossy(&bytes[..len]);
        text.rsplit_once(')')?.1.split_whitespace().nth(index).map(str::to_owned)
    }
}
