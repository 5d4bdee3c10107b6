//! Snapshots, quotas, backups and certificates in the console and in the metrics.

use std::fs;
use std::time::Duration;

use dfs_cluster::Cluster;
use dfs_rpc::pki::Authority;

use super::browser::Browser;
use super::{DIRECTORY, Site, screen, wait_until};
use crate::bed::{Bed, DEADLINE};

const DAY_S: u64 = 86_400;
const BACKUPS: &str = "<img src=x onerror=alert(4)>";

/// Restarts a node with a certificate that is valid for `days`.
fn shorten(cluster: &Cluster, node: &str, days: u64) {
    let lifetime = Some(Duration::from_secs(days * DAY_S));
    let authority = Authority::load(&cluster.dir().join("pki")).unwrap().with_lifetime(lifetime);
    let path = cluster.dir().join(node).join(format!("{node}.pem"));
    fs::write(&path, authority.renew(&fs::read_to_string(&path).unwrap()).unwrap().unwrap()).unwrap();
    cluster.stop(node).unwrap();
    cluster.start(node).unwrap();
}

fn metric(site: &Site, series: &str) -> Option<f64> {
    let page = site.request("GET", "/metrics", "localhost", "").1;
    page.lines().find_map(|line| line.strip_prefix(series)?.rsplit(' ').next()?.parse().ok())
}

fn days_left(site: &Site, series: &str) -> Option<f64> {
    let end_s = metric(site, series).filter(|end_s| *end_s > 0.0)?;
    Some(((end_s - dfs_rpc::since_1970().as_secs_f64()) / DAY_S as f64).round())
}

#[test]
fn the_console_and_the_metrics_show_snapshots_quotas_backups_and_certificates() {
    let bed = Bed::start_with_default_mounts(3, 3, 0, &[]);
    let cluster = &bed.cluster;
    let (team, input) = (format!("/{DIRECTORY}"), bed.dir.path().join("input"));
    fs::create_dir_all(input.join(DIRECTORY)).unwrap();
    fs::write(input.join(DIRECTORY).join("file"), vec![7; 950 << 10]).unwrap();
    cluster.run(["put", input.join(DIRECTORY).to_str().unwrap(), "/team"]).unwrap();
    cluster.run(["mkdir", "/empty"]).unwrap();
    cluster.run(["quota", "set", "/empty", "--files", "1000"]).unwrap();
    cluster.run(["quota", "set", "/team", "--bytes", "1M"]).unwrap();
    cluster.run(["quota", "set", "/team", "--count-owners"]).unwrap();
    cluster.run(["mv", "/team", &team]).unwrap();
    cluster.run(["snapshot", "create", "monday"]).unwrap();

    cluster.run(["snapshot", "schedule", &team, "--hourly", "24", "--weekly", "4"]).unwrap();
    let leader = cluster.leader(DEADLINE).unwrap();
    let follower = cluster.namenodes().into_iter().find(|name| *name != leader).unwrap();
    shorten(cluster, &follower, 2);
    let (site, browser) = (Site::of(cluster, &follower), &mut Browser::start(&bed.dir.path().join("browser")));
    browser.call("Emulation.setDeviceMetricsOverride", screen(1280));
    browser.open(&site.link);
    browser.wait_for_text(&["Log out"]);
    let listing =
        "fetch('api/files?path=/.snapshots', {headers: {Authorization: `Bearer ${localStorage['dfs.session']}`}})";
    let names = browser.eval(&format!("{listing}.then((reply) => reply.json()).then((page) => page.entries[0]?.name)"));
    assert_eq!(names, "monday");
    site.show(browser, "files/.snapshots/monday", &[DIRECTORY, "empty"]);
    site.show(browser, "backups", &["The cluster has no backup"]);

    cluster.run(["backup", "create", bed.dir.path().join(BACKUPS).to_str().unwrap()]).unwrap();
    cluster.run(["cluster", "key", "visitor", "--expires", "1d"]).unwrap();
    for (name, lifetime) in [("retired", "5d"), ("laptop", "20d")] {
        fs::write(cluster.dir().join("pki/lifetime"), lifetime).unwrap();
        cluster.run(["cluster", "key", name]).unwrap();
    }
    cluster.run(["cluster", "revoke", "retired"]).unwrap();
    shorten(cluster, "dn1", 400);

    // Neither the temporary key nor the revoked one counts.
    let of_role = |role: &str| format!("dfs_cluster_certificate_expiry_timestamp_seconds{{role=\"{role}\"}}");
    wait_until("the leader exports the certificates, quotas and backups", || {
        let site = Site::of(cluster, &cluster.leader(DEADLINE).unwrap());
        let days = ["client", "datanode", "admin"].map(|role| days_left(&site, &of_role(role)));
        let counts = ["dfs_cluster_quotas", "dfs_cluster_backups", "dfs_quota_limit_bytes", "dfs_quota_limit_files"];
        assert!(!site.request("GET", "/metrics", "localhost", "").1.contains("alert("), "a label names a file");
        days == [Some(20.0), Some(400.0), None]
            && counts.map(|series| metric(&site, series)) == [2.0, 1.0, 1_048_576.0, 1000.0].map(Some)
    });
    assert_eq!(days_left(&site, "dfs_namenode_certificate_expiry_timestamp_seconds"), Some(2.0));

    for width in [1280, 375] {
        browser.call("Emulation.setDeviceMetricsOverride", screen(width));
        site.show(browser, "quotas", &[&team, "nearly full", "950 KiB of 1 MiB", "/empty", "1 of 1,000", "user 0"]);
        site.show(browser, "snapshots", &[&team, "24 hourly, 4 weekly", "by its schedule", "monday"]);
        site.show(browser, "backups", &[BACKUPS, "complete", "of at most 256"]);
        site.show(browser, "certificates", &["2 certificates expired or", "laptop", "visitor", "dn1", "400 days"]);
    }
    let rows = site.api("certificates")["certificates"].as_array().unwrap().clone();
    assert_eq!((rows[0]["name"].as_str(), rows.len()), (Some(follower.as_str()), 4));
    for page in ["quotas", "snapshots", "backups", "certificates"] {
        let text = site.api(page).to_string();
        assert!(
            ["alert(", "empty", "laptop", "monday"].iter().all(|name| !text.contains(name)),
            "without a login: {text}"
        );
    }
    assert_eq!(browser.errors, [""; 0]);
}
