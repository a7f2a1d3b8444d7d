//! Shell completions and manual pages. Both are generated from the definition of the command line,
//! so that they describe this version.

use std::path::Path;

use clap::CommandFactory as _;
use clap_complete::Shell;

use super::{Cli, CommandResult};

/// Prints the completion script of `shell`.
pub(super) fn completions(shell: Shell) -> CommandResult {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "meridian", &mut script);
    print_stdout!("{}", String::from_utf8_lossy(&script).trim_end());
    Ok(())
}

/// Writes a page for each command into `folder`, in the format of `man`.
pub(super) fn pages(folder: &Path) -> CommandResult {
    std::fs::create_dir_all(folder)
        .and_then(|()| clap_mangen::generate_to(Cli::command(), folder))
        .map_err(|error| format!("{}: {error}", folder.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_that_help_lists_has_a_page() {
        let folder = tempfile::tempdir().expect("a folder");
        let folder = folder.path().join("man1");
        pages(&folder).expect("the pages are written");
        let page = |name: &str| std::fs::read_to_string(folder.join(name)).expect(name);
        assert!(page("meridian.1").contains("serve"));
        let drain = page("meridian-cluster-drain.1");
        assert!(drain.contains("MERIDIAN_API_TOKEN"), "{drain}");
        assert!(!folder.join("meridian-man-pages.1").exists());
    }
}
