//! `dfs backup full init`: creates a repository and its signing secret.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use dfs_backup::{Location, Repository, SigningSecret};
use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::operands::mounts;
use dfs_cli::text::{escape, quote_path};

use super::Repo;

pub async fn run(context: &Context, repo: &Repo) -> Result {
    let (mut config, path) = (repo.access()?, &repo.repository);
    let writable = Some(path).filter(|path| config.secret.is_none() && path.is_file());
    let writable = writable.and_then(|path| File::options().read(true).write(true).open(path).ok());
    config.secret = config.secret.or_else(|| writable.is_some().then(SigningSecret::generate));
    // The file changes last, because a new secret would lock it out of an existing repository.
    Repository::init(&config, context.config()?.cluster).await?;
    match (config.secret, writable) {
        (Some(secret), Some(file)) => {
            let hint = "the signing secret was not saved; empty the new repository, and repeat the command";
            add_secret(&file, &secret).map_err(|error| Failure::local(path, &error).hint(hint))?;
            context.out.note(format!(
                "added `signing_secret` to {}; keep the file private, and replace its copies",
                quote_path(path)
            ));
        }
        (Some(_), None) => {}
        (None, _) => context.out.warning(format!(
            "cannot add `signing_secret` to {}, so a store that knows `recipients` can forge backups; set it to 32 or \
             more random characters, and create another repository",
            quote_path(path)
        )),
    }
    if matches!(&config.location, Location::Folder(dir) if dir.canonicalize().is_ok_and(|dir| mounts::is_mounted(&dir)))
    {
        context.out.warning("the folder is on a dfs mount; a backup inside its own cluster is lost with the cluster");
    }
    context.out.note(format!("created a repository at {}", escape(&config.location.to_string())));
    Ok(())
}

/// The line must precede all tables. Writing in place keeps the file's owner, permissions and links.
fn add_secret(file: &File, secret: &SigningSecret) -> io::Result<()> {
    let old = io::read_to_string(file)?;
    let new = format!("signing_secret = \"{}\"\n{}", secret.0, old.trim_start_matches('\u{feff}'));
    // A full disk fails here, while the contents are still valid.
    file.write_all_at(&b"\n".repeat(new.len() - old.len()), old.len() as u64)?;
    file.write_all_at(new.as_bytes(), 0)?;
    file.sync_all()
}
