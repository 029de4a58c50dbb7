//! Checks the rules of ARCHITECTURE.md: which crate may depend on which, that the pure crates stay pure, and that the
//! numbers of traps and guarantees in the code are explained in `docs/`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use highwater_types::reach::Mark;
use serde_json::Value;

/// Every crate of the workspace, with the workspace crates that it may depend on outside of tests.
const MAY_USE: &[(&str, &[&str])] = &[
    ("types", &[]),
    ("security", &["types"]),
    ("views", &["types"]),
    ("settings", &["types", "security"]),
    ("metrics", &[]),
    ("text-file", &[]),
    ("workspace-hack", &[]),
    ("record", &["types"]),
    ("replication-core", &["types", "record"]),
    ("metadata", &["types", "security", "record"]),
    ("diagnostics", &["types", "views", "metadata"]),
    ("coordination", &["types", "security", "record"]),
    ("env", &["types"]),
    ("limits", &["env"]),
    ("tls", &["types", "env", "limits"]),
    ("storage", &["types", "metrics", "record"]),
    ("tier", &["types", "record", "env"]),
    ("proto", &["types", "views", "security", "record"]),
    ("transport", &["types", "security", "settings", "metrics", "metadata", "env", "limits"]),
    ("controller", &["types", "settings", "metrics", "metadata", "proto", "env", "limits", "storage", "transport"]),
    (
        "replica",
        &[
            "types",
            "views",
            "security",
            "settings",
            "metrics",
            "record",
            "replication-core",
            "metadata",
            "coordination",
            "storage",
            "tier",
            "proto",
            "env",
            "limits",
            "transport",
        ],
    ),
    (
        "broker",
        &[
            "types",
            "views",
            "security",
            "settings",
            "metrics",
            "record",
            "replication-core",
            "metadata",
            "diagnostics",
            "coordination",
            "storage",
            "tier",
            "proto",
            "env",
            "limits",
            "transport",
            "replica",
        ],
    ),
    (
        "mirror",
        &[
            "types",
            "views",
            "security",
            "record",
            "metadata",
            "diagnostics",
            "coordination",
            "proto",
            "env",
            "limits",
            "kafka-client",
            "replica",
            "broker",
        ],
    ),
    (
        "grpc",
        &[
            "types",
            "views",
            "security",
            "settings",
            "record",
            "metadata",
            "diagnostics",
            "coordination",
            "storage",
            "proto",
            "env",
            "limits",
            "transport",
            "replica",
            "broker",
            "mirror",
        ],
    ),
    (
        "kafka-server",
        &[
            "types",
            "security",
            "settings",
            "metrics",
            "record",
            "metadata",
            "coordination",
            "env",
            "limits",
            "kafka-client",
            "transport",
            "replica",
            "broker",
        ],
    ),
    ("kafka-client", &["types", "security", "env"]),
    ("proto-generator", &[]),
    ("markdown", &[]),
    ("client", &["types", "views", "security", "record", "proto", "env", "limits", "tls"]),
    ("gateway", &["types", "security", "settings", "record", "proto", "env", "limits", "client", "record-tools"]),
    ("schema", &["types", "env", "text-file", "tls", "transport"]),
    ("record-tools", &["types", "client", "schema"]),
    ("loadgen", &["client"]),
    (
        "console",
        &[
            "types",
            "views",
            "security",
            "settings",
            "metadata",
            "diagnostics",
            "env",
            "limits",
            "broker",
            "client",
            "schema",
            "record-tools",
        ],
    ),
    ("local-cluster", &["types", "proto", "env"]),
    ("testkit", &["types", "record", "storage", "proto", "env", "limits", "client", "kafka-client", "local-cluster"]),
    ("chaos", &["types", "env", "tls", "kafka-client", "testkit"]),
    ("fuzz", &["types", "security", "record", "env", "tls", "tier", "proto", "schema", "kafka-server", "kafka-client"]),
    (
        "server",
        &[
            "types",
            "text-file",
            "settings",
            "metrics",
            "metadata",
            "storage",
            "tier",
            "env",
            "limits",
            "tls",
            "transport",
            "controller",
            "replica",
            "broker",
            "mirror",
            "kafka-client",
            "schema",
            "console",
            "gateway",
            "kafka-server",
            "grpc",
        ],
    ),
    (
        "cli",
        &[
            "text-file",
            "transport",
            "types",
            "settings",
            "record",
            "diagnostics",
            "storage",
            "env",
            "tls",
            "client",
            "schema",
            "record-tools",
            "server",
            "loadgen",
            "local-cluster",
        ],
    ),
    (
        "tests",
        &[
            "types",
            "settings",
            "record",
            "metadata",
            "storage",
            "tier",
            "proto",
            "env",
            "tls",
            "controller",
            "broker",
            "mirror",
            "kafka-client",
            "client",
            "server",
            "testkit",
            "workspace-hack",
        ],
    ),
];

