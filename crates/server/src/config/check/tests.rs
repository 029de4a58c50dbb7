//! Tests of the checks of a configuration.

use highwater_settings::{ClusterTls, ListenerProtocols, Listeners, Roles, SettingValue, Voters};

use super::*;

fn mistakes(change: impl FnOnce(&mut Config)) -> Vec<&'static str> {
    let mut config = Config::default();
    // Tests of other settings can use any address then.
    config.security.insecure = true;
    change(&mut config);
    check(&config).into_iter().map(|(setting, _)| setting).collect()
}

#[test]
fn the_defaults_can_be_used() {
    assert!(check(&Config::default()).is_empty());
}

#[test]
fn a_node_that_listens_everywhere_must_say_where_it_is_reached() {
    assert_eq!(mistakes(|c| c.broker.listen = HostPort::new("0.0.0.0", 9092)), ["broker.advertised"]);
    assert!(
        mistakes(|c| {
            c.broker.listen = HostPort::new("0.0.0.0", 9092);
            c.broker.advertised = Some(HostPort::new("b1", 9092));
        })
        .is_empty()
    );
}

#[test]
fn a_node_is_open_to_other_machines_only_with_tls_or_if_that_is_wanted() {
    let on = |host: &'static str, change: fn(&mut Config)| {
        mistakes(|c| {
            c.security.insecure = false;
            c.controller.listen = HostPort::new(host, 9093);
            c.broker.listen = HostPort::new(host, 9092);
            change(c);
        })
    };
    assert!(on("127.0.0.1", |_| {}).is_empty());
    assert_eq!(on("10.0.0.1", |_| {}), ["security.insecure"]);
    assert!(on("10.0.0.1", |c| c.security.insecure = true).is_empty());
    let encrypt_nodes = |c: &mut Config| {
        c.security.certificate = Some("node.pem".into());
        c.security.certificate_key = Some("node.key".into());
        c.security.cluster_ca = Some("ca.pem".into());
    };
    assert_eq!(on("10.0.0.1", encrypt_nodes), ["security.insecure"], "clients can still connect without TLS");
    let encrypt_all = |c: &mut Config| {
        c.security.certificate = Some("node.pem".into());
        c.security.certificate_key = Some("node.key".into());
        c.security.cluster_ca = Some("ca.pem".into());
        c.security.protocols = ListenerProtocols::from_text("DEFAULT:SASL_SSL").unwrap();
        c.security.super_users = vec!["User:admin".parse().unwrap()];
    };
    assert!(on("10.0.0.1", encrypt_all).is_empty());
    let accept_both = |c: &mut Config| {
        c.security.certificate = Some("node.pem".into());
        c.security.certificate_key = Some("node.key".into());
        c.security.cluster_ca = Some("ca.pem".into());
        c.security.cluster_tls = ClusterTls::Accept;
        c.security.protocols = ListenerProtocols::from_text("DEFAULT:SASL_SSL").unwrap();
    };
    assert_eq!(on("10.0.0.1", accept_both), ["security.insecure"], "other nodes can still connect without TLS");
}

/// Returns the settings with mistakes, for words such as `broker.listen=10.0.0.1:9092`.
fn mistakes_with(words: &str) -> Vec<&'static str> {
    let mut config = Config::default();
    for (name, value) in words.split_whitespace().map(|word| word.split_once('=').unwrap()) {
        let setting = SETTINGS.iter().find(|setting| setting.name == name).unwrap();
        setting.set(&mut config, &highwater_settings::RawValue::Text(value.to_owned())).unwrap();
    }
    check(&config).into_iter().map(|(setting, _)| setting).collect()
}

const NODE_TLS: &str = "security.certificate=a.pem security.certificate_key=a.key security.cluster_ca=ca.pem";

#[test]
fn a_listener_for_other_machines_needs_access_control() {
    for listener in [
        "broker.listen=10.0.0.1:9092 security.protocols=DEFAULT:SSL",
        "broker.listen=10.0.0.1:9092 security.protocols=DEFAULT:SASL_SSL",
        "kafka.listeners=A://10.0.0.1:9094 security.protocols=A:SSL",
        "node.console_listen=10.0.0.1:8092 security.protocols=DEFAULT:SSL",
    ] {
        let with = |more| mistakes_with(&format!("{NODE_TLS} security.client_ca=clients.pem {listener} {more}"));
        assert_eq!(with(""), ["security.super_users"], "{listener}");
        assert!(with("security.super_users=User:admin").is_empty(), "{listener}");
        assert!(with("security.insecure=true").is_empty(), "{listener}");
    }
    assert!(mistakes_with(&format!("{NODE_TLS} node.roles=controller controller.listen=10.0.0.1:9093")).is_empty());
}

