//! Limits how often one statement in the code logs a warning. Errors are never dropped, because they name lost changes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

/// Each statement logs at most `LINES_MAX` warnings in a period. That is about 7 MiB a day.
const PERIOD: Duration = Duration::from_secs(60);
const LINES_MAX: u64 = 20;

pub struct Repeats {
    period: Duration,
    /// The number of statements in the program bounds this map.
    counts: Arc<Mutex<HashMap<Identifier, Count>>>,
}

struct Count {
    since: Instant,
    warnings: u64,
}

impl Default for Repeats {
    fn default() -> Repeats {
        Repeats { period: PERIOD, counts: Arc::default() }
    }
}

impl<S: Subscriber> Layer<S> for Repeats {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        // The summaries of all statements come from one statement in this module.
        if *metadata.level() != Level::WARN || metadata.target() == module_path!() {
            return true;
        }
        let (now, mut counts) = (Instant::now(), self.counts.lock());
        let count = counts.entry(metadata.callsite()).or_insert(Count { since: now, warnings: 0 });
        // A period with dropped warnings ends with its summary.
        if count.warnings <= LINES_MAX && now >= count.since + self.period {
            *count = Count { since: now, warnings: 0 };
        }
        if count.warnings == LINES_MAX && !self.summarise_at(count.since + self.period, event) {
            return false;
        }
        count.warnings += 1;
        count.warnings <= LINES_MAX
    }
}

impl Repeats {
    /// Starts a thread that reports the dropped warnings at `end`, so that an idle mount needs no timer. Returns whether
    /// the thread has started.
    fn summarise_at(&self, end: Instant, example: &Event<'_>) -> bool {
        let mut like = String::new();
        example.record(&mut |field: &tracing::field::Field, value: &dyn std::fmt::Debug| {
            if field.name() == "message" {
                like = format!("{value:?}");
            }
        });
        let (counts, statement) = (self.counts.clone(), example.metadata().callsite());
        let summarise = move || {
            std::thread::sleep(end.saturating_duration_since(Instant::now()));
            let count = counts.lock().remove(&statement).map_or(0, |count| count.warnings - LINES_MAX);
            tracing::warn!(count, like, "left repeated warnings out of the log");
        };
        std::thread::Builder::new().name("log-summary".into()).spawn(summarise).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tracing_subscriber::layer::SubscriberExt;
    use tracing_subscriber::util::SubscriberInitExt;

    use super::*;

    /// The summary comes from another thread, so this test needs the global subscriber.
    #[test]
    fn repeated_warnings_are_summarised_and_errors_are_kept() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let filter = format!("off,repeating=warn,{}=warn", module_path!().trim_end_matches("::tests"));
        let lines = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false);
        let repeats = Repeats { period: Duration::from_secs(3), ..Repeats::default() };
        lines.with_writer(log.reopen().unwrap()).finish().with(repeats).init();
        let count = |text: &str| fs::read_to_string(log.path()).unwrap().matches(text).count() as u64;
        let fail = || tracing::warn!(target: "repeating", error = "no space", "operation failed");

        (0..1000).for_each(|_| fail());
        (0..100).for_each(|_| tracing::error!(target: "repeating", "lost data"));
        tracing::warn!(target: "repeating", "another warning");
        assert_eq!(["no space", "lost data", "another warning"].map(count), [LINES_MAX, 100, 1]);

        let end = Instant::now() + Duration::from_secs(60);
        while count(r#"count=980 like="operation failed""#) == 0 {
            assert!(Instant::now() < end, "{}", fs::read_to_string(log.path()).unwrap());
            std::thread::sleep(Duration::from_millis(20));
        }
        fail();
        assert_eq!(count("no space"), LINES_MAX + 1);
    }
}
