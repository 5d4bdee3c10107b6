//! Users, the names of keys, and a mount that was cut off.

use std::process::Command;

use super::browser::Browser;
use super::{Site, screen, wait_until};
use crate::bed::{Bed, SHORT_LEASE, program};

#[test]
fn the_console_names_users_keys_and_a_mount_that_was_cut_off_only_after_a_login() {
    let bed = Bed::start(1, 3, &[SHORT_LEASE]);
    let (cluster, point) = (&bed.cluster, bed.mount().to_str().unwrap().to_owned());
    cluster.run(["cluster", "key", "laptop"]).unwrap();
    cluster.run(["limit", "set", "--key", "laptop", "--ops", "500"]).unwrap();
    let site = Site::of(cluster, "nn1");
    let browser = &mut Browser::start(&bed.dir.path().join("browser"));
    browser.call("Emulation.setDeviceMetricsOverride", screen(1280));
    browser.open(&site.link);
    browser.wait_for_text(&["HEALTH_"]);

    // It keeps its session until its input is closed.
    let mut command = Command::new(program());
    command.arg("--cluster").arg(cluster.dir().join("laptop/cluster.toml")).args(["lock", "/lock", "--", "cat"]);
    let mut running = command.stdin(std::process::Stdio::piped()).spawn().unwrap();
    site.show(browser, "clients", &["Users", "root", "limited", "laptop"]);
    wait_until("the command's session is listed", || {
        Site::of(cluster, "nn1").private_api("clients")["clients"].to_string().contains(r#""key":"laptop""#)
    });
    assert!(!site.api("clients").to_string().contains("laptop"));
    assert!(running.wait().unwrap().success());

    cluster.kill("m1").unwrap();
    wait_until("the mount's end is logged", || site.api("events").to_string().contains("was cut off"));
    assert!(["events", "map"].iter().all(|page| !site.api(page).to_string().contains(&point)));
    site.show(browser, "events", &["A mount was cut off", &point]);
    assert_eq!(browser.errors, [""; 0]);
}
