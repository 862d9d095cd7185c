//! Finds the binaries under test. `cargo build --workspace --bins` puts them into the build
//! directory of the test executable (see `scripts/test`).

use std::path::{Path, PathBuf};

use crate::feature::skip;

/// Returns the path of one of the project's binaries, from `ZNODEFS_TEST_PROGRAMS` if that is set.
///
/// # Panics
///
/// If it was not built.
pub fn binary(name: &str) -> PathBuf {
    let named = || std::env::var_os("ZNODEFS_TEST_PROGRAMS").map(PathBuf::from);
    let path = PROGRAMS.get().cloned().or_else(named).unwrap_or_else(build_directory).join(name);
    assert!(
        path.exists(),
        "{} is missing: run `cargo build --workspace --bins` first, or scripts/test",
        path.display()
    );
    path
}

/// Makes [`binary`] return the programs in a directory. Only the first call counts.
pub fn take_from(directory: PathBuf) {
    let _ = PROGRAMS.set(directory);
}

static PROGRAMS: std::sync::OnceLock<PathBuf> = std::sync::OnceLock::new();

/// The programs of the last release, which `scripts/test` builds from the git history.
#[derive(Debug)]
pub struct LastRelease {
    directory: PathBuf,
}

impl LastRelease {
    /// Finds the programs in `ZNODEFS_TEST_LAST_RELEASE`. Without that variable, reports the
    /// running test as skipped: the test must then return.
    #[must_use = "a test without the release must return"]
    pub fn find() -> Option<LastRelease> {
        let Some(directory) = std::env::var_os("ZNODEFS_TEST_LAST_RELEASE") else {
            skip("no programs of the last release: run scripts/test in a whole clone");
            return None;
        };
        Some(LastRelease { directory: source_directory().join(directory) })
    }

    /// Returns its major and minor version.
    pub fn version(&self) -> [u32; 2] {
        let printed = std::process::Command::new(self.binary("znoded")).arg("--version").output();
        let printed = String::from_utf8(printed.expect("a program").stdout).expect("text");
        let mut numbers = printed.split([' ', '.']).filter_map(|word| word.parse().ok());
        [(); 2].map(|()| numbers.next().expect("a version"))
    }

    /// Returns the path of one of its programs.
    ///
    /// # Panics
    ///
    /// If it is missing.
    pub fn binary(&self, name: &str) -> PathBuf {
        let path = self.directory.join(name);
        assert!(path.exists(), "{} is missing: check ZNODEFS_TEST_LAST_RELEASE", path.display());
        path
    }
}

/// Returns the path of an example, which is built only for tests. `examples` in the directory of
/// [`read_page`] takes precedence.
///
/// # Panics
///
/// If it was not built.
pub fn example(name: &str) -> PathBuf {
    let path = other_guide(&format!("examples/{name}"))
        .unwrap_or_else(|| build_directory().join("examples").join(name));
    assert!(
        path.exists(),
        "{} is missing: run `cargo build --package znodefs-tests --examples` first, or scripts/test",
        path.display()
    );
    path
}

/// Returns the text of a page with examples. Those in `ZNODEFS_TEST_PAGES` take precedence, which
/// `scripts/test-guide` sets to the last release.
///
/// # Panics
///
/// If it is missing.
pub fn read_page(page: &str) -> String {
    let path = other_guide(page).unwrap_or_else(|| source_directory().join(page));
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn other_guide(file: &str) -> Option<PathBuf> {
    let directory = PathBuf::from(std::env::var_os("ZNODEFS_TEST_PAGES")?);
    Some(directory.join(file)).filter(|path| path.exists())
}

/// Returns `target/debug`, or the directory in which this test executable was built.
pub(crate) fn build_directory() -> PathBuf {
    let executable = std::env::current_exe().expect("the path of the running test");
    // The layout below it is private to Cargo.
    let found = executable.ancestors().find(|directory| directory.join(".cargo-lock").exists());
    found.expect("a build directory").to_path_buf()
}

/// Returns the root of the source tree.
pub fn source_directory() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.parent().expect("the tests are a package of a workspace").to_path_buf()
}

/// Returns the Python interpreter with kazoo that `scripts/test` installs.
///
/// # Panics
///
/// If it is missing.
pub fn python() -> PathBuf {
    let path = match std::env::var_os("ZNODEFS_TEST_PYTHON") {
        Some(path) => PathBuf::from(path),
        None => source_directory().join("target/python/bin/python3"),
    };
    assert!(path.exists(), "{} is missing: scripts/test installs it", path.display());
    path
}

/// Returns an external test program that `scripts/test` installs.
///
/// # Panics
///
/// If it is missing.
pub fn tool(name: &str) -> PathBuf {
    let path = source_directory().join("target/tools/bin").join(name);
    assert!(path.exists(), "{} is missing: scripts/test installs it", path.display());
    path
}
