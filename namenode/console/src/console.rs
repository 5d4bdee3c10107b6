//! Ties the source, the record and the logins together, and answers requests for pages.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::internal::{CLEAR_LOSSES, loss_warning};
use dfs_proto::msg::console::{ConsoleReply, ConsoleRequest};
use dfs_proto::{ErrorKind, NodeId, WireError};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tracing::{debug, info};

use crate::history::STEP_MS;
use crate::http::Site;
use crate::inventory::{self, Certificate, Quotas};
use crate::login::{Logins, TOKEN_LIFETIME};
use crate::record::Record;
use crate::source::{HealthInput, HealthRules, Observation, Reason, Source};
use crate::{files, map, pages};

/// The pages that browsers may ask for.
pub const PAGES: [&str; 12] = [
    "overview",
    "history",
    "map",
    "nodes",
    "clients",
    "jobs",
    "events",
    "files",
    "quotas",
    "snapshots",
    "backups",
    "certificates",
];
/// The pages that the namenodes ask each other for.
const FEED: &str = "feed";
const OWN_CERTIFICATE: &str = "own-certificate";

const TICK: Duration = Duration::from_secs(1);
const OBSERVATION_TTL: Duration = Duration::from_millis(100);
const HEALTH_TTL: Duration = Duration::from_millis(500);
/// For the pages that read every key record or every quota.
const INVENTORY_TTL: Duration = Duration::from_secs(1);
/// Pages that are built at the same time, however many browsers ask.
const PARALLEL_PAGES: usize = 4;

/// A value that all requests share for a moment.
struct Cached<T>(tokio::sync::Mutex<Option<(Instant, Arc<T>)>>);

impl<T> Cached<T> {
    fn new() -> Cached<T> {
        Cached(tokio::sync::Mutex::new(None))
    }

    async fn get(
        &self,
        ttl: Duration,
        fetch: impl Future<Output = Result<Arc<T>, WireError>>,
    ) -> Result<Arc<T>, WireError> {
        let mut slot = self.0.lock().await;
        if let Some((_, value)) = slot.as_ref().filter(|(fetched, _)| fetched.elapsed() < ttl) {
            return Ok(value.clone());
        }
        let value = fetch.await?;
        *slot = Some((Instant::now(), value.clone()));
        Ok(value)
    }
}

pub struct Console {
    source: Box<dyn Source>,
    rules: HealthRules,
    /// `None` if this namenode serves no HTTP. It still records, and answers the other namenodes while it leads.
    pub(crate) site: Option<Site>,
    pub(crate) logins: Mutex<Logins>,
    record: Mutex<Record>,
    observation: Cached<Observation>,
    health: Cached<(HealthInput, Vec<Reason>)>,
    certificates: Cached<Vec<Certificate>>,
    quotas: Cached<Quotas>,
    building: Semaphore,
}

/// The raw value of a key in a query string.
fn parameter<'a>(query: &'a str, key: &str) -> Option<&'a str> {
    query.split('&').find_map(|pair| pair.strip_prefix(key)?.strip_prefix('='))
}

fn after(query: &str) -> Result<u64, WireError> {
    let parsed = parameter(query, "after").map_or(Ok(0), str::parse);
    parsed.map_err(|_| WireError::new(ErrorKind::InvalidArgument, "`after` must be the `next` of an earlier page."))
}

impl Console {
    pub fn new(source: Box<dyn Source>, rules: HealthRules, site: Option<Site>) -> Console {
        Console {
            source,
            rules,
            site,
            logins: Mutex::default(),
            record: Mutex::default(),
            observation: Cached::new(),
            health: Cached::new(),
            certificates: Cached::new(),
            quotas: Cached::new(),
            building: Semaphore::new(PARALLEL_PAGES),
        }
    }

