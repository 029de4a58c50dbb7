//! Checks that all builds of tests share their dependencies, and that no build of the server has features of tests.
//! `tools/workspace-hack` explains how.

use std::collections::BTreeSet;
use std::process::Command;

/// Returns each package that `cargo tree` prints for these arguments, with its features.
fn packages(arguments: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .args(["tree", "--color", "never", "--prefix", "none", "--format", "{p} [{f}]"])
        .args(arguments)
        .output()
        .expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().filter(|line| !line.is_empty()).map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn the_tests_of_each_crate_use_the_features_of_the_whole_workspace() {
    let workspace = packages(&["--workspace"]);
    let members = packages(&["--workspace", "--depth", "0"]);
    let tests = members.iter().filter_map(|member| Some(["--package", member.split_once(' ')?.0]));
    // `workspace-hack` has no tests.
    for arguments in tests.filter(|[_, name]| *name != "highwater-workspace-hack") {
        let differing = &packages(&arguments) - &workspace;
        assert!(
            differing.is_empty(),
            "with {arguments:?}, these have other features than with --workspace; enable the missing ones in \
             tools/workspace-hack/Cargo.toml: {differing:#?}"
        );
    }
}

/// Returns the packages that `cargo build` compiles for these arguments, with their features.
fn built_packages(arguments: &[&str]) -> BTreeSet<String> {
    packages(&[arguments, &["--edges", "no-dev"]].concat())
}

#[test]
fn each_usual_build_of_the_server_has_the_features_of_production() {
    let production = built_packages(&["--package", "highwater-cli"]);
    let at_the_root: &[&str] = &[];
    // `cargo install --path crates/cli` selects its package in this way.
    let installed = &["--manifest-path", "crates/cli/Cargo.toml"];
    // The generator's prost-build gives regex more Unicode tables, which is harmless.
    let workspace = &["--workspace", "--exclude", "highwater-proto-generator"];
    for arguments in [at_the_root, installed, workspace] {
        let differing = &production - &built_packages(arguments);
        assert!(
            differing.is_empty(),
            "with {arguments:?}, these have other features than in production: {differing:#?}"
        );
    }
}

#[test]
fn only_tests_have_the_test_utilities_of_tokio() {
    let built = built_packages(&["--workspace"]);
    let tokio = built.iter().find(|package| package.starts_with("tokio ")).expect("the server uses tokio");
    assert!(!tokio.contains("test-util"), "{tokio}");
}

/// Tests can't show this otherwise: `tools/workspace-hack` turns the backend on for them.
#[test]
fn each_crate_that_is_built_alone_has_a_backend_for_its_cryptography() {
    for member in packages(&["--workspace", "--depth", "0"]) {
        let name = member.split(' ').next().expect("a line begins with the name");
        let alone = packages(&["--package", name, "--edges", "no-dev"]);
        let has = |package: &str| alone.iter().any(|line| line.starts_with(package));
        assert_eq!(has("aws-lc-rs "), has("aws-lc-sys "), "{name} must depend on aws-lc-rs with its default features");
    }
}