const PURE: &[&str] = &[
    "types",
    "views",
    "settings",
    "metrics",
    "security",
    "record",
    "replication-core",
    "metadata",
    "diagnostics",
    "coordination",
];

/// Packages that no pure crate may depend on: runtimes, networks, disks, clocks and randomness.
const IMPURE: &[&str] = &[
    "tokio",
    "tokio-stream",
    "tokio-util",
    "tonic",
    "openraft",
    "sled",
    "rand",
    "hyper",
    "tower",
    "rustix",
    "futures",
    "highwater-env",
];

fn packages() -> Vec<Value> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--format-version", "1", "--offline"])
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    metadata["packages"].as_array().expect("packages").clone()
}

fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let mut by_crate = BTreeMap::new();
    for package in packages() {
        let name = package["name"].as_str().expect("name").trim_start_matches("highwater-").to_owned();
        let normal = package["dependencies"].as_array().expect("dependencies").iter().filter(|d| d["kind"].is_null());
        by_crate.insert(name, normal.map(|d| d["name"].as_str().expect("name").to_owned()).collect());
    }
    by_crate
}

#[test]
fn crates_depend_only_in_the_stated_direction() {
    let may_use: BTreeMap<&str, &[&str]> = MAY_USE.iter().copied().collect();
    for (krate, dependencies) in dependencies() {
        let allowed = may_use.get(krate.as_str()).unwrap_or_else(|| panic!("crate {krate} is not in the list"));
        for dependency in dependencies.iter().filter_map(|d| d.strip_prefix("highwater-")) {
            assert!(allowed.contains(&dependency), "{krate} must not depend on {dependency}");
        }
    }
}

/// This test searches the source text, because Clippy can disallow single items, but not a whole module such as
/// `std::fs`.
#[test]
fn pure_crates_use_no_runtime_network_disk_clock_or_randomness() {
    let dependencies = dependencies();
    for krate in PURE {
        for dependency in &dependencies[*krate] {
            assert!(!IMPURE.contains(&dependency.as_str()), "{krate} is pure and depends on {dependency}");
        }
        let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates").join(krate).join("src");
        for_each_source(&src, &mut |path, text| {
            for word in
                ["Instant::now", "DateTime::now", "SystemTime", "std::fs", "std::net", "std::thread", "std::env"]
            {
                assert!(!text.contains(word), "{} names {word}", path.display());
            }
        });
    }
}

/// Clippy keeps all other randomness out of the simulated code: see `clippy.toml`. It does not report a unit struct
/// that an expression names by its full path, as in `rand_core::OsRng.next_u64()`.
#[test]
fn no_crate_uses_the_random_generator_of_the_operating_system() {
    for_each_source(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates"), &mut |path, text| {
        assert!(!without_test_items(text).contains("OsRng"), "{} must use `Env::entropy`", path.display());
    });
}

/// Returns the code without the items that have `#[cfg(test)]`. In code that rustfmt has formatted, an item ends at the
/// first line that has the attribute's indentation and ends with `;` or `}`. A field ends with `,`.
fn without_test_items(text: &str) -> String {
    let indentation = |line: &str| line.len() - line.trim_start().len();
    let mut code = String::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if line.trim() == "#[cfg(test)]" {
            lines.find(|last| indentation(last) == indentation(line) && last.ends_with([';', '}', ',']));
        } else {
            code.extend([line, "\n"]);
        }
    }
    code
}

#[test]
fn a_scan_sees_all_code_outside_of_test_items() {
    assert_eq!(without_test_items("#[cfg(test)]\nmod tests;\nuse a;\n"), "use a;\n");
    assert_eq!(without_test_items("#[cfg(test)]\nmod tests {\n    use a;\n    use b;\n}\nuse c;\n"), "use c;\n");
}

/// Replication and the tasks call the partitions. If a partition used their code, the modules would depend on each
/// other in a circle.
#[test]
fn a_partition_does_not_use_the_code_that_calls_it() {
    let partition = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/replica/src/partition");
    for_each_source(&partition, &mut |path, text| {
        let code = without_test_items(text);
        for module in ["partitions", "replicas", "replication", "tasks", "throttles"] {
            let name = format!("crate::{module}::");
            assert!(!code.contains(&name), "{} uses {name}", path.display());
        }
    });
}

#[test]
fn the_modules_of_a_broker_have_no_import_cycle() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/broker/src");
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for_each_source(&src, &mut |path, text| {
        let file = path.strip_prefix(&src).expect("a file below src").to_str().expect("a UTF-8 path");
        let module = words(file).next().expect("a file name");
        let others = top_level_names(file, text).into_iter().filter(|name| name != module);
        imports.entry(module.to_owned()).or_default().extend(others);
    });
    for (module, names) in &imports {
        let is_module = |name| imports.contains_key(name);
        assert!(names.iter().all(is_module), "{module} must name a module after each `crate::`, and names {names:?}");
    }
    assert_eq!(find_cycle(imports), None, "each of these modules imports the next; move what they share");
}

