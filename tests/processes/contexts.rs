//! Contexts choose the cluster of commands, and protect the one for production.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use tempfile::TempDir;

use crate::common::{BINARY, Fixture, TOPIC};

/// A user with a config directory, and with no variable that names a cluster.
struct User(TempDir);

impl User {
    /// Runs `highwater` with the words of `args`, without a terminal. Returns its exit code and all that it has
    /// printed.
    fn run(&self, args: &str, variables: &[(&str, &str)]) -> (Option<i32>, String) {
        let output = Command::new(BINARY)
            .args(args.split_whitespace())
            .env_remove("HIGHWATER_BOOTSTRAP")
            .env_remove("HIGHWATER_CONTEXT")
            .env("XDG_CONFIG_HOME", self.0.path())
            .envs(variables.iter().copied())
            .output()
            .expect("the binary runs");
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).expect("text"))
    }

    fn succeeds(&self, args: &str) -> String {
        let (code, said) = self.run(args, &[]);
        assert_eq!(code, Some(0), "highwater {args}: {said}");
        said
    }

    /// Fails unless the command rejects the arguments.
    fn rejects(&self, args: &str, expected: &str) {
        let (code, said) = self.run(args, &[]);
        assert!(code == Some(2) && said.contains(expected), "highwater {args}: {code:?}, {said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_context_names_the_cluster_and_in_production_nothing_is_deleted_without_a_confirmation() {
    let fixture = Fixture::new().await;
    let at = fixture.cluster.bootstrap();
    let user = User(tempfile::tempdir().expect("a temporary directory"));
    user.rejects("context add prod", "--bootstrap");
    user.succeeds(&format!("context add prod --bootstrap {at} --production"));
    user.succeeds("context add nowhere --bootstrap 127.0.0.1:1");
    let file = user.0.path().join("highwater/contexts.toml");
    let mode = std::fs::metadata(file).expect("the contexts are saved").permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "others can read the file");

    // The flag counts before the variable, and that before the chosen context.
    user.rejects("use porod", "prod");
    user.succeeds("use prod");
    assert!(user.succeeds("topic list").contains(TOPIC));
    assert_eq!(user.run("topic list --context nowhere --timeout 0.3", &[]).0, Some(3));
    let elsewhere = [("HIGHWATER_BOOTSTRAP", "127.0.0.1:1")];
    assert_eq!(user.run("topic list --timeout 0.3", &elsewhere).0, Some(3));
    assert_eq!(user.run("topic list --context prod", &elsewhere).0, Some(0));

    user.succeeds("topic create orders --partitions 1 --replication-factor 2");
    for args in [
        "topic delete orders",
        "topic delete-records orders --partition 0 --before end",
        "topic move orders --to 1",
        "group delete billing",
    ] {
        user.rejects(args, "--yes");
        // The addresses are those of the context, although it is not named.
        user.rejects(&format!("{args} --bootstrap {at}"), "--yes");
    }
    assert!(user.succeeds("topic list").contains("orders"));
    user.succeeds("topic delete orders --yes");
    user.succeeds("context remove prod");
    user.rejects("topic list --context prod", "context \"prod\" does not exist");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shell_completes_names_of_the_cluster_and_gets_no_error_if_it_does_not_respond() {
    let fixture = Fixture::new().await;
    let user = User(tempfile::tempdir().expect("a temporary directory"));
    let beginning = &TOPIC[..2];
    let complete = |bootstrap: &str| {
        let variables = [("HIGHWATER_COMPLETE", "bash"), ("_CLAP_COMPLETE_INDEX", "5")];
        user.run(&format!("-- highwater topic --bootstrap {bootstrap} describe {beginning}"), &variables)
    };
    assert_eq!(complete(&fixture.cluster.bootstrap()), (Some(0), TOPIC.to_owned()));
    assert_eq!(complete("127.0.0.1:1"), (Some(0), String::new()));
    for shell in ["bash", "zsh", "fish"] {
        assert!(user.succeeds(&format!("completions {shell}")).contains("HIGHWATER_COMPLETE"), "{shell}");
    }
}
