//! Headless Chromium, driven by the DevTools protocol over a pair of pipes.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::bed::DEADLINE;

/// The host rule keeps Chromium's own services from resolving any name.
const FLAGS: [&str; 10] = [
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
];

pub struct Browser {
    child: Child,
    messages: Receiver<Value>,
    last_id: u64,
    /// The tab's session.
    session: Option<Value>,
    /// Chromium has cancelled a request because a network interface of this machine appeared or disappeared.
    needs_reload: bool,
    /// Errors and warnings in the browser's console, uncaught exceptions, and dialogs.
    pub errors: Vec<String>,
}

impl Browser {
    pub fn start(profile: &Path) -> Browser {
        // Chromium reads from descriptor 3 and writes to descriptor 4.
        let mut command = Command::new("sh");
        command.args(["-c", r#"exec chromium "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#, "sh"]).args(FLAGS);
        command.arg(format!("--user-data-dir={}", profile.display()));
        command.env("XDG_CONFIG_HOME", profile).env("XDG_CACHE_HOME", profile);
        command.args(rustix::process::geteuid().is_root().then_some("--no-sandbox"));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (output, (sender, messages)) = (BufReader::new(child.stdout.take().unwrap()), channel());
        std::thread::spawn(move || {
            let mut parsed = output.split(0).map_while(|message| serde_json::from_slice::<Value>(&message.ok()?).ok());
            parsed.try_for_each(|message| sender.send(message)).is_ok()
        });
        let mut browser =
            Browser { child, messages, last_id: 0, session: None, needs_reload: false, errors: Vec::new() };
        let target = browser.call("Target.createTarget", json!({"url": "about:blank"}));
        let attached = browser.call("Target.attachToTarget", json!({"targetId": target["targetId"], "flatten": true}));
        browser.session = Some(attached["sessionId"].clone());
        for method in ["Page.enable", "Runtime.enable", "Log.enable"] {
            browser.call(method, json!({}));
        }
        browser
    }

    fn try_call(&mut self, method: &str, params: Value) -> Result<Value, Value> {
        self.last_id += 1;
        let mut request = json!({"id": self.last_id, "method": method, "params": params});
        if let Some(session) = &self.session {
            request["sessionId"] = session.clone();
        }
        // If Chromium has gone, the missing reply reports it.
        let _ = self.child.stdin.as_mut().unwrap().write_all(format!("{request}\0").as_bytes());
        loop {
            let message = self.messages.recv_timeout(DEADLINE);
            let message = message.unwrap_or_else(|error| panic!("{method}: {error}; is `chromium` installed?"));
            if message["id"] == self.last_id {
                return message.get("result").cloned().ok_or(message);
            }
            let is_error = match message["method"].as_str().unwrap_or_default() {
                "Log.entryAdded" => matches!(message["params"]["entry"]["level"].as_str(), Some("error" | "warning")),
                "Runtime.exceptionThrown" | "Runtime.consoleAPICalled" | "Page.javascriptDialogOpening" => true,
                _ => false,
            };
            if message["params"]["entry"]["text"].as_str().is_some_and(|text| text.ends_with("ERR_NETWORK_CHANGED")) {
                self.needs_reload = true;
            } else if is_error {
                self.errors.push(message["params"].to_string());
            }
        }
    }

    pub fn call(&mut self, method: &str, params: Value) -> Value {
        self.try_call(method, params).unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    pub fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({"url": url}));
    }

    /// The value of a JavaScript expression; null if it throws or the page is being replaced.
    pub fn eval(&mut self, expression: &str) -> Value {
        let params = json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        self.try_call("Runtime.evaluate", params).map_or(Value::Null, |reply| reply["result"]["value"].clone())
    }

    #[track_caller]
    pub fn wait_for(&mut self, condition: &str) {
        let end = Instant::now() + DEADLINE;
        while self.eval(&format!("Boolean({condition})")) != true {
            if Instant::now() > end {
                let page = self.eval("document.body.innerText");
                panic!("never true: {condition}\npage: {page}\nerrors: {:?}", self.errors);
            }
            if std::mem::take(&mut self.needs_reload) {
                self.call("Page.reload", json!({}));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Waits until the page shows all of these texts.
    #[track_caller]
    pub fn wait_for_text(&mut self, texts: &[&str]) {
        self.wait_for(&format!("{}.every((text) => document.body.textContent.includes(text))", json!(texts)));
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Chromium shuts down with all its processes when the pipe closes.
        drop(self.child.stdin.take());
        let end = Instant::now() + Duration::from_secs(10);
        while matches!(self.child.try_wait(), Ok(None)) && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(20));
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
