//! Access control in the simulation: a user whose permissions change, and a program that speaks for nodes.
//!
//! Clients without a certificate are super users. The other workloads are such clients, so they need no ACLs. If a
//! broker forgot who the user is, the user could do everything, and the oracle would notice.

use highwater_client::{Client, Principal};
use highwater_env::CertificateNames;
use highwater_settings::SecuritySettings;
use highwater_testkit::workloads::impostor::Impostor;
use highwater_testkit::workloads::permissions::ChangingPermissions;
use highwater_types::{BrokerId, HostPort, NodeName};

use super::{CLIENT, PARTITIONS, VAULT, Workloads, numbers};
use crate::cluster::{CONTROLLERS, PORT, bootstrap, controller_host};

const USER: &str = "alice";

/// The settings of brokers with access control.
pub fn security() -> SecuritySettings {
    SecuritySettings { super_users: vec![Principal::anonymous()], ..SecuritySettings::default() }
}

pub fn certificate_of(user: &str) -> CertificateNames {
    CertificateNames {
        subject: format!("CN={user}"),
        common_name: Some(user.to_owned()),
        uris: Vec::new(),
        hosts: Vec::new(),
    }
}

impl Workloads {
    pub(super) fn changing_permissions(&self, admin: &Client) -> ChangingPermissions {
        ChangingPermissions {
            admin: admin.clone(),
            bootstrap: bootstrap(),
            env: self.world.env_with_certificate(CLIENT, certificate_of(USER)),
            user: USER.to_owned(),
            history: self.history.clone(),
            writer: numbers::PERMISSIONS,
            topic: VAULT.into(),
            partitions: PARTITIONS,
        }
    }

    /// Returns a program that has the certificate of broker 2.
    pub(super) fn impostor(&self) -> Impostor {
        let node = NodeName::Broker(BrokerId::new(2));
        let certificate = CertificateNames {
            subject: "CN=broker-2".to_owned(),
            common_name: Some("broker-2".to_owned()),
            uris: vec![node.to_string()],
            hosts: vec![Impostor::HOST.to_owned()],
        };
        let address = |id| (id, HostPort::new(controller_host(id), PORT));
        Impostor {
            net: self.world.env_with_certificate(CLIENT, certificate).net,
            controllers: (1..=CONTROLLERS).map(address).collect(),
            history: self.history.clone(),
        }
    }
}
