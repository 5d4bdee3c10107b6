//! The process's metrics: handles for events, and a fresh sample of state for each scrape.
//!
//! A handle records only if it was created after `install`. Sampled state is not kept between scrapes.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use metrics::{Counter, Gauge, Histogram, Key, Label, Level, Metadata, Recorder};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use parking_lot::Mutex;

/// Upper bounds of every histogram, in seconds.
const BUCKETS: [f64; 14] = [5e-5, 1e-4, 2.5e-4, 5e-4, 1e-3, 2.5e-3, 5e-3, 0.01, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0];

/// The exporter keeps each observation until it is sorted into a bucket. This bounds how long, scraped or not.
const UPKEEP: Duration = Duration::from_secs(2);

const METADATA: Metadata<'static> = Metadata::new("dfs", Level::INFO, None);

static RECORDER: OnceLock<PrometheusRecorder> = OnceLock::new();

type Sampler = Box<dyn Fn(&Sample) + Send>;

static SAMPLERS: Mutex<Vec<Sampler>> = Mutex::new(Vec::new());

/// Calls `sampler` at every scrape, for state that the role's `Probe` cannot reach. It must not block.
pub fn on_scrape(sampler: impl Fn(&Sample) + Send + 'static) {
    if RECORDER.get().is_some() {
        SAMPLERS.lock().push(Box::new(sampler));
    }
}

/// Turns recording on. Handles that were made earlier, or in a process that never calls this, do nothing.
pub fn install() {
    RECORDER.get_or_init(|| {
        let recorder = PrometheusBuilder::new().set_buckets(&BUCKETS).expect("there are buckets").build_recorder();
        let handle = recorder.handle();
        let upkeep = move || {
            loop {
                std::thread::sleep(UPKEEP);
                handle.run_upkeep();
            }
        };
        std::thread::Builder::new().name("metrics".into()).spawn(upkeep).expect("a thread can be started");
        recorder
    });
}

/// Everything that the handles have recorded, in the Prometheus text format.
pub(crate) fn render() -> String {
    RECORDER.get().map_or_else(String::new, |recorder| recorder.handle().render())
}

fn key(name: &'static str, labels: &[(&'static str, &str)]) -> Key {
    // The exporter takes a backslash in a value for the start of an escape.
    let labels = labels.iter().map(|(name, value)| Label::new(*name, value.replace('\\', "\\\\")));
    Key::from_parts(name, labels.collect::<Vec<_>>())
}

fn counter_in(
    to: &PrometheusRecorder,
    name: &'static str,
    help: &'static str,
    labels: &[(&'static str, &str)],
) -> Counter {
    to.describe_counter(name.into(), None, help.into());
    to.register_counter(&key(name, labels), &METADATA)
}

fn gauge_in(to: &PrometheusRecorder, name: &'static str, help: &'static str, labels: &[(&'static str, &str)]) -> Gauge {
    to.describe_gauge(name.into(), None, help.into());
    to.register_gauge(&key(name, labels), &METADATA)
}

/// Registers a counter. Keep the handle: this allocates and takes a lock.
pub fn counter(name: &'static str, help: &'static str, labels: &[(&'static str, &str)]) -> Counter {
    RECORDER.get().map_or_else(Counter::noop, |recorder| counter_in(recorder, name, help, labels))
}

/// As [`counter`], for a gauge.
pub fn gauge(name: &'static str, help: &'static str, labels: &[(&'static str, &str)]) -> Gauge {
    RECORDER.get().map_or_else(Gauge::noop, |recorder| gauge_in(recorder, name, help, labels))
}

/// As [`counter`], for a histogram of seconds.
pub fn histogram(name: &'static str, help: &'static str, labels: &[(&'static str, &str)]) -> Histogram {
    RECORDER.get().map_or_else(Histogram::noop, |recorder| {
        recorder.describe_histogram(name.into(), None, help.into());
        recorder.register_histogram(&key(name, labels), &METADATA)
    })
}

/// The state of a process at one scrape. It starts empty, so the series of a removed datanode or of a former leader
/// disappear with the next scrape.
#[derive(Clone)]
pub struct Sample(Arc<PrometheusRecorder>, Option<(&'static str, String)>);

impl Sample {
    pub(crate) fn new() -> Sample {
        let sample = Sample(Arc::new(PrometheusBuilder::new().build_recorder()), None);
        SAMPLERS.lock().iter().for_each(|sampler| sampler(&sample));
        sample
    }

    /// A handle to the same sample that adds this label to every series.
    pub fn with_label(&self, key: &'static str, value: String) -> Sample {
        Sample(self.0.clone(), Some((key, value)))
    }

    fn all_labels<'a>(&'a self, labels: &[(&'static str, &'a str)]) -> Vec<(&'static str, &'a str)> {
        labels.iter().copied().chain(self.1.as_ref().map(|(key, value)| (*key, value.as_str()))).collect()
    }

    pub fn gauge(&self, name: &'static str, help: &'static str, labels: &[(&'static str, &str)], value: f64) {
        gauge_in(&self.0, name, help, &self.all_labels(labels)).set(value);
    }

    /// A gauge without labels whose value is a count or a size.
    pub fn level(&self, name: &'static str, help: &'static str, value: u64) {
        self.gauge(name, help, &[], value as f64);
    }

    /// A total that the role keeps itself.
    pub fn counter(&self, name: &'static str, help: &'static str, labels: &[(&'static str, &str)], value: u64) {
        counter_in(&self.0, name, help, &self.all_labels(labels)).absolute(value);
    }

    pub(crate) fn render(&self) -> String {
        self.0.handle().render()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_keeps_quotes_backslashes_and_newlines_as_text() {
        let sample = Sample::new();
        sample.gauge("size", "Size.", &[("path", "a\\\"} 1\nb")], 2.0);
        assert!(sample.render().contains(r#"size{path="a\\\"} 1\nb"} 2"#), "{}", sample.render());
    }
}