    /// Keeps the record up to date until the future is dropped.
    pub async fn run(&self) {
        let observe = async {
            loop {
                if let Err(error) = self.observe().await {
                    debug!(%error, "the console could not observe the cluster");
                }
                tokio::time::sleep(TICK).await;
            }
        };
        let exchange = async {
            loop {
                tokio::time::sleep(Duration::from_millis(STEP_MS / 2)).await;
                let Ok(seen) = self.observe().await else { continue };
                let peers = seen.namenodes.iter().filter(|peer| peer.reachable && peer.node != seen.activity.from);
                let pulls: Vec<_> = peers.map(|peer| self.pull(peer.node, seen.at_ms)).collect();
                futures::future::join_all(pulls).await;
            }
        };
        tokio::join!(observe, exchange);
    }

    /// Merges another namenode's history and events. One that runs an older program refuses.
    async fn pull(&self, peer: NodeId, now_ms: u64) {
        let query = format!("after={}", self.record.lock().cursor(peer));
        let request = ConsoleRequest::Page { page: FEED.to_owned(), query, logged_in: false };
        if let Ok(ConsoleReply::Json(text)) = self.source.ask(peer, request).await
            && let Ok(feed) = serde_json::from_str(&text)
        {
            self.record.lock().merge(peer, feed, now_ms);
        }
    }

    /// Answers a request from the meta plane. The caller has checked the role of the certificate `from`.
    pub async fn answer(&self, from: NodeId, request: ConsoleRequest) -> Result<ConsoleReply, WireError> {
        match request {
            ConsoleRequest::Login => {
                let off = || WireError::new(ErrorKind::NotSupported, "it serves no HTTP; see `http_listen`");
                let site = self.site.as_ref().ok_or_else(off)?;
                let token = self.logins.lock().token(from, Instant::now());
                info!(target: "audit", certificate = %from, "console login link issued");
                let host = site.hosts.first().cloned();
                let valid_s = TOKEN_LIFETIME.as_secs();
                Ok(ConsoleReply::Login { addr: site.addr, host, https: site.https, token, valid_s })
            }
            ConsoleRequest::Page { page, query, logged_in } => {
                Ok(ConsoleReply::Json(self.build(&page, &query, logged_in).await?.to_string()))
            }
        }
    }

    pub(crate) fn is_logged_in(&self, session: &str) -> bool {
        let holder = self.logins.lock().holder(session, Instant::now());
        holder.is_some_and(|holder| !self.source.is_revoked(holder))
    }

    /// The leader's JSON for a page, or this namenode's own if the leader does not provide it.
    pub(crate) async fn page(&self, page: &str, query: &str, logged_in: bool) -> Result<String, WireError> {
        if let Some(leader) = self.source.other_leader() {
            let request = ConsoleRequest::Page { page: page.to_owned(), query: query.to_owned(), logged_in };
            match self.source.ask(leader, request).await {
                Ok(ConsoleReply::Json(text)) => return Ok(text),
                other => debug!(page, error = ?other.err(), "the leader did not provide a console page"),
            }
        }
        Ok(self.build(page, query, logged_in).await?.to_string())
    }

    async fn observe(&self) -> Result<Arc<Observation>, WireError> {
        let fetch = async {
            let seen = Arc::new(self.source.observe().await?);
            self.record.lock().take_in(&seen);
            Ok(seen)
        };
        self.observation.get(OBSERVATION_TTL, fetch).await
    }

    async fn health(&self, seen: &Observation) -> Result<Arc<(HealthInput, Vec<Reason>)>, WireError> {
        let fetch = async {
            let input = self.source.health().await?;
            let named = seen.datanodes.iter().filter(|node| node.report.is_some());
            let mut reasons = (self.rules)(&input, &named.map(|node| (node.node, node.name())).collect());
            reasons.extend(self.source.losses().await.unwrap_or_default().iter().map(|lost| Reason {
                level: "HEALTH_WARN",
                text: loss_warning(&lost.description, lost.count),
                command: CLEAR_LOSSES.to_owned(),
                if_lost: None,
            }));
            Ok(Arc::new((input, reasons)))
        };
        self.health.get(HEALTH_TTL, fetch).await
    }

