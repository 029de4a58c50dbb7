//! Any subject of a certificate has a name or none, and never the empty one.
#![no_main]

use std::sync::LazyLock;

use highwater_security::PrincipalRules;
use libfuzzer_sys::fuzz_target;

static RULES: LazyLock<Vec<PrincipalRules>> = LazyLock::new(|| {
    let rules = [
        "DEFAULT",
        "COMMON_NAME",
        "RULE:^CN=([^,]+).*$/$1/L",
        r"RULE:^CN=((\\, *|\w)+)(,.*|$)/$1/U,DEFAULT",
        "RULE:.*/x/",
        "RULE:(a|b)*.*/$0$1-/",
    ];
    rules.map(|rules| PrincipalRules::parse(rules).expect("the rules are valid")).into()
});

fuzz_target!(|data: &[u8]| {
    let Ok(subject) = std::str::from_utf8(data) else { return };
    for rules in RULES.iter() {
        assert!(rules.apply(subject, Some(subject)).is_none_or(|principal| !principal.name().is_empty()));
    }
});
