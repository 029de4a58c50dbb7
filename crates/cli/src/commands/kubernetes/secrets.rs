//! Creates the random Secrets of a release. The chart's templates can't, because they must render the same output each
//! time.
//!
//! **Invariant**: a CA, a password or a token that exists is never replaced.

use clap::Args;
use highwater_env::{SystemClock, WallClock as _};
use highwater_tls::{Authority, CertificateFiles, IssuedCertificate, new_token};
use highwater_types::{BrokerId, ControllerId, NodeName, utc};

use super::api::{KubernetesApi, Secret};
use crate::commands::certificates::{LOCAL_HOSTS, create_authority};
use crate::failure::{Failure, Outcome};
use crate::output::print_line;

/// The keys of a Secret with a certificate, as cert-manager names them.
const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";
const TRUSTED_CAS: &str = "ca.crt";
/// The annotation with the nodes, the hosts and the lifetime for which a certificate was issued.
const ISSUED_FOR: &str = "highwater/issued-for";
/// The annotation with the time from which on a certificate is renewed.
const RENEW_AT: &str = "highwater/renew-at";
const DAY_MS: i64 = 24 * 3600 * 1000;

/// Issue or renew the certificate of all brokers, or of all controllers, in a Secret.
///
/// A new one is issued after two thirds of its lifetime, if the arguments or the trusted CAs have changed, and if the
/// Secret does not have the annotation highwater/renew-at.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater kubernetes certificate highwater-broker-tls --ca highwater-ca --brokers 3 --hosts highwater,broker-1")]
#[command(group = clap::ArgGroup::new("role").required(true))]
pub struct Certificate {
    /// The Secret for tls.crt, tls.key and ca.crt.
    secret: String,
    /// The Secret with the CA's tls.crt and tls.key, and optionally with the CAs to trust in ca.crt. It is created
    /// together with the first certificate.
    #[arg(long, value_name = "SECRET")]
    ca: String,
    /// Highest broker ID that the certificate covers, starting from 1.
    #[arg(long, group = "role", value_name = "COUNT")]
    brokers: Option<u32>,
    /// Highest controller ID that the certificate covers, starting from 1.
    #[arg(long, group = "role", value_name = "COUNT")]
    controllers: Option<u64>,
    /// Host names and IP addresses of the nodes (subject alternative names).
    #[arg(long, required = true, value_delimiter = ',', value_name = "HOST,...")]
    hosts: Vec<String>,
    /// Certificate validity, in days.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
}

/// Create a Secret with a random token or password, unless the Secret exists.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  highwater kubernetes token highwater-admin --key password")]
pub struct Token {
    /// Secret name.
    secret: String,
    /// The key of the value in the Secret.
    #[arg(long)]
    key: String,
}

impl Certificate {
    pub async fn run(self, api: &KubernetesApi) -> Outcome {
        let name = &self.secret;
        let ca_name = &self.ca;
        let current = api.secret(name).await?;
        if current.as_ref().is_some_and(|current| !current.metadata.annotations.contains_key(ISSUED_FOR)) {
            return Err(Failure::usage(format!(
                "Secret {name} was not issued by this command, which would replace its private key. To use it as it \
                 is, set tls.source to existing"
            )));
        }
        let ca = match (api.secret(ca_name).await?, &current) {
            (Some(ca), _) => ca,
            (None, None) => {
                let ca = with_certificate(&create_authority("Highwater nodes")?.1);
                api.apply_secret(ca_name, &ca).await?;
                print_line(format!("Secret {ca_name} has a new CA"))?;
                ca
            }
            (None, Some(_)) => {
                return Err(Failure::usage(format!(
                    "Secret {name} has a certificate, but Secret {ca_name} with its CA is missing. No node and no \
                     client would trust a new CA, so restore that Secret"
                )));
            }
        };
        match self.renew(current.as_ref(), &ca, SystemClock.now_ms())? {
            Some(renewed) => {
                api.apply_secret(name, &renewed).await?;
                print_line(format!("Secret {name} has a new certificate"))
            }
            None => print_line(format!("the certificate in Secret {name} is up to date")),
        }
    }