    async fn build(&self, page: &str, query: &str, logged_in: bool) -> Result<Value, WireError> {
        let _turn = self.building.acquire().await;
        let seen = self.observe().await?;
        Ok(match page {
            "overview" => {
                let health = self.health(&seen).await?;
                pages::overview(&seen, &health.0, &health.1)
            }
            "nodes" => {
                let health = self.health(&seen).await?;
                pages::nodes(&seen, &health.0, &self.record.lock())
            }
            "clients" => match self.source.sessions().await {
                Ok(sessions) => {
                    let record = self.record.lock();
                    pages::clients(&seen, record.earlier().unwrap_or(&seen), &sessions, logged_in)
                }
                Err(_) => json!({"clients": null}),
            },
            "files" if logged_in => self.files(&seen, query).await?,
            "files" => return Err(WireError::new(ErrorKind::AccessDenied, "Log in with `dfs console` first.")),
            "quotas" => {
                let fetch = async { self.source.quotas().await.map(Arc::new) };
                inventory::quotas(&*self.quotas.get(INVENTORY_TTL, fetch).await?, logged_in)
            }
            "snapshots" => inventory::snapshots(&seen, &self.source.snapshots().await?, logged_in),
            "backups" => inventory::backups(&seen, &self.source.backups().await?, logged_in),
            "certificates" => inventory::certificates(&seen, self.all_certificates(&seen).await?, logged_in),
            OWN_CERTIFICATE => json!(self.known_certificates().await?.iter().find(|one| one.id == seen.activity.from)),
            _ => recorded(page, query, &seen, &self.record.lock())?,
        })
    }

    async fn known_certificates(&self) -> Result<Arc<Vec<Certificate>>, WireError> {
        self.certificates.get(INVENTORY_TTL, async { self.source.certificates().await.map(Arc::new) }).await
    }

    /// Adds the certificates of the other namenodes. One that is down or runs an older program is left out.
    async fn all_certificates(&self, seen: &Observation) -> Result<Vec<Certificate>, WireError> {
        let mut all = self.known_certificates().await?.to_vec();
        let request = ConsoleRequest::Page { page: OWN_CERTIFICATE.to_owned(), query: String::new(), logged_in: false };
        let peers = seen.namenodes.iter().filter(|peer| peer.reachable && peer.node != seen.activity.from);
        let asked: Vec<_> = peers.map(|peer| self.source.ask(peer.node, request.clone())).collect();
        for reply in futures::future::join_all(asked).await {
            if let Ok(ConsoleReply::Json(text)) = reply {
                all.extend(serde_json::from_str::<Certificate>(&text).ok());
            }
        }
        Ok(all)
    }

    async fn files(&self, seen: &Observation, query: &str) -> Result<Value, WireError> {
        let after = after(query)?;
        Ok(match files::parse_path(parameter(query, "path").unwrap_or_default()) {
            Ok(names) => {
                let found = self.source.browse(names.clone(), after).await.map_err(|error| match error.kind {
                    ErrorKind::NotFound => "No such file or directory.".to_owned(),
                    _ => format!("This path cannot be shown: {error}."),
                });
                files::page(seen, &names, after, found)
            }
            Err(problem) => files::page(seen, &[], after, Err(problem)),
        })
    }
}

/// The pages that need only the observation and the record.
fn recorded(page: &str, query: &str, seen: &Observation, record: &Record) -> Result<Value, WireError> {
    Ok(match page {
        "map" => map::map(seen, record),
        "jobs" => pages::jobs(seen, record),
        "events" => json!({"events": record.log.oldest_first().rev().collect::<Vec<_>>()}),
        "history" => json!({"now_ms": seen.at_ms, "step_ms": STEP_MS, "samples": record.history.since(0)}),
        FEED => json!(record.feed(seen, after(query)?)),
        _ => return Err(WireError::new(ErrorKind::NotFound, "There is no such page.")),
    })
}