#[test]
fn access_control_needs_tls_between_nodes_also_on_loopback() {
    let with = |more: &str| mistakes_with(&format!("security.super_users=User:admin {more}"));
    assert_eq!(with(""), ["security.cluster_ca"]);
    assert_eq!(with(&format!("{NODE_TLS} security.cluster_tls=prefer")), ["security.cluster_tls"]);
    assert!(with(NODE_TLS).is_empty() && with("security.insecure=true").is_empty());
    assert!(with("security.super_users=User:ANONYMOUS").is_empty(), "every local client is a super user anyway");
    assert!(with("security.super_users=User:ANONYMOUS node.roles=controller").is_empty());
    assert_eq!(with("node.roles=controller"), ["security.cluster_ca"]);
    let passwords_only = "security.super_users=User:ANONYMOUS security.protocols=DEFAULT:SASL_PLAINTEXT";
    assert_eq!(with(passwords_only), ["security.cluster_ca"]);
}

#[test]
fn the_tls_settings_of_a_listener_are_complete_and_used() {
    let with = |settings: &[(&str, &str)]| {
        let mut config = Config::default();
        for (key, value) in settings {
            let setting = SETTINGS.iter().find(|setting| setting.name == format!("security.{key}")).unwrap();
            setting.set(&mut config, &highwater_settings::RawValue::Text((*value).to_owned())).unwrap();
        }
        check(&config).into_iter().map(|(setting, _)| setting).collect::<Vec<_>>()
    };
    let ssl = ("protocols", "DEFAULT:SSL");
    let certificate = ("listener_certificates", "DEFAULT:a.pem");
    let key = ("listener_certificate_keys", "DEFAULT:a.key");
    let required = ("listener_client_auth", "DEFAULT:required");
    assert!(with(&[ssl, certificate, key]).is_empty(), "the node needs no certificate of its own");
    let ca = ("listener_client_cas", "DEFAULT:ca.pem");
    let none = ("listener_client_auth", "DEFAULT:none");
    assert!(with(&[ssl, certificate, key, required, ca]).is_empty());
    assert_eq!(with(&[ssl, certificate, key, none, ca]), ["security.listener_client_cas"]);
    assert_eq!(with(&[certificate, key]), ["security.listener_certificates"]);
    assert_eq!(with(&[ssl, certificate]), ["security.listener_certificate_keys"]);
    assert_eq!(with(&[ssl, certificate, key, required]), ["security.client_ca"]);
    assert_eq!(with(&[("client_certificate_required", "true")]), ["security.client_ca"]);
    assert_eq!(with(&[("revocation_lists", "revoked.pem")]), ["security.revocation_lists"]);
}

#[test]
fn tls_needs_its_files_and_a_listener() {
    let protocols = |c: &mut Config, text| c.security.protocols = ListenerProtocols::from_text(text).unwrap();
    assert_eq!(mistakes(|c| protocols(c, "DEFAULT:SSL")), ["security.certificate"]);
    assert_eq!(mistakes(|c| protocols(c, "OTHER:PLAINTEXT")), ["security.protocols"]);
    assert_eq!(mistakes(|c| c.security.cluster_ca = Some("ca.pem".into())), ["security.certificate"]);
    assert_eq!(mistakes(|c| c.security.certificate = Some("a.pem".into())), ["security.certificate_key"]);
}

#[test]
fn tokens_need_an_issuer_and_an_audience() {
    let with_keys = |keys: &'static str, change: fn(&mut Config)| {
        mistakes(|c| {
            c.security.oauth_jwks = Some(keys.into());
            c.security.oauth_issuer = vec!["https://id.example.org".to_owned()];
            c.security.oauth_audience = vec!["highwater".to_owned()];
            change(c);
        })
    };
    assert!(with_keys("keys.json", |_| {}).is_empty());
    assert_eq!(with_keys("keys.json", |c| c.security.oauth_issuer.clear()), ["security.oauth_issuer"]);
    assert_eq!(with_keys("keys.json", |c| c.security.oauth_audience.clear()), ["security.oauth_audience"]);
    assert!(with_keys("https://id.example.org/keys", |_| {}).is_empty());
    assert_eq!(with_keys("http://id.example.org/keys", |_| {}), ["security.oauth_jwks"]);
    assert_eq!(with_keys("keys.json", |c| c.security.oauth_user_claim.clear()), ["security.oauth_user_claim"]);
}

#[test]
fn metrics_have_a_port_of_their_own() {
    let at = |text: &str| mistakes(|c| c.node.metrics_listen = Some(text.parse().unwrap()));
    assert_eq!(at("127.0.0.1:9092"), ["node.metrics_listen"]);
    assert_eq!(at("0.0.0.0:9093"), ["node.metrics_listen"]);
    assert!(at("0.0.0.0:9644").is_empty() && at("127.0.0.1:0").is_empty() && at("10.0.0.1:9092").is_empty());
    assert_eq!(mistakes(|c| c.node.metrics_tls = true), ["security.certificate"]);
}