/// Returns the word after each path to the crate's root, outside of comments and tests. `file` is relative to `src`.
fn top_level_names(file: &str, text: &str) -> Vec<String> {
    let depth = file.trim_end_matches("/mod.rs").split('/').count();
    let code = without_test_items(text).replace(&"super::".repeat(depth), "crate::");
    let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
    let paths = lines.flat_map(|line| line.split("crate::").skip(1));
    paths.filter_map(|path| words(path).next()).map(str::to_owned).collect()
}

/// Returns the modules of one cycle, in the order of their imports.
fn find_cycle(mut imports: BTreeMap<String, BTreeSet<String>>) -> Option<Vec<String>> {
    while let Some(leaf) = imports.iter().find(|(_, names)| names.is_empty()).map(|(module, _)| module.clone()) {
        imports.remove(&leaf);
        for names in imports.values_mut() {
            names.remove(&leaf);
        }
    }
    // Each remaining module imports another one, so every path leads into a cycle.
    let mut path = Vec::new();
    let mut next = imports.keys().next()?;
    while !path.contains(next) {
        path.push(next.clone());
        next = imports[next].first().expect("the leaves were removed");
    }
    Some(path.into_iter().skip_while(|module| module != next).collect())
}

#[test]
fn the_search_for_cycles_follows_crate_and_super_paths() {
    let text = "use super::a;\nuse super::super::b;\n/// [`crate::c`]\n#[cfg(test)]\nuse crate::d;\nuse crate::e::F;\n";
    assert_eq!(top_level_names("x/y.rs", text), ["b", "e"]);
    assert_eq!(top_level_names("x/mod.rs", "use super::a;"), ["a"]);
    let cycle = |edges: [(&str, &str); 4]| {
        let imports = edges.map(|(from, to)| (from.to_owned(), to.split_whitespace().map(str::to_owned).collect()));
        find_cycle(imports.into()).map(|modules| modules.join(" "))
    };
    assert_eq!(cycle([("a", "b c"), ("b", "d"), ("c", "d"), ("d", "")]), None);
    assert_eq!(cycle([("a", "c"), ("b", ""), ("c", "b d"), ("d", "c")]).as_deref(), Some("c d"));
}

/// Both protocols call the requests of a broker, so these have types of their own.
#[test]
fn the_requests_of_a_broker_have_no_protobuf_in_them() {
    let requests = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/broker/src/requests");
    for_each_source(&requests, &mut |path, text| {
        let code = without_test_items(text);
        assert!(!code.contains("highwater_proto::"), "{} uses protobuf", path.display());
    });
}

/// The text of a log event is its field `message`. A second field of that name would be printed in front of the text,
/// as if it were a part of it.
#[test]
fn no_log_event_has_a_field_with_the_name_of_its_text() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates");
    for_each_source(&crates, &mut |path, text| {
        let levels = ["trace!(", "debug!(", "info!(", "warn!(", "error!("];
        for event in levels.into_iter().flat_map(|level| text.split(level).skip(1)) {
            let fields = event.split('"').next().unwrap_or(event);
            let mut names = fields.split(',').filter_map(|field| field.split('=').next());
            let is_taken = names.any(|name| name.trim().trim_start_matches(['%', '?']) == "message");
            assert!(!is_taken, "{} has an event with the field `message`: {fields}", path.display());
        }
    });
}

/// A new crate must say `publish = false`, or it would become a public API by accident.
#[test]
fn only_the_client_and_its_dependencies_can_be_published() {
    let mut needed = dependencies().remove("client").expect("the client");
    needed.retain(|name| name.starts_with("highwater-"));
    needed.insert("highwater-client".to_owned());
    let public = packages().into_iter().filter(|package| package["publish"].is_null());
    let public: BTreeSet<_> = public.map(|package| package["name"].as_str().expect("name").to_owned()).collect();
    assert_eq!(public, needed);
}

/// A program has deliberate bugs only with a feature of its own package, which must be asked for.
#[test]
fn only_an_explicit_feature_turns_the_deliberate_bugs_on() {
    for package in packages() {
        let name = package["name"].as_str().expect("name");
        let features = package["features"].as_object().expect("features");
        let turns_on: Vec<&String> = features
            .iter()
            .filter(|(_, on)| on.to_string().contains("mutations"))
            .map(|(feature, _)| feature)
            .collect();
        let is_program = ["highwater-tests", "highwater-cli"].contains(&name);
        assert!(turns_on.is_empty() || is_program && turns_on == ["mutations"], "{name}");
        assert!(!features.contains_key("mutations") || is_program || name == "highwater-types", "{name}");
        for dependency in package["dependencies"].as_array().expect("dependencies") {
            assert!(!dependency["features"].to_string().contains("mutations"), "{name}: {dependency}");
        }
    }
}