    /// Returns the Secret with a new certificate. `None`: the `current` one can stay.
    fn renew(&self, current: Option<&Secret>, ca: &Secret, now_ms: i64) -> Outcome<Option<Secret>> {
        let part = |key| ca.text(key).ok_or_else(|| Failure::usage(format!("Secret {} has no {key}", self.ca)));
        let signer = IssuedCertificate { certificate: part(CERTIFICATE)?, key: part(KEY)? };
        let trusted = ca.text(TRUSTED_CAS).unwrap_or_else(|| signer.certificate.clone());
        let brokers = (1..=self.brokers.unwrap_or(0)).map(|id| NodeName::Broker(BrokerId::new(id)));
        let controllers = (1..=self.controllers.unwrap_or(0)).map(|id| NodeName::Controller(ControllerId::new(id)));
        let nodes: Vec<NodeName> = brokers.chain(controllers).collect();
        let issued_for = format!("{} nodes, {} days, {}", nodes.len(), self.days, self.hosts.join(" "));
        let is_up_to_date = |current: &Secret| {
            let annotations = &current.metadata.annotations;
            let renew_at = annotations.get(RENEW_AT).and_then(|time| utc::parse(time).ok());
            annotations.get(ISSUED_FOR) == Some(&issued_for)
                && current.text(TRUSTED_CAS).as_ref() == Some(&trusted)
                && renew_at.is_some_and(|renew_at| now_ms < renew_at)
        };
        if current.is_some_and(is_up_to_date) {
            return Ok(None);
        }
        let place = |key| format!("{key} of Secret {}", self.ca).into();
        let authority =
            Authority::parse(&signer, &CertificateFiles { certificate: place(CERTIFICATE), key: place(KEY) });
        let hosts: Vec<&str> = self.hosts.iter().map(String::as_str).chain(LOCAL_HOSTS).collect();
        let issued = authority.and_then(|authority| authority.node_certificate(&nodes, &hosts, self.days));
        let mut secret = with_certificate(&issued.map_err(Failure::usage)?).with_text(TRUSTED_CAS, &trusted);
        let renew_at = utc::format(now_ms + i64::from(self.days) * DAY_MS * 2 / 3);
        secret.metadata.annotations = [(ISSUED_FOR.to_owned(), issued_for), (RENEW_AT.to_owned(), renew_at)].into();
        Ok(Some(secret))
    }
}

fn with_certificate(issued: &IssuedCertificate) -> Secret {
    Secret::default().with_text(CERTIFICATE, &issued.certificate).with_text(KEY, &issued.key)
}

impl Token {
    pub async fn run(self, api: &KubernetesApi) -> Outcome {
        let Self { secret: name, key } = self;
        match api.secret(&name).await? {
            Some(secret) if secret.text(&key).is_some() => print_line(format!("Secret {name} already exists")),
            Some(_) => Err(Failure::usage(format!("Secret {name} has no {key}; add that key, or delete the Secret"))),
            None => {
                let token = new_token().map_err(Failure::failed)?;
                api.apply_secret(&name, &Secret::default().with_text(&key, &token)).await?;
                print_line(format!("Secret {name} has a new {key}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn for_brokers(count: u32, host: &str) -> Certificate {
        let secret = "tls".to_owned();
        let ca = "ca".to_owned();
        let hosts = vec![host.to_owned()];
        Certificate { secret, ca, brokers: Some(count), controllers: None, hosts, days: 90 }
    }

    #[test]
    fn a_certificate_is_renewed_after_two_thirds_of_its_lifetime_and_when_its_inputs_change() {
        let new_ca = || with_certificate(&create_authority("test").unwrap().1);
        let ca = new_ca();
        let current = for_brokers(3, "a").renew(None, &ca, 0).unwrap().unwrap();
        assert_eq!(current.text(TRUSTED_CAS), ca.text(CERTIFICATE));
        let is_renewed = |command: Certificate, ca: &Secret, day: i64| {
            command.renew(Some(&current), ca, day * DAY_MS).unwrap().is_some()
        };
        assert!(!is_renewed(for_brokers(3, "a"), &ca, 59));
        assert!(is_renewed(for_brokers(3, "a"), &ca, 60));
        assert!(is_renewed(for_brokers(4, "a"), &ca, 0));
        assert!(is_renewed(for_brokers(3, "b"), &ca, 0));
        assert!(is_renewed(for_brokers(3, "a"), &new_ca(), 0));
    }
}
