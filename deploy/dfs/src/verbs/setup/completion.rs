use clap_complete::Shell;
use dfs_cli::context::Context;
use dfs_cli::error::Result;

/// Print a shell completion script
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:
  source <(dfs completion bash)
  dfs completion zsh > ~/.zfunc/_dfs
  dfs completion fish > ~/.config/fish/completions/dfs.fish")]
pub struct Args {
    /// The shell that will load the script
    #[arg(ignore_case = true)]
    shell: Shell,
}

pub fn run(context: &Context, args: Args) -> Result {
    // The generator panics if a write fails, as it does on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut crate::args::command(), "dfs", &mut script);
    context.out.bytes(&script)
}