#[test]
fn metrics_are_open_to_other_machines_only_with_tls_and_a_token() {
    let is_rejected = |host: &str, tls: bool, token: Option<&str>| {
        mistakes(|c| {
            c.security.insecure = false;
            (c.security.certificate, c.security.certificate_key) = (Some("a.pem".into()), Some("a.key".into()));
            c.node.metrics_listen = Some(HostPort::new(host, 9644));
            (c.node.metrics_tls, c.node.metrics_token_file) = (tls, token.map(Into::into));
        }) == ["node.metrics_listen"]
    };
    for (tls, token) in [(false, None), (true, None), (false, Some("token"))] {
        assert!(is_rejected("0.0.0.0", tls, token) && !is_rejected("127.0.0.1", tls, token), "{tls} {token:?}");
    }
    assert!(!is_rejected("0.0.0.0", true, Some("token")));
}

#[test]
fn the_console_has_a_port_of_its_own_and_is_open_to_others_only_with_tls() {
    let at = |text: &str, change: fn(&mut Config)| {
        mistakes(|c| {
            c.node.console_listen = ConsoleAddress::from_text(text).unwrap();
            c.node.metrics_listen = Some(HostPort::new("127.0.0.1", 9644));
            change(c);
        })
    };
    assert_eq!(at("127.0.0.1:9092", |_| {}), ["node.console_listen"]);
    assert_eq!(at("127.0.0.1:9644", |_| {}), ["node.console_listen"]);
    assert!(at("0.0.0.0:8092", |_| {}).is_empty() && at("off", |_| {}).is_empty());
    assert_eq!(at("0.0.0.0:8092", |c| c.security.insecure = false), ["security.insecure"]);
    assert!(at("127.0.0.1:8092", |c| c.security.insecure = false).is_empty());
}

#[test]
fn kafka_listeners_have_ports_of_their_own_and_are_reached_somewhere() {
    let at = |listeners: &str, advertised: &str| {
        mistakes(|c| {
            c.kafka.listeners = Listeners::from_text(listeners).unwrap();
            c.kafka.advertised_listeners = Listeners::from_text(advertised).unwrap();
        })
    };
    assert!(at("", "").is_empty());
    assert_eq!(at("default://127.0.0.1:9094", ""), ["kafka.listeners"]);
    assert!(at("A://127.0.0.1:9094,B://0.0.0.0:9095", "B://b1:9095").is_empty());
    assert_eq!(at("A://127.0.0.1:9092", ""), ["kafka.listeners"]);
    assert_eq!(at("A://127.0.0.1:9094,B://127.0.0.1:9094", ""), ["kafka.listeners"]);
    assert_eq!(at("A://0.0.0.0:9094", ""), ["kafka.advertised_listeners"]);
    assert_eq!(at("A://127.0.0.1:9094", "B://b1:9094"), ["kafka.advertised_listeners"]);
    assert_eq!(at("A://127.0.0.1:9094", "A://0.0.0.0:9094"), ["kafka.advertised_listeners"]);
}

#[test]
fn voters_name_this_controller_at_its_own_address_and_are_odd_in_number() {
    let with = |voters: &str| mistakes(|c| c.controller.voters = Voters::from_text(voters).unwrap());
    assert!(with("1@127.0.0.1:9093").is_empty());
    assert!(with("1@127.0.0.1:9093,2@b:1,3@c:1").is_empty());
    assert_eq!(with("2@b:1"), ["controller.voters"]);
    assert_eq!(with("1@elsewhere:9093"), ["controller.voters"]);
    assert_eq!(with("1@127.0.0.1:9093,2@b:1"), ["controller.voters"]);
}

#[test]
fn values_out_of_range_are_rejected_where_the_section_is_used() {
    assert_eq!(mistakes(|c| c.limits.connections_max = 0), ["limits.connections_max"]);
    assert!(
        mistakes(|c| {
            c.limits.connections_max = 0;
            c.node.roles = Roles::from_text("controller").unwrap();
        })
        .is_empty()
    );
}

#[test]
fn conflicting_timeouts_are_rejected() {
    assert_eq!(mistakes(|c| c.controller.heartbeat_ms = 100), ["controller.heartbeat_ms"]);
    assert_eq!(mistakes(|c| c.controller.election_timeout_max_ms = 150), ["controller.election_timeout_max_ms"]);
}

#[test]
fn directories_do_not_overlap_and_a_lone_broker_knows_a_controller() {
    assert_eq!(mistakes(|c| c.broker.data_dirs.push("highwater-data/broker/2".into())), ["broker.data_dirs"]);
    assert_eq!(mistakes(|c| c.broker.data_dirs = vec!["highwater-data".into()]), ["broker.data_dirs"]);
    assert_eq!(mistakes(|c| c.node.roles = Roles::from_text("broker").unwrap()), ["broker.controllers"]);
}

#[test]
fn the_bucket_and_its_endpoint_must_be_urls() {
    let with = |bucket: &str, endpoint: &str| {
        mistakes(|c| (c.tier.bucket, c.tier.endpoint) = (Some(bucket.into()), Some(endpoint.into())))
    };
    assert!(with("s3://records/prod", "https://s3:9000").is_empty());
    assert_eq!(with("records", "s3:9000"), ["tier.bucket", "tier.endpoint"]);
    assert_eq!(with("s3://records", "https://key:secret@s3"), ["tier.endpoint"]);
}
