//! Checks that all development builds share their dependencies, and that the production build has no features of tests.
//! `crates/workspace-hack` explains how.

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
fn the_quick_start_and_the_tests_of_each_crate_use_the_features_of_the_whole_workspace() {
    let workspace = packages(&["--workspace"]);
    let members = packages(&["--workspace", "--depth", "0"]);
    let tests = members.iter().filter_map(|member| Some(["--package", member.split_once(' ')?.0]));
    for arguments in tests.chain([["--edges", "no-dev"]]) {
        let differing = &packages(&arguments) - &workspace;
        assert!(
            differing.is_empty(),
            "with {arguments:?}, these have other features than with --workspace; enable the missing ones in \
             crates/workspace-hack/Cargo.toml: {differing:#?}"
        );
    }
}

#[test]
fn the_production_build_has_no_test_utilities() {
    let production = packages(&["--package", "highwater-cli", "--edges", "no-dev"]);
    let tokio = production.iter().find(|package| package.starts_with("tokio ")).expect("the binary uses tokio");
    assert!(!tokio.contains("test-util"), "{tokio}");
}

/// Tests can't show this otherwise: `crates/workspace-hack` turns the backend on for them.
#[test]
fn each_crate_that_is_built_alone_has_a_backend_for_its_cryptography() {
    for member in packages(&["--workspace", "--depth", "0"]) {
        let name = member.split(' ').next().expect("a line begins with the name");
        let alone = packages(&["--package", name, "--edges", "no-dev"]);
        let has = |package: &str| alone.iter().any(|line| line.starts_with(package));
        assert_eq!(has("aws-lc-rs "), has("aws-lc-sys "), "{name} must depend on aws-lc-rs with its default features");
    }
}