#[test]
fn every_mark_of_a_rare_branch_is_set_somewhere() {
    let mut unused: BTreeSet<&str> = Mark::ALL.iter().map(|mark| mark.name()).collect();
    for_each_source(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates"), &mut |_, text| {
        for rest in without_test_items(text).split("Mark::").skip(1) {
            unused.remove(words(rest).next().unwrap_or(rest));
        }
    });
    assert!(unused.is_empty(), "no branch has these marks: {unused:?}");
}

/// `checked` asserts the invariants of these types after a change. A partition and the coordinators need no such test,
/// because all their changes pass one function.
#[test]
fn every_public_method_that_changes_a_log_a_leader_or_a_follower_checks_the_invariants() {
    for (krate, name) in [("storage", "Log"), ("replication-core", "Leader"), ("replication-core", "Follower")] {
        let mut methods = 0;
        let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates").join(krate).join("src");
        for_each_source(&src, &mut |path, text| {
            let header = format!("\nimpl {name} {{\n");
            let blocks = text.split(&header).skip(1).filter_map(|rest| rest.split("\n}\n").next());
            let public = blocks.flat_map(|block| block.split("    pub fn ").skip(1));
            for (signature, body) in public.filter_map(|method| method.split_once(" {\n")) {
                if signature.contains("&mut self") {
                    methods += 1;
                    assert!(body.trim_start().starts_with("self.checked("), "{}: {signature}", path.display());
                }
            }
        });
        assert!(methods > 0, "no method of {name} was found");
    }
}

#[test]
fn every_trap_and_guarantee_that_the_code_refers_to_is_documented() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let pages =
        [("internals/traps.md", "- **T"), ("concepts/guarantees.md", "## P"), ("concepts/queue-guarantees.md", "## Q")];
    let documented: BTreeSet<String> = pages
        .iter()
        .flat_map(|(page, beginning)| {
            let text = std::fs::read_to_string(root.join("docs").join(page)).expect("a page of docs/");
            let lines = text.lines().filter(|line| line.starts_with(beginning));
            let numbers: Vec<_> = lines.filter_map(|line| words(line).flat_map(references).next()).collect();
            assert!(!numbers.is_empty(), "docs/{page} has no line that starts with {beginning:?}");
            numbers
        })
        .collect();
    let mut missing = BTreeSet::new();
    for directory in ["crates", "fuzz", "tests", "tools"] {
        for_each_text(&root.join(directory), &mut |path, text| {
            let unknown = words(text).flat_map(references).filter(|number| !documented.contains(number));
            missing.extend(unknown.map(|number| format!("{number}, in {}", path.display())));
        });
    }
    assert!(missing.is_empty(), "neither the traps nor the guarantees in docs/ explain these: {missing:#?}");
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
}

/// Returns the numbers of traps and guarantees that a word refers to. `T7` in a comment refers to T7, and the test
/// `p1_p2_records_survive` to P1 and P2.
fn references(word: &str) -> Vec<String> {
    let is_name = word.contains('_');
    let reference = |part: &str| {
        let kind = part.chars().next().filter(|kind| if is_name { "pq" } else { "TPQ" }.contains(*kind))?;
        let number: u32 = part[1..].parse().ok()?;
        // P50 and P99 are percentiles.
        (kind.eq_ignore_ascii_case(&'t') || number < 10).then(|| part.to_ascii_uppercase())
    };
    word.split('_').map_while(reference).collect()
}

/// Calls `check` for each source file and script in a directory, tests included.
fn for_each_text(directory: &Path, check: &mut impl FnMut(&Path, &str)) {
    for entry in std::fs::read_dir(directory).expect("a source directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            for_each_text(&path, check);
        } else if path.extension().is_some_and(|e| e == "rs" || e == "py" || e == "sh") {
            check(&path, &std::fs::read_to_string(&path).expect("text"));
        }
    }
}

fn for_each_source(directory: &Path, check: &mut impl FnMut(&Path, &str)) {
    for entry in std::fs::read_dir(directory).expect("a source directory") {
        let path = entry.expect("an entry").path();
        // Test modules may name the real things that they replace.
        if path.file_stem().is_some_and(|stem| stem == "tests") {
            continue;
        }
        if path.is_dir() {
            for_each_source(&path, check);
        } else if path.extension().is_some_and(|e| e == "rs") {
            check(&path, &std::fs::read_to_string(&path).expect("text"));
        }
    }
}
