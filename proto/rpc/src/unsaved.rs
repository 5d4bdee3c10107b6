//! What the process could not save for its next start.

use parking_lot::Mutex;

/// A process has one certificate and one list of namenodes, so further messages only repeat these.
const UNSAVED_MAX: usize = 8;

static UNSAVED: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Records that the process could not save something that its next start needs. A command has no log, so it prints these
/// messages before it exits.
pub fn record_unsaved(message: String) {
    let mut unsaved = UNSAVED.lock();
    if unsaved.len() < UNSAVED_MAX && !unsaved.contains(&message) {
        unsaved.push(message);
    }
}

/// The messages of [`record_unsaved`].
pub fn unsaved() -> Vec<String> {
    UNSAVED.lock().clone()
}
