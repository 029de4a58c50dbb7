//! Checks the table `principal_rules.txt`, which Kafka's own code has to satisfy, too.

use highwater_security::PrincipalRules;

#[test]
fn rules_make_the_same_users_as_in_kafka() {
    let mut rules = "";
    let table = include_str!("principal_rules.txt");
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(text) = line.strip_prefix("rules ") {
            rules = text;
            continue;
        }
        let (distinguished_name, users) = line.split_once(" => ").unwrap();
        let expected = users.split_once(" <> ").map_or(users, |(ours, _)| ours);
        let found = match PrincipalRules::parse(rules).map(|rules| rules.apply(distinguished_name, None)) {
            Ok(Some(principal)) => principal.name().to_owned(),
            Ok(None) => "(none)".to_owned(),
            Err(_) => "(invalid)".to_owned(),
        };
        assert_eq!(found, expected, "{rules} for {distinguished_name}");
    }
}
