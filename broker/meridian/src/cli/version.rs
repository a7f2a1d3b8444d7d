//! The version that `meridian --version` prints, with the commit of the program.

use std::path::Path;
use std::sync::LazyLock;

/// Digits of the commit that are shown.
const COMMIT_DIGITS: usize = 12;

/// Version and commit, such as `0.4.0 (0123456789ab)`.
pub(super) fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        let commit = match env!("MERIDIAN_COMMIT") {
            // Only releases contain their commit: see the build script.
            "" => checked_out(Path::new(env!("MERIDIAN_REPOSITORY"))),
            commit => Some(commit.to_owned()),
        };
        let commit = commit.unwrap_or_else(|| "development".to_owned());
        format!("{} ({commit})", env!("CARGO_PKG_VERSION"))
    });
    &VERSION
}

/// Returns the commit that is checked out in `repository`, a folder `.git`.
fn checked_out(repository: &Path) -> Option<String> {
    let read = |name: &str| std::fs::read_to_string(repository.join(name)).ok();
    let head = read("HEAD")?;
    let commit = match head.trim_end().strip_prefix("ref: ") {
        Some(branch) => read(branch).or_else(|| packed(&read("packed-refs")?, branch))?,
        None => head,
    };
    commit.get(..COMMIT_DIGITS).map(str::to_owned)
}

/// Returns the commit of a branch from the file into which Git packs its branches.
fn packed(branches: &str, wanted: &str) -> Option<String> {
    let mut branches = branches.lines().filter_map(|line| line.split_once(' '));
    let found = branches.find(|(_, name)| *name == wanted);
    found.map(|(commit, _)| commit.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commit_is_that_of_the_branch_or_of_the_checkout_itself() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, content: &str| {
            std::fs::write(folder.path().join(name), content).unwrap();
        };
        let commit = || checked_out(folder.path());
        assert_eq!(commit(), None);
        let [one, other, third] = ["1", "2", "3"].map(|digit| digit.repeat(40));
        write("HEAD", &format!("{one}\n"));
        assert_eq!(commit().as_deref(), Some("111111111111"));
        write("HEAD", "ref: refs/heads/main\n");
        write(
            "packed-refs",
            &format!("# pack-refs with: peeled\n{one} refs/heads/m\n{other} refs/heads/main\n"),
        );
        assert_eq!(commit().as_deref(), Some("222222222222"));
        std::fs::create_dir_all(folder.path().join("refs/heads")).unwrap();
        write("refs/heads/main", &format!("{third}\n"));
        assert_eq!(commit().as_deref(), Some("333333333333"));
    }
}
