//! Runs a command, and repeats it for each metadata group if it covers them all.

use dfs_cli::cluster_status;
use dfs_cli::context::Context;
use dfs_cli::error::{Exit, Failure, Result, Tally};
use dfs_cli::groups::{Coverage, LIST_DEADLINE, list};
use dfs_client::api::groups::group_of;
use dfs_client::{Dfs, Options};

use crate::verbs::Verb;

/// `again` parses the command line once more.
pub async fn run(context: &Context, verb: Verb, again: &dyn Fn() -> Result<Verb>) -> Result {
    let (coverage, brief) = (verb.coverage(), || Options { op_deadline: LIST_DEADLINE, ..Options::default() });
    let first = Box::pin(verb.run(context)).await;
    // A command that has printed a bad verdict continues with the other groups.
    let has_answered = first.is_ok() || first == Err(Failure::silent(Exit::Failed));
    let covers_all = matches!(coverage, Coverage::Each | Coverage::EachWithoutLeader) && !context.is_about_one_tree();
    let Some(config) = context.loaded_config().filter(|_| has_answered && covers_all) else { return first };
    let groups = match list(config, if first.is_ok() { Options::default() } else { brief() }).await {
        Ok(groups) => groups,
        Err(failure) => return first.and(Err(failure.at("cannot list the metadata groups"))),
    };
    let mut tally = Tally::default();
    context.out.keep_going(&mut tally, first)?;
    for config in groups {
        let group = group_of(&config);
        context.out.flush()?;
        context.out.note(format!("metadata group {group}:"));
        let own = context.for_group(config);
        let done = async {
            // Some requests would wait ten minutes for a leader.
            if coverage == Coverage::Each {
                let options = Options { op_deadline: cluster_status::DEADLINE, ..Options::default() };
                Dfs::connect(&own.config()?, options).await?.admin().leader().await?;
            }
            Box::pin(again()?.run(&own)).await
        };
        let done = done.await.and(own.out.flush());
        own.out.keep_going(&mut tally, done.map_err(|failure| failure.at(format!("group {group}"))))?;
    }
    tally.end()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    /// The commands, and the modules that parse, describe and run them. All other modules are shared.
    const ABOVE_SHARED: [&str; 7] = ["args.rs", "dispatch.rs", "help.rs", "lib.rs", "main.rs", "verbs", "verbs.rs"];

    fn imports_verbs(line: &str) -> bool {
        let code = line.trim_start();
        !code.starts_with("//") && (code.contains("verbs::") || (code.starts_with("use ") && code.contains("verbs")))
    }

    #[test]
    fn no_shared_module_imports_the_commands() {
        let sources = ["src", "../../client/cli/src"].map(|source| Path::new(env!("CARGO_MANIFEST_DIR")).join(source));
        let mut pending = sources.to_vec();
        while let Some(path) = pending.pop() {
            if ABOVE_SHARED.iter().any(|name| sources.iter().any(|source| path == source.join(name))) {
                continue;
            }
            if path.is_dir() {
                pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).unwrap();
                assert_eq!(text.lines().find(|line| imports_verbs(line)), None, "{}", path.display());
            }
        }
    }
}
